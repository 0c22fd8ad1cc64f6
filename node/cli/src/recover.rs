//! `rookery recover`: commands for the data folder of a stopped node.

mod export;
mod new_cluster;

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use clap::{Args, Subcommand};
use rookery_base::{limits, os};
use rookery_crypto::{
    KeyId, Keyring, MasterKey, MasterKeySource, PassphraseSource, RecoveryExport, RecoveryKey,
};

use super::{Column, CommandError, Node, Result, Row, Session, output::column};

#[derive(Debug, Subcommand)]
pub(super) enum Verb {
    /// Check every record in a data folder without changing it (exits with code 9 if any are damaged)
    VerifyStore {
        /// Data folder of the stopped node
        #[arg(long, value_name = "DIR")]
        data: PathBuf,
        #[command(flatten)]
        with: CurrentKeyArgs,
    },
    /// Change a data folder's master key
    Reseal {
        /// Data folder of the stopped node
        #[arg(long, value_name = "DIR")]
        data: PathBuf,
        #[command(flatten)]
        with: CurrentKeyArgs,
        #[command(flatten)]
        new: New,
    },
    /// Export a database from a data folder without changing the folder
    Export(export::Export),
    /// Make a node the only member of a new cluster, after most nodes were lost for good
    NewCluster(new_cluster::NewCluster),
}

/// Options that specify the current master key.
#[derive(Debug, Args)]
#[group(required = true, multiple = false, id = "with")]
pub(super) struct CurrentKeyArgs {
    /// File containing the master key
    #[arg(long, value_name = "FILE")]
    master_key: Option<PathBuf>,
    /// Environment variable containing the master key
    #[arg(long, value_name = "NAME")]
    master_key_env: Option<String>,
    /// Command that prints the master key, with comma-separated arguments
    #[arg(long, value_name = "COMMAND", value_delimiter = ',')]
    master_key_exec: Option<Vec<String>>,
    /// File containing the passphrase
    #[arg(long, value_name = "FILE")]
    passphrase_file: Option<PathBuf>,
    /// Prompt for the passphrase
    #[arg(long)]
    passphrase: bool,
    /// Recovery file exported from the node; prompts for the recovery key unless ROOKERY_RECOVERY_KEY_FILE is set
    #[arg(long, value_name = "FILE")]
    recovery: Option<PathBuf>,
}

/// Options that specify the new master key.
#[derive(Debug, Args)]
#[group(required = true, multiple = false, id = "new")]
pub(super) struct New {
    /// File containing the new master key
    #[arg(long, value_name = "FILE")]
    new_master_key: Option<PathBuf>,
    /// Environment variable containing the new master key
    #[arg(long, value_name = "NAME")]
    new_master_key_env: Option<String>,
    /// Command that prints the new master key, with comma-separated arguments
    #[arg(long, value_name = "COMMAND", value_delimiter = ',')]
    new_master_key_exec: Option<Vec<String>>,
    /// File containing the new passphrase
    #[arg(long, value_name = "FILE")]
    new_passphrase_file: Option<PathBuf>,
    /// Prompt for the new passphrase
    #[arg(long)]
    new_passphrase: bool,
}

/// Environment variable holding the path to a recovery key file, for scripts.
const RECOVERY_KEY_FILE: &str = "ROOKERY_RECOVERY_KEY_FILE";
/// Maximum length of the typed recovery key in bytes, including dashes and spaces.
const RECOVERY_KEY_BYTES_MAX: usize = 256;

const RECORDS: &[Column] = &[column("table"), column("group"), column("records")];

impl Verb {
    pub(super) fn run(self, session: &mut Session, node: Node) -> Result<()> {
        if let Err(error) = rookery_crypto::memory::harden() {
            super::message(&format!("cannot disable core dumps: {error}"));
        }
        match self {
            Self::VerifyStore { data, with } => verify_store(session, node, &data, &with),
            Self::Reseal { data, with, new } => reseal(session, &data, &with, &new),
            Self::Export(export) => export.run(session, node),
            Self::NewCluster(recover) => recover.run(session, node),
        }
    }
}

fn verify_store(
    session: &mut Session,
    node: Node,
    data: &Path,
    with: &CurrentKeyArgs,
) -> Result<()> {
    let keyring = with.open(data)?;
    let found = (node.verify)(data, &keyring).map_err(|e| check(&e))?;
    let rows: Vec<Row> = found
        .records
        .iter()
        .map(|((table, group), records)| {
            Row::new().with("table", *table).with("group", group.0).with("records", *records)
        })
        .collect();
    session.out.list(RECORDS, "table", &rows)?;
    for failure in &found.listed {
        super::message(&format!("{}: {}", failure.place, failure.why));
    }
    let records: u64 = found.records.values().sum();
    let looked = format!("{} files and {records} records passed verification", found.files);
    if found.failures == 0 {
        super::message(&looked);
        return Ok(());
    }
    let more = found.failures - found.listed.len() as u64;
    let message = format!(
        "verification found {} errors ({more} not shown); {records} records passed verification",
        found.failures
    );
    Err(CommandError::check(message))
}

fn reseal(session: &mut Session, data: &Path, with: &CurrentKeyArgs, new: &New) -> Result<()> {
    let keyring = with.open_to_reseal(data)?;
    let former = keyring.master_key_id();
    let source = new.source();
    let master = MasterKey::load_next(&source, data).map_err(|e| check(&e))?;
    keyring.rewrap(&master).map_err(|e| check(&e))?;
    let row = Row::new()
        .with("data", data.display().to_string())
        .with("former_master_key", former.to_string())
        .with("master_key", master.id().to_string())
        .with("source", source.to_string());
    session.out.one("data", &row)
}

fn check(error: &dyn std::error::Error) -> CommandError {
    CommandError::check(error.to_string())
}

impl CurrentKeyArgs {
    /// Opens the keyring and locks the data folder. Fails if a running node uses the folder.
    fn open(&self, data: &Path) -> Result<Arc<Keyring>> {
        if !data.is_dir() {
            return Err(CommandError::not_found(format!("{} is not a folder", data.display())));
        }
        let opened = match &self.recovery {
            Some(export) => Keyring::recover(data, &read_export(export)?),
            None => self.open_with_master(data, |data, source, sealed_by| {
                Keyring::open(data, &MasterKey::load(source, data, Some(sealed_by))?)
            }),
        };
        opened.map_err(|e| check(&e))
    }

    /// Like [`CurrentKeyArgs::open`], but first completes any interrupted master key change. The keyring may already be encrypted
    /// with a new passphrase, and another change would overwrite that passphrase's salt.
    fn open_to_reseal(&self, data: &Path) -> Result<Arc<Keyring>> {
        if self.recovery.is_some() || !data.is_dir() {
            return self.open(data);
        }
        let opened = self.open_with_master(data, |data, source, _| {
            Ok(rookery_crypto::open_keyring(data, source, None)?.keyring)
        });
        opened.map_err(|e| check(&e))
    }

    fn open_with_master(
        &self,
        data: &Path,
        open: impl FnOnce(&Path, &MasterKeySource, KeyId) -> rookery_crypto::Result<Arc<Keyring>>,
    ) -> rookery_crypto::Result<Arc<Keyring>> {
        let Some(sealed_by) = Keyring::sealed_by(data)? else {
            return Err(rookery_crypto::Error::Folder(format!(
                "{} has no keyring; check the path, or restore the file `keyring` from a copy",
                data.display()
            )));
        };
        let source = source(
            &self.master_key,
            &self.master_key_env,
            &self.master_key_exec,
            &self.passphrase_file,
        );
        open(data, &source, sealed_by)
    }
}

impl New {
    fn source(&self) -> MasterKeySource {
        source(
            &self.new_master_key,
            &self.new_master_key_env,
            &self.new_master_key_exec,
            &self.new_passphrase_file,
        )
    }
}

/// Returns the selected key source; clap ensures that there is exactly one. If none of the first four arguments is set,
/// the user is prompted for a passphrase.
fn source(
    file: &Option<PathBuf>,
    variable: &Option<String>,
    command: &Option<Vec<String>>,
    passphrase: &Option<PathBuf>,
) -> MasterKeySource {
    let file = file.clone().map(MasterKeySource::File);
    let variable = variable.clone().map(MasterKeySource::Environment);
    let command = command.clone().map(MasterKeySource::Command);
    let passphrase = passphrase.clone().map(PassphraseSource::File);
    file.or(variable)
        .or(command)
        .unwrap_or(MasterKeySource::Passphrase(passphrase.unwrap_or(PassphraseSource::Prompt)))
}

fn read_export(path: &Path) -> Result<RecoveryExport> {
    let length = std::fs::metadata(path).map_err(|e| CommandError::file(path, &e))?.len();
    if length > limits::KEYRING_BYTES_MAX as u64 * 2 {
        return Err(CommandError::check(format!("{} is not a recovery export", path.display())));
    }
    let content = std::fs::read(path).map_err(|e| CommandError::file(path, &e))?;
    let text = match std::env::var_os(RECOVERY_KEY_FILE) {
        Some(file) => {
            let file = PathBuf::from(file);
            zeroize::Zeroizing::new(
                std::fs::read(&file).map_err(|e| CommandError::file(&file, &e))?,
            )
        }
        None => os::terminal::secret("Recovery key", RECOVERY_KEY_BYTES_MAX)
            .map_err(|e| CommandError::usage(format!("cannot prompt for the recovery key: {e}")))?,
    };
    let text = std::str::from_utf8(&text)
        .map_err(|_| CommandError::usage("invalid recovery key: expected letters and digits"))?;
    let key = RecoveryKey::parse(text).map_err(|e| check(&e))?;
    RecoveryExport::open(path, &content, &key).map_err(|e| check(&e))
}
