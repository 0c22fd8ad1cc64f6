//! The current user's saved contexts. Each has a folder that only the user can read.
//!
//! ```text
//! $ROOKERY_CONFIG, or $XDG_CONFIG_HOME/rookery, or ~/.config/rookery     0700
//!   current                    the name of the current context           0600
//!   contexts/<name>/           context.toml, <name>.crt, <name>.key, …   0700 / 0600
//! ```

mod update;

use std::{
    env, fs,
    io::Write as _,
    os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _},
    path::{Path, PathBuf},
};

use clap::Subcommand;
use rookery_client::{
    Context,
    context::{CONTEXT_FILE, ContextFile, package_files},
};

use super::{Action, Column, CommandError, Result, Row, Session, output::column};

/// Maximum size of a package in bytes.
const PACKAGE_BYTES_MAX: u64 = 16 * 1024 * 1024;
/// Maximum context name length in bytes.
const NAME_BYTES_MAX: usize = 100;

#[derive(Debug, Subcommand)]
pub(super) enum Verb {
    /// Import a client package (.zip) as a context; the first one imported becomes the current context
    Import {
        /// Client package (.zip)
        package: PathBuf,
        /// Context name [default: the certificate name]
        #[arg(long)]
        name: Option<String>,
        /// Replace an existing context with the same name
        #[arg(long)]
        replace: bool,
        /// Make it the current context
        #[arg(long = "use")]
        make_current: bool,
    },
    /// List saved contexts
    List,
    /// Set the current context
    Use {
        /// Context name
        name: String,
    },
    /// Show a context
    Show {
        /// Context name [default: the current one]
        name: Option<String>,
    },
    /// Update the context's trusted CAs and node addresses from the cluster
    Update(update::Update),
    /// Delete a context and its private key from this machine; the certificate stays registered
    Delete {
        /// Context name
        name: String,
    },
}

const COLUMNS: &[Column] =
    &[column("current"), column("name"), column("addresses"), column("thumbprint")];

impl Verb {
    pub(super) async fn run(self, session: &mut Session) -> Result<()> {
        let store = Store::of_user();
        match self {
            Self::Update(update) => update.run(session).await,
            Self::Import { package, name, replace, make_current } => {
                let store = store?;
                let bytes = read_package(&package)?;
                let name = store.import(&bytes, name.as_deref(), replace)?;
                match store.current()?.filter(|current| store.existing(current).is_ok()) {
                    Some(current) if !make_current => {
                        if current != name {
                            super::message(&format!(
                                "The current context is still {current}. To switch: rookery context use {name}"
                            ));
                        }
                    }
                    Some(_) | None => store.set_current(&name)?,
                }
                session.out.one("name", &store.row(&name)?)
            }
            Self::List => {
                let store = store?;
                let rows = store
                    .names()?
                    .iter()
                    .map(|name| store.row(name))
                    .collect::<Result<Vec<_>>>()?;
                session.out.list(COLUMNS, "name", &rows)
            }
            Self::Use { name } => {
                let store = store?;
                store.load(&name)?;
                store.set_current(&name)?;
                session.out.one("name", &store.row(&name)?)
            }
            Self::Show { name } => {
                let store = store?;
                let name = match name.or(store.current()?) {
                    Some(name) => name,
                    None => return Err(no_context(&store)),
                };
                session.out.one("name", &store.row(&name)?)
            }
            Self::Delete { name } => {
                let store = store?;
                let folder = store.existing(&name)?;
                session
                    .confirm(Action::Delete, &format!("context {name:?} and its private key"))?;
                fs::remove_dir_all(&folder).map_err(|e| CommandError::file(&folder, &e))?;
                if store.current()?.as_deref() == Some(name.as_str()) {
                    let path = store.folder.join("current");
                    fs::remove_file(&path).map_err(|e| CommandError::file(&path, &e))?;
                }
                session.out.one("deleted", &Row::new().with("deleted", name))
            }
        }
    }
}

/// Resolves the context from the command-line options, the environment or the saved default, in that order.
pub(super) fn resolve(file: Option<&Path>, name: Option<&str>) -> Result<Context> {
    let path = locate(file, name)?;
    if is_package(&path) {
        return Ok(Context::from_package(&read_package(&path)?)?);
    }
    Ok(Context::load(&path)?)
}

/// Returns the path of the selected `context.toml` or package.
fn locate(file: Option<&Path>, name: Option<&str>) -> Result<PathBuf> {
    let path = if let Some(file) = file {
        file.to_owned()
    } else if let Some(name) = name {
        Store::of_user()?.existing(name)?
    } else if let Some(file) = env::var_os("ROOKERY_CONTEXT_FILE") {
        PathBuf::from(file)
    } else if let Ok(name) = env::var("ROOKERY_CONTEXT") {
        Store::of_user()?.existing(&name)?
    } else {
        let store = Store::of_user()?;
        store.existing(&store.current()?.ok_or_else(|| no_context(&store))?)?
    };
    Ok(if path.is_dir() { path.join(CONTEXT_FILE) } else { path })
}

fn no_context(store: &Store) -> CommandError {
    let names = store.names().unwrap_or_default();
    if !names.is_empty() {
        let names = names.join(", ");
        return CommandError::usage(format!(
            "no context is selected; choose one with `rookery context use NAME`. Available contexts: {names}"
        ));
    }
    CommandError::usage(
        "no context is configured: import a package with `rookery context import PACKAGE.zip`, \
         pass --context-file, or start a playground with `rookery dev`",
    )
}

fn is_package(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "zip")
}

fn read_package(path: &Path) -> Result<zeroize::Zeroizing<Vec<u8>>> {
    let length = fs::metadata(path).map_err(|e| CommandError::file(path, &e))?.len();
    if length > PACKAGE_BYTES_MAX {
        return Err(CommandError::usage(format!(
            "{} is too large to be a client package (maximum {PACKAGE_BYTES_MAX} bytes)",
            path.display()
        )));
    }
    fs::read(path).map(zeroize::Zeroizing::new).map_err(|e| CommandError::file(path, &e))
}

/// The folder that contains the contexts.
pub(super) struct Store {
    folder: PathBuf,
}

impl Store {
    /// Returns the current user's store.
    pub(super) fn of_user() -> Result<Self> {
        let folder = if let Some(folder) = env::var_os("ROOKERY_CONFIG") {
            PathBuf::from(folder)
        } else if let Some(folder) = env::var_os("XDG_CONFIG_HOME").filter(|f| !f.is_empty()) {
            PathBuf::from(folder).join("rookery")
        } else if let Some(home) = env::var_os("HOME").filter(|f| !f.is_empty()) {
            PathBuf::from(home).join(".config/rookery")
        } else {
            return Err(CommandError::usage(
                "cannot locate the contexts folder because HOME is not set; set ROOKERY_CONFIG",
            ));
        };
        Ok(Self { folder })
    }

    /// Returns the path of the shell's history, and creates its folder.
    pub(super) fn history_file(&self) -> Result<PathBuf> {
        private_folder(&self.folder)?;
        Ok(self.folder.join("history"))
    }

    /// Extracts a package and returns the context name.
    pub(super) fn import(
        &self,
        package: &[u8],
        name: Option<&str>,
        replace: bool,
    ) -> Result<String> {
        // Validate the whole package before writing anything.
        let context = Context::from_package(package)?;
        let name = checked_name(name.unwrap_or(&context.name))?.to_owned();
        let folder = self.context_folder(&name);
        if folder.exists() {
            if !replace {
                return Err(CommandError::conflict(format!(
                    "context {name} already exists; choose another --name, or use --replace"
                )));
            }
            fs::remove_dir_all(&folder).map_err(|e| CommandError::file(&folder, &e))?;
        }
        private_folder(&folder)?;
        for (file, content) in package_files(package)? {
            write_private(&folder.join(file), &content)?;
        }
        Ok(name)
    }

    pub(super) fn set_current(&self, name: &str) -> Result<()> {
        private_folder(&self.folder)?;
        write_private(&self.folder.join("current"), name.as_bytes())
    }

    /// Deletes a temporary context and makes the previous one current again.
    pub(super) fn forget(&self, name: &str, before: Option<&str>) -> Result<()> {
        let folder = self.context_folder(checked_name(name)?);
        if folder.exists() {
            fs::remove_dir_all(&folder).map_err(|e| CommandError::file(&folder, &e))?;
        }
        if self.current()?.as_deref() != Some(name) {
            return Ok(());
        }
        match before.filter(|before| *before != name) {
            Some(before) => self.set_current(before),
            None => {
                let path = self.folder.join("current");
                fs::remove_file(&path).map_err(|e| CommandError::file(&path, &e))
            }
        }
    }

    pub(super) fn current(&self) -> Result<Option<String>> {
        let path = self.folder.join("current");
        match fs::read_to_string(&path) {
            Ok(name) => Ok(Some(checked_name(name.trim())?.to_owned())),
            Err(e) if e.kind() == std::io::ErrorKind::NotFound => Ok(None),
            Err(e) => Err(CommandError::file(&path, &e)),
        }
    }

    fn names(&self) -> Result<Vec<String>> {
        let folder = self.folder.join("contexts");
        let entries = match fs::read_dir(&folder) {
            Ok(entries) => entries,
            Err(e) if e.kind() == std::io::ErrorKind::NotFound => return Ok(Vec::new()),
            Err(e) => return Err(CommandError::file(&folder, &e)),
        };
        let mut names: Vec<String> = entries
            .filter_map(|entry| entry.ok()?.file_name().into_string().ok())
            .filter(|name| checked_name(name).is_ok())
            .collect();
        names.sort();
        Ok(names)
    }

    fn load(&self, name: &str) -> Result<Context> {
        Ok(Context::load(&self.existing(name)?.join(CONTEXT_FILE))?)
    }

    fn row(&self, name: &str) -> Result<Row> {
        let path = self.existing(name)?.join(CONTEXT_FILE);
        let text = fs::read(&path).map_err(|e| CommandError::file(&path, &e))?;
        let file = ContextFile::parse(&text)?;
        Ok(Row::new()
            .with("current", self.current()?.as_deref() == Some(name))
            .with("name", name)
            .with("addresses", file.addresses)
            .with("thumbprint", file.thumbprint)
            .with("cluster_id", file.cluster_id)
            .with("file", path.display().to_string()))
    }

    fn existing(&self, name: &str) -> Result<PathBuf> {
        let folder = self.context_folder(checked_name(name)?);
        if folder.is_dir() {
            Ok(folder)
        } else {
            Err(CommandError::not_found(format!(
                "context {name} not found; see `rookery context list`"
            )))
        }
    }

    fn context_folder(&self, name: &str) -> PathBuf {
        self.folder.join("contexts").join(name)
    }
}

/// Checks that a name is a plain folder name.
fn checked_name(name: &str) -> Result<&str> {
    let plain = !name.is_empty()
        && name.len() <= NAME_BYTES_MAX
        && !name.starts_with('.')
        && !name.contains(['/', '\\', '\0'])
        && !name.chars().any(char::is_control);
    plain.then_some(name).ok_or_else(|| {
        CommandError::usage(format!("invalid context name {name:?}: choose another with --name"))
    })
}

/// Creates a folder and its parents, accessible to the owner only.
pub(super) fn private_folder(path: &Path) -> Result<()> {
    fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(path)
        .map_err(|e| CommandError::file(path, &e))
}

/// Writes a file that only the owner can read. Replaces an existing file atomically, by renaming a temporary one.
pub(super) fn write_private(path: &Path, content: &[u8]) -> Result<()> {
    let mut part = path.as_os_str().to_owned();
    part.push(".part");
    let part = PathBuf::from(part);
    let write = || {
        let mut options = fs::OpenOptions::new();
        let mut file = options.write(true).create(true).truncate(true).mode(0o600).open(&part)?;
        file.write_all(content)?;
        file.sync_all()?;
        fs::rename(&part, path)
    };
    write().map_err(|e| CommandError::file(path, &e))
}

/// A reserved path for a file that will hold a secret. An empty file is created first, to check that the path is
/// writable before the secret exists. The file is deleted if no content is written to it.
pub(super) struct Place {
    path: PathBuf,
    filled: bool,
}

impl Place {
    /// Reserves a path, which must not exist yet.
    pub(super) fn take(path: &Path) -> Result<Self> {
        let mut options = fs::OpenOptions::new();
        options.write(true).create_new(true).mode(0o600);
        options.open(path).map_err(|e| CommandError::file(path, &e))?;
        Ok(Self { path: path.to_owned(), filled: false })
    }

    /// Writes the content to the reserved path.
    pub(super) fn fill(mut self, content: &[u8]) -> Result<()> {
        write_private(&self.path, content)?;
        self.filled = true;
        Ok(())
    }

    /// Returns the path for display.
    pub(super) fn display(&self) -> String {
        self.path.display().to_string()
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        if !self.filled {
            let _ = fs::remove_file(&self.path); // The file is still empty, and `take` created it.
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::panic)]
    use std::{io::Cursor, os::unix::fs::PermissionsExt as _};

    use super::*;

    fn package(extra: &[(&str, &[u8])]) -> Vec<u8> {
        let made = rcgen::generate_simple_self_signed(vec!["localhost".to_owned()]).unwrap();
        let (certificate, key) = (made.cert.pem(), made.signing_key.serialize_pem());
        let file = ContextFile {
            name: "alice".into(),
            addresses: vec!["n1:7443".into()],
            certificate: "alice.crt".into(),
            key: "alice.key".into(),
            ca: "ca.crt".into(),
            ..ContextFile::default()
        };
        let described = file.to_toml();
        let mut writer = zip::ZipWriter::new(Cursor::new(Vec::new()));
        let files = [
            (CONTEXT_FILE, described.as_bytes()),
            ("alice.crt", certificate.as_bytes()),
            ("alice.key", key.as_bytes()),
            ("ca.crt", certificate.as_bytes()),
        ];
        for (name, content) in files.iter().chain(extra) {
            writer.start_file(*name, zip::write::SimpleFileOptions::default()).unwrap();
            writer.write_all(content).unwrap();
        }
        writer.finish().unwrap().into_inner()
    }

    #[test]
    fn imported_contexts_are_private_listed_and_loaded() {
        let folder = tempfile::tempdir().unwrap();
        let store = Store { folder: folder.path().join("config") };
        assert_eq!(store.import(&package(&[]), None, false).unwrap(), "alice");
        store.set_current("alice").unwrap();
        assert_eq!(store.names().unwrap(), ["alice"]);
        assert_eq!(store.current().unwrap().as_deref(), Some("alice"));
        assert_eq!(store.load("alice").unwrap().name, "alice");
        let mode = |path: PathBuf| fs::metadata(path).unwrap().permissions().mode() & 0o777;
        assert_eq!(mode(store.context_folder("alice")), 0o700);
        assert_eq!(mode(store.context_folder("alice").join("alice.key")), 0o600);
        let again = store.import(&package(&[]), None, false).unwrap_err();
        assert_eq!(again.exit, crate::Exit::Conflict);
        store.import(&package(&[]), None, true).unwrap();
        store.import(&package(&[]), Some("bob"), false).unwrap();
        assert_eq!(store.names().unwrap(), ["alice", "bob"]);
    }

    #[test]
    fn output_path_is_reserved_first_and_removed_after_a_failure() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("a.zip");
        drop(Place::take(&path).unwrap());
        assert!(!path.exists());
        Place::take(&path).unwrap().fill(b"x").unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"x");
        assert!(Place::take(&path).is_err());
        assert!(Place::take(&folder.path().join("none/a.zip")).is_err());
    }

    #[test]
    fn path_traversal_in_packages_and_names_is_refused_without_leaving_files() {
        let folder = tempfile::tempdir().unwrap();
        let store = Store { folder: folder.path().join("config") };
        for name in ["../evil", "/tmp/evil", "a/b", "..\\evil", ".ssh"] {
            assert!(store.import(&package(&[(name, b"x")]), None, false).is_err(), "{name}");
            assert!(store.import(&package(&[]), Some(name), false).is_err(), "{name}");
        }
        assert!(!store.folder.exists());
        assert!(store.load("../contexts").is_err());
    }
}
