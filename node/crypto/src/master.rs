//! Master key sources: a 256-bit key from a file, the environment or a command, or a passphrase.

use std::{
    fmt,
    path::{Path, PathBuf},
    time::Duration,
};

use rookery_base::os::{command::secret_output, secret_file, terminal};
use zeroize::{Zeroize, Zeroizing};

use super::{Error, KeyId, Result, SecretKey, passphrase, refuse_master as refuse};
use crate::limits;

/// Timeout for a command that prints the master key or a passphrase.
pub const MASTER_KEY_COMMAND_TIMEOUT: Duration = Duration::from_secs(30);

/// Maximum length of a key from a file or a command. Any valid key is shorter. Longer input is refused without being
/// read in full.
const INPUT_BYTES_MAX: usize = 128;

/// A source of the master key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MasterKeySource {
    /// A [`secret_file`] with exactly 32 raw bytes.
    File(PathBuf),
    /// The name of an environment variable with 64 hex digits.
    Environment(String),
    /// A program and its arguments. The program must print 32 raw bytes or 64 hex digits within 30 seconds.
    Command(Vec<String>),
    /// A passphrase (see [`passphrase`]).
    Passphrase(PassphraseSource),
}

/// A source of a passphrase. Process arguments are not supported, because every user of the machine can read them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PassphraseSource {
    /// A file with the passphrase. It needs the same permissions as a key file. A line ending after the passphrase is
    /// ignored.
    File(PathBuf),
    /// A program and its arguments. The program must print the passphrase within 30 seconds.
    Command(Vec<String>),
    /// A prompt on the controlling terminal.
    Prompt,
}

/// Formats the source for messages. Command arguments are omitted, because they may be secret.
impl fmt::Display for MasterKeySource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let program = |words: &[String]| words.first().cloned().unwrap_or_default();
        match self {
            Self::File(path) => write!(f, "the file {}", path.display()),
            Self::Environment(name) => write!(f, "the variable {name}"),
            Self::Command(words) => write!(f, "the command {}", program(words)),
            Self::Passphrase(PassphraseSource::File(path)) => {
                write!(f, "the passphrase in {}", path.display())
            }
            Self::Passphrase(PassphraseSource::Command(words)) => {
                write!(f, "the passphrase from the command {}", program(words))
            }
            Self::Passphrase(PassphraseSource::Prompt) => {
                write!(f, "an interactively entered passphrase")
            }
        }
    }
}

/// The key that seals the keyring. A node keeps it in memory and never stores it.
pub struct MasterKey {
    key: SecretKey,
    id: KeyId,
    /// Whether this key's salt is still in `master.kdf.next`. The file is renamed to `master.kdf` once the keyring has
    /// been encrypted with this key.
    pub(super) settles: bool,
}

impl MasterKey {
    /// Loads a data folder's master key. Blocks for at most 30 seconds, or until the user has entered a passphrase.
    ///
    /// `sealed_by` is the ID of the master key that seals the folder's keyring. If it is `None`, there is no keyring
    /// yet, and the passphrase salt is created if it is missing.
    ///
    /// # Errors
    /// [`Error::MasterKey`] if the key cannot be loaded. The message contains the source and the reason, but never the
    /// key.
    pub fn load(source: &MasterKeySource, folder: &Path, sealed_by: Option<KeyId>) -> Result<Self> {
        match source {
            MasterKeySource::File(path) => from_file(path),
            MasterKeySource::Environment(name) => from_environment(name),
            MasterKeySource::Command(words) => from_command(words, MASTER_KEY_COMMAND_TIMEOUT),
            MasterKeySource::Passphrase(source) => {
                passphrase::load(folder, &passphrase_of(source)?, sealed_by)
            }
        }
    }

    /// Loads the next master key for a rotation. A passphrase gets a new salt.
    ///
    /// # Errors
    /// Same as for [`MasterKey::load`].
    pub fn load_next(source: &MasterKeySource, folder: &Path) -> Result<Self> {
        match source {
            MasterKeySource::Passphrase(source) => {
                passphrase::next(folder, &passphrase_of(source)?)
            }
            MasterKeySource::File(_)
            | MasterKeySource::Environment(_)
            | MasterKeySource::Command(_) => Self::load(source, folder, None),
        }
    }

    /// Returns a new random key, for tools that create one and for tests.
    ///
    /// # Errors
    /// [`Error::Random`] if the random number generator fails.
    pub fn random() -> Result<Self> {
        Self::new(SecretKey::random()?)
    }

    pub(super) fn new(key: SecretKey) -> Result<Self> {
        let [first, rest @ ..] = key.expose();
        if rest.iter().all(|byte| byte == first) {
            return refuse(
                "all 32 bytes of the key are identical; generate a random key with `head -c 32 /dev/urandom`",
            );
        }
        let id = KeyId::of("rookery master key v1", key.expose());
        Ok(Self { key, id, settles: false })
    }

    /// Sets whether this key's salt file must still be renamed from `master.kdf.next`.
    pub(super) fn settling(self, settles: bool) -> Self {
        Self { settles, ..self }
    }

    /// Returns the ID of the key, as used in messages and in the keyring's header.
    #[must_use]
    pub fn id(&self) -> KeyId {
        self.id
    }

    /// Returns the bytes, for tools that write a new key to a file.
    #[must_use]
    pub fn expose(&self) -> &[u8; 32] {
        self.key.expose()
    }
}

impl fmt::Debug for MasterKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "MasterKey({})", self.id)
    }
}

fn from_file(path: &Path) -> Result<MasterKey> {
    let content = private_file(path, INPUT_BYTES_MAX)?;
    let key = raw(&content).or_else(|why| refuse(format!("the file {} {why}", path.display())))?;
    MasterKey::new(key)
}

pub(super) fn passphrase_of(source: &PassphraseSource) -> Result<Zeroizing<Vec<u8>>> {
    let bytes_max = *limits::PASSPHRASE_BYTES.end() + 2;
    match source {
        PassphraseSource::File(path) => {
            let shown = format!("the file {}", path.display());
            passphrase::checked(private_file(path, bytes_max)?, &shown)
        }
        PassphraseSource::Command(words) => {
            let content = command_output(words, bytes_max + 1, MASTER_KEY_COMMAND_TIMEOUT)?;
            passphrase::checked(content, "the command")
        }
        PassphraseSource::Prompt => {
            let typed = terminal::secret("Master key passphrase", bytes_max);
            let typed = typed.map_err(|error| {
                let why = "cannot prompt for the passphrase: no terminal is available";
                Error::MasterKey(format!("{why}: {error}"))
            })?;
            passphrase::checked(typed, "the terminal")
        }
    }
}

/// Reads a [`secret_file`]. Returns at most `bytes_max` + 1 bytes.
fn private_file(path: &Path, bytes_max: usize) -> Result<Zeroizing<Vec<u8>>> {
    let content = secret_file::open(path).and_then(|file| secret_file::read(file, bytes_max));
    content.or_else(|why| refuse(format!("the file {} {why}; {}", path.display(), why.advice())))
}

fn from_environment(name: &str) -> Result<MasterKey> {
    let Some(value) = std::env::var_os(name) else {
        return refuse(format!("the environment variable {name} is not set"));
    };
    let value = Zeroizing::new(value.into_encoded_bytes());
    let key = hexadecimal(&value).or_else(|why| refuse(format!("the variable {name} {why}")))?;
    MasterKey::new(key)
}

/// Parses exactly 32 raw bytes. The error message points out common mistakes.
pub(super) fn raw(content: &[u8]) -> std::result::Result<SecretKey, String> {
    if let Ok(mut bytes) = <[u8; 32]>::try_from(content) {
        return Ok(SecretKey::take(&mut bytes));
    }
    let trimmed = content.trim_ascii_end();
    let hint = match (trimmed.len(), trimmed.iter().all(u8::is_ascii_hexdigit)) {
        (64, true) => ": it looks like hex; convert it with `xxd -r -p`",
        (32, _) if content.len() == 33 => ": it has a trailing newline",
        (44, _) => ": it looks like base64; decode it with `base64 -d`",
        (0, _) => "; generate a key with `head -c 32 /dev/urandom`",
        _ => "",
    };
    let len = content.len();
    let len = if len > 128 { "more than 128".to_owned() } else { len.to_string() };
    Err(format!("must contain exactly 32 raw bytes, not {len}{hint}"))
}

/// Parses 64 hex digits in either case.
fn hexadecimal(content: &[u8]) -> std::result::Result<SecretKey, String> {
    let mut bytes = [0; 32];
    if content.len() != 64 {
        let newline = if content.ends_with(b"\n") { ", including a trailing newline" } else { "" };
        return Err(format!("must be 64 hex digits, but its length is {}{newline}", content.len()));
    }
    if hex::decode_to_slice(content, &mut bytes).is_err() {
        bytes.zeroize();
        return Err("must be 64 hex digits, but contains other characters".to_owned());
    }
    Ok(SecretKey::take(&mut bytes))
}

fn from_command(words: &[String], timeout: Duration) -> Result<MasterKey> {
    let content = command_output(words, INPUT_BYTES_MAX + 1, timeout)?;
    let program = words.first().map(String::as_str).unwrap_or_default();
    let key = raw(&content).or_else(|why| {
        hexadecimal(content.trim_ascii_end()).or_else(|_| {
            refuse(format!("the output of {program} {why}; 64 hex digits are also accepted"))
        })
    })?;
    MasterKey::new(key)
}

fn command_output(
    words: &[String],
    bytes_max: usize,
    timeout: Duration,
) -> Result<Zeroizing<Vec<u8>>> {
    let Some((program, arguments)) = words.split_first() else {
        return refuse("the command is empty");
    };
    let fail = |what: String| Error::MasterKey(format!("the command {program} {what}"));
    let purpose = "master key command";
    secret_output(program, arguments, purpose, bytes_max, timeout).map_err(fail)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::panic)]
    use std::{fs, os::unix::fs::PermissionsExt};

    use super::*;

    const KEY: &[u8; 32] = b"0123456789abcdef0123456789ABCDEF";

    fn check(result: Result<MasterKey>, expected: std::result::Result<(), &str>) {
        match (result, expected) {
            (Ok(key), Ok(())) => assert_eq!(key.expose(), KEY),
            (Err(error), Err(part)) => {
                let text = error.to_string();
                assert!(text.contains(part), "{text}");
                assert!(!text.contains("0123456789"), "{text}");
            }
            (result, expected) => panic!("{result:?} instead of {expected:?}"),
        }
    }

    fn load(source: MasterKeySource) -> Result<MasterKey> {
        MasterKey::load(&source, Path::new("/nowhere"), None)
    }

    #[test]
    fn a_file_must_be_private_and_exactly_32_bytes() {
        let folder = tempfile::tempdir().unwrap();
        let hex = hex::encode(KEY);
        let newline = [KEY.as_slice(), b"\n"].concat();
        let rows: [(&[u8], u32, std::result::Result<(), &str>); 11] = [
            (KEY, 0o600, Ok(())),
            (KEY, 0o400, Ok(())),
            (KEY, 0o440, Ok(())),
            (KEY, 0o640, Err("mode 0640")),
            (KEY, 0o604, Err("chmod 0600")),
            (KEY, 0o700, Err("mode 0700")),
            (hex.as_bytes(), 0o600, Err("looks like hex")),
            (&newline, 0o600, Err("newline")),
            (&KEY[..31], 0o600, Err("not 31")),
            (&[b'z'; 4_000], 0o600, Err("more than 128")),
            (&[0; 32], 0o600, Err("bytes of the key are identical")),
        ];
        for (i, (content, mode, expected)) in rows.into_iter().enumerate() {
            let path = folder.path().join(format!("key{i}"));
            fs::write(&path, content).unwrap();
            fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
            check(load(MasterKeySource::File(path)), expected);
        }
        let link = folder.path().join("link");
        std::os::unix::fs::symlink(folder.path().join("key0"), &link).unwrap();
        check(load(MasterKeySource::File(link)), Ok(()));
        let link = folder.path().join("link to an open file");
        std::os::unix::fs::symlink(folder.path().join("key3"), &link).unwrap();
        check(load(MasterKeySource::File(link)), Err("mode 0640"));
        let folder = folder.path().to_owned();
        check(load(MasterKeySource::File(folder.clone())), Err("regular file"));
        check(load(MasterKeySource::File(folder.join("none"))), Err("cannot be read"));
    }

    #[test]
    fn the_environment_holds_64_hex_digits() {
        let hex = hex::encode(KEY);
        for (value, expected) in [
            (hex.clone(), Ok(())),
            (hex.to_uppercase(), Ok(())),
            (format!("{hex}\n"), Err("newline")),
            (hex[..62].to_owned(), Err("its length is 62")),
            (hex.replace("30", "xx"), Err("other characters")),
        ] {
            let key = hexadecimal(value.as_bytes()).or_else(refuse).and_then(MasterKey::new);
            check(key, expected);
        }
        let unset = MasterKeySource::Environment("ROOKERY_TEST_UNSET".to_owned());
        check(load(unset), Err("is not set"));
    }

    #[test]
    fn key_command_must_print_the_key_and_succeed_in_time() {
        let hex = hex::encode(KEY);
        let raw = std::str::from_utf8(KEY).unwrap();
        for (script, expected) in [
            (format!("echo {hex}; echo noise >&2"), Ok(())),
            (format!("printf %s {raw}"), Ok(())),
            (format!("printf %s {raw}; exit 3"), Err("failed: exit status: 3")),
            ("exec sleep 60".to_owned(), Err("timed out after 1 s")),
            (format!("exec >&-; exec sleep 60 # {raw}"), Err("timed out after 1 s")),
            ("exec cat /dev/zero".to_owned(), Err("failed: signal")),
            ("true".to_owned(), Err("not 0")),
        ] {
            let words = ["sh".to_owned(), "-c".to_owned(), script];
            check(from_command(&words, Duration::from_secs(1)), expected);
        }
        check(from_command(&[], Duration::from_secs(1)), Err("empty"));
        let none = ["/does/not/exist".to_owned()];
        check(from_command(&none, Duration::from_secs(1)), Err("cannot be started"));
    }

    #[test]
    fn a_passphrase_comes_from_a_file_a_command_or_a_terminal() {
        let folder = tempfile::tempdir().unwrap();
        let data = folder.path().join("data");
        let path = folder.path().join("passphrase");
        let words = "correct horse battery\n";
        fs::write(&path, words).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
        let of = |source| MasterKey::load(&MasterKeySource::Passphrase(source), &data, None);
        let first = of(PassphraseSource::File(path.clone())).unwrap();
        let command = ["printf", "%s", words].map(str::to_owned).to_vec();
        assert_eq!(of(PassphraseSource::Command(command)).unwrap().id(), first.id());
        let refused = |source, part: &str| {
            let error = of(source).unwrap_err().to_string();
            assert!(error.contains(part) && !error.contains("horse"), "{error}");
        };
        let wrong_command = ["echo", "correct horse batterz"].map(str::to_owned).to_vec();
        refused(PassphraseSource::Command(wrong_command), "the passphrase is wrong");
        let short = ["echo", "horse"].map(str::to_owned).to_vec();
        refused(PassphraseSource::Command(short), "12 to 1024 bytes");
        let failing = ["false"].map(str::to_owned).to_vec();
        refused(PassphraseSource::Command(failing), "failed");
        fs::set_permissions(&path, fs::Permissions::from_mode(0o644)).unwrap();
        refused(PassphraseSource::File(path), "chmod 0600");
    }
}
