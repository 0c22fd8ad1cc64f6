//! A client context: addresses, certificate and trusted CA, stored in `context.toml` or in a package.

use std::{
    collections::BTreeMap,
    fmt,
    io::{Cursor, Read as _},
    path::{Path, PathBuf},
};

use rustls_pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject as _};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use zeroize::Zeroizing;

use crate::session::Session;

/// Maximum size of each file in a context or package, in bytes.
const FILE_BYTES_MAX: u64 = 1024 * 1024;
/// Maximum number of files in a package.
const PACKAGE_FILES_MAX: usize = 32;
/// Maximum number of addresses in a context.
const ADDRESSES_MAX: usize = 64;
/// Name of the file that describes a context.
pub const CONTEXT_FILE: &str = "context.toml";

/// An error loading a context or package.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A file cannot be read.
    #[error("{}: {source}", path.display())]
    Read {
        /// The file.
        path: PathBuf,
        /// The cause.
        #[source]
        source: std::io::Error,
    },
    /// `context.toml` is malformed.
    #[error("{CONTEXT_FILE}: {0}")]
    Parse(String),
    /// A certificate or key cannot be used.
    #[error("{what}: {problem}")]
    Credential {
        /// The unusable item: "certificate", "key" or "ca".
        what: &'static str,
        /// What is wrong with it.
        problem: String,
    },
    /// The package is malformed.
    #[error("invalid package: {0}")]
    Package(String),
}

/// Contents of `context.toml`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct ContextFile {
    /// Name of the certificate.
    pub name: String,
    /// The nodes' client addresses, as `host:port`.
    pub addresses: Vec<String>,
    /// Path to the PEM certificate, relative to `context.toml`.
    pub certificate: PathBuf,
    /// Path to the PEM private key, relative to `context.toml`.
    pub key: PathBuf,
    /// Path to the PEM CA bundle used to verify servers, relative to `context.toml`.
    pub ca: PathBuf,
    /// The certificate's SHA-256 thumbprint, for information only.
    #[serde(default)]
    pub thumbprint: String,
    /// The cluster ID, for information only.
    #[serde(default)]
    pub cluster_id: String,
}

/// Everything a client needs to call a cluster.
#[derive(Clone)]
pub struct Context {
    /// Name of the certificate.
    pub name: String,
    /// The nodes' client addresses, as `host:port`, in the order they are tried.
    pub addresses: Vec<String>,
    /// The cluster ID, if the context contains it.
    pub cluster_id: String,
    /// The name expected in server certificates, if it differs from the host in the address.
    pub server_name: Option<String>,
    /// The second-factor session that is sent with each call.
    pub session: Option<Session>,
    /// Folder that holds the context and session files; `None` if the context is not stored in a folder.
    pub folder: Option<PathBuf>,
    certificate: Vec<CertificateDer<'static>>,
    key_pem: Zeroizing<Vec<u8>>,
    ca: Vec<CertificateDer<'static>>,
}

impl fmt::Debug for Context {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Context")
            .field("name", &self.name)
            .field("addresses", &self.addresses)
            .field("thumbprint", &self.thumbprint())
            .finish_non_exhaustive()
    }
}

impl Context {
    /// Loads a package if the file name ends in `.zip`, and a `context.toml` otherwise.
    ///
    /// # Errors
    /// Returns an [`Error`] if a file is unreadable or malformed.
    pub fn open(path: &Path) -> Result<Self, Error> {
        if path.extension().is_some_and(|extension| extension.eq_ignore_ascii_case("zip")) {
            Self::from_package(&Zeroizing::new(read(path)?))
        } else {
            Self::load(path)
        }
    }

    /// Loads `context.toml` and the files it references.
    ///
    /// # Errors
    /// Returns an [`Error`] if a file is unreadable or malformed.
    pub fn load(path: &Path) -> Result<Self, Error> {
        let text = Zeroizing::new(read(path)?);
        let folder = path.parent().unwrap_or(Path::new("."));
        let mut context = Self::assemble(&text, |name| read(&folder.join(name)))?;
        context.session = Session::load(folder);
        context.folder = Some(folder.to_owned());
        Ok(context)
    }

    /// Reads a context from a package (a zip file) without writing any file.
    ///
    /// # Errors
    /// Returns an [`Error`] if the package is malformed. If any file name in it contains a path, the whole package is
    /// rejected.
    pub fn from_package(bytes: &[u8]) -> Result<Self, Error> {
        let files = package_files(bytes)?;
        let text = files
            .get(CONTEXT_FILE)
            .ok_or_else(|| Error::Package(format!("{CONTEXT_FILE} is missing")))?;
        Self::assemble(text, |name| {
            let file = name.to_str().and_then(|name| files.get(name));
            file.map(|bytes| bytes.to_vec())
                .ok_or_else(|| Error::Package(format!("{} is missing", name.display())))
        })
    }

    /// Creates a context from PEM data. If `certificate` is empty, the context is anonymous.
    ///
    /// # Errors
    /// [`Error::Credential`] if a certificate or the key is not valid PEM.
    pub fn from_pem(
        name: &str,
        addresses: Vec<String>,
        certificate: &[u8],
        key: &[u8],
        ca: &[u8],
    ) -> Result<Self, Error> {
        let context = Self {
            name: name.to_owned(),
            addresses,
            cluster_id: String::new(),
            server_name: None,
            session: None,
            folder: None,
            certificate: if certificate.is_empty() {
                Vec::new()
            } else {
                certificates("certificate", certificate)?
            },
            key_pem: Zeroizing::new(key.to_vec()),
            ca: certificates("ca", ca)?,
        };
        if !context.certificate.is_empty() {
            context.key()?;
        }
        Ok(context)
    }

    /// Returns a copy of this context without a certificate, for anonymous calls.
    #[must_use]
    pub fn anonymous(&self) -> Self {
        Self {
            certificate: Vec::new(),
            key_pem: Zeroizing::default(),
            session: None,
            ..self.clone()
        }
    }

    /// Returns a copy of this context with a second-factor session.
    #[must_use]
    pub fn with_session(&self, session: Session) -> Self {
        Self { session: Some(session), ..self.clone() }
    }

    /// Returns a copy of this context that verifies server certificates against `name` instead of the host in the
    /// address.
    #[must_use]
    pub fn with_server_name(&self, name: &str) -> Self {
        Self { server_name: Some(name.to_owned()), ..self.clone() }
    }

    /// Returns a copy of this context that verifies servers with the CAs in `pem` instead of its own.
    ///
    /// # Errors
    /// [`Error::Credential`] if `pem` contains no valid certificate.
    pub fn with_ca(&self, pem: &[u8]) -> Result<Self, Error> {
        Ok(Self { ca: certificates("ca", pem)?, ..self.clone() })
    }

    /// Returns the client's certificate chain, leaf first; empty without a certificate.
    #[must_use]
    pub fn certificate(&self) -> &[CertificateDer<'static>] {
        &self.certificate
    }

    /// Returns the CA certificates used to verify servers.
    #[must_use]
    pub fn ca(&self) -> &[CertificateDer<'static>] {
        &self.ca
    }

    /// Returns the certificate's private key.
    ///
    /// # Errors
    /// [`Error::Credential`] if the key is not valid PEM.
    pub fn key(&self) -> Result<PrivateKeyDer<'static>, Error> {
        PrivateKeyDer::from_pem_slice(without_bom(&self.key_pem))
            .map_err(|e| Error::Credential { what: "key", problem: e.to_string() })
    }

    /// Returns the certificate's SHA-256 thumbprint as 64 hex digits; empty if there is no certificate.
    #[must_use]
    pub fn thumbprint(&self) -> String {
        self.certificate.first().map(|der| hex::encode(Sha256::digest(der))).unwrap_or_default()
    }

    fn assemble(
        text: &[u8],
        mut file: impl FnMut(&Path) -> Result<Vec<u8>, Error>,
    ) -> Result<Self, Error> {
        let described = ContextFile::parse(text)?;
        let certificate = file(&described.certificate)?;
        let key = Zeroizing::new(file(&described.key)?);
        let ca = file(&described.ca)?;
        let mut context =
            Self::from_pem(&described.name, described.addresses, &certificate, &key, &ca)?;
        context.cluster_id = described.cluster_id;
        Ok(context)
    }
}

impl ContextFile {
    /// Parses the text of `context.toml`.
    ///
    /// # Errors
    /// [`Error::Parse`] if the text is malformed.
    pub fn parse(text: &[u8]) -> Result<Self, Error> {
        let text = std::str::from_utf8(text).map_err(|_| Error::Parse("not valid UTF-8".into()))?;
        let file: Self =
            toml::from_str(text).map_err(|e| Error::Parse(e.to_string().trim_end().to_owned()))?;
        if file.addresses.is_empty() || file.addresses.len() > ADDRESSES_MAX {
            return Err(Error::Parse(format!(
                "addresses must list between 1 and {ADDRESSES_MAX} nodes"
            )));
        }
        Ok(file)
    }

    /// Serializes the context file as TOML.
    #[must_use]
    pub fn to_toml(&self) -> String {
        toml::to_string(self).unwrap_or_default()
    }
}

fn read(path: &Path) -> Result<Vec<u8>, Error> {
    let failed = |source| Error::Read { path: path.to_owned(), source };
    let mut bytes = Vec::new();
    let file = std::fs::File::open(path).map_err(failed)?;
    file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes).map_err(failed)?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        let why = format!("file is larger than the limit of {FILE_BYTES_MAX} bytes");
        return Err(failed(std::io::Error::other(why)));
    }
    Ok(bytes)
}

/// Removes the byte order mark with which Windows programs begin a text file.
fn without_bom(text: &[u8]) -> &[u8] {
    text.strip_prefix("\u{feff}".as_bytes()).unwrap_or(text)
}

fn certificates(what: &'static str, pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, Error> {
    let found = CertificateDer::pem_slice_iter(without_bom(pem))
        .collect::<Result<Vec<_>, _>>()
        .map_err(|e| Error::Credential { what, problem: e.to_string() })?;
    if found.is_empty() {
        return Err(Error::Credential { what, problem: "no PEM certificate found".into() });
    }
    Ok(found)
}

/// Returns the files in a package, keyed by name. File count and size are limited.
///
/// # Errors
/// [`Error::Package`] if the package is malformed or too large. If any file name in it contains a path, the whole
/// package is rejected.
pub fn package_files(bytes: &[u8]) -> Result<BTreeMap<String, Zeroizing<Vec<u8>>>, Error> {
    let refused = |e: zip::result::ZipError| Error::Package(e.to_string());
    let mut archive = zip::ZipArchive::new(Cursor::new(bytes)).map_err(refused)?;
    if archive.len() > PACKAGE_FILES_MAX {
        return Err(Error::Package(format!("too many files (the limit is {PACKAGE_FILES_MAX})")));
    }
    let mut files = BTreeMap::new();
    for at in 0..archive.len() {
        let file = archive.by_index(at).map_err(refused)?;
        let name = plain_name(file.name())?.to_owned();
        if !file.is_file() {
            return Err(Error::Package(format!("{name:?} is not a regular file")));
        }
        let mut content = Zeroizing::new(Vec::new());
        file.take(FILE_BYTES_MAX + 1)
            .read_to_end(&mut content)
            .map_err(|e| Error::Package(format!("{name}: {e}")))?;
        if content.len() as u64 > FILE_BYTES_MAX {
            return Err(Error::Package(format!("{name} is larger than {FILE_BYTES_MAX} bytes")));
        }
        if files.insert(name.clone(), content).is_some() {
            return Err(Error::Package(format!("duplicate file {name}")));
        }
    }
    Ok(files)
}

/// Checks that a name is a plain file name on every operating system, so that the file cannot escape its target folder.
fn plain_name(name: &str) -> Result<&str, Error> {
    let plain = !name.is_empty()
        && name.len() <= 200
        && !name.starts_with('.')
        && !name.contains(['/', '\\', ':', '\0'])
        && !name.chars().any(char::is_control);
    plain
        .then_some(name)
        .ok_or_else(|| Error::Package(format!("file name {name:?} is not allowed")))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::panic)]
    use std::io::Write as _;

    use super::*;

    fn zip_of(entries: &[(&str, &[u8])]) -> Vec<u8> {
        let mut writer = zip::ZipWriter::new(Cursor::new(Vec::new()));
        for (name, content) in entries {
            writer.start_file(*name, zip::write::SimpleFileOptions::default()).unwrap();
            writer.write_all(content).unwrap();
        }
        writer.finish().unwrap().into_inner()
    }

    const CONTEXT: &str = "name = \"alice\"\naddresses = [\"n1:7443\"]\ncertificate = \"alice.crt\"\n\
        key = \"alice.key\"\nca = \"ca.crt\"\nthumbprint = \"00\"\ncluster_id = \"c\"\n";

    fn certificate_and_key() -> (String, String) {
        let made = rcgen::generate_simple_self_signed(vec!["localhost".to_owned()]).unwrap();
        (made.cert.pem(), made.signing_key.serialize_pem())
    }

    #[test]
    fn context_is_loaded_from_a_package() {
        let (certificate, key) = certificate_and_key();
        let package = zip_of(&[
            ("context.toml", CONTEXT.as_bytes()),
            ("alice.crt", certificate.as_bytes()),
            ("alice.key", key.as_bytes()),
            ("ca.crt", format!("\u{feff}{certificate}").as_bytes()),
            ("README.md", b"hello"),
        ]);
        let context = Context::from_package(&package).unwrap();
        assert_eq!(context.name, "alice");
        assert_eq!(context.addresses, ["n1:7443"]);
        assert_eq!(context.cluster_id, "c");
        assert_eq!(context.thumbprint().len(), 64);
        assert_eq!(context.anonymous().thumbprint(), "");
        assert!(!format!("{context:?}").contains("PRIVATE"));
    }

    #[test]
    fn unsafe_malformed_and_oversized_packages_are_refused() {
        let (certificate, key) = certificate_and_key();
        let check = |entries: &[(&str, &[u8])], words: &str| {
            let error = Context::from_package(&zip_of(entries)).unwrap_err().to_string();
            assert!(error.contains(words), "{words:?} is not in {error}");
        };
        let name = |name: &str| check(&[(name, b"x")], "is not allowed");
        for bad in ["../evil", "/etc/passwd", "a/b", "..\\evil", "C:evil", ".bashrc", "a\nb"] {
            name(bad);
        }
        check(&[("README.md", b"x")], "context.toml is missing");
        check(&[("context.toml", CONTEXT.as_bytes())], "alice.crt is missing");
        check(&[("context.toml", b"name = 1")], "invalid type");
        check(&[("context.toml", b"nam = 1")], "unknown field");
        let outside = CONTEXT.replace("\"alice.key\"", "\"../../id_rsa\"");
        let crt = certificate.as_bytes();
        check(
            &[("context.toml", outside.as_bytes()), ("alice.crt", crt)],
            "../../id_rsa is missing",
        );
        check(
            &[
                ("context.toml", CONTEXT.as_bytes()),
                ("alice.crt", b"x"),
                ("alice.key", key.as_bytes()),
                ("ca.crt", crt),
            ],
            "certificate: no PEM certificate found",
        );
        let large = vec![0_u8; 2 * 1024 * 1024];
        check(&[("large", &large)], "is larger than");
        let names: Vec<String> = (0..40).map(|n| format!("f{n}")).collect();
        let many: Vec<(&str, &[u8])> = names.iter().map(|n| (n.as_str(), &b""[..])).collect();
        check(&many, "too many files");
        let error = Context::from_package(b"no zip").unwrap_err().to_string();
        assert!(error.starts_with("invalid package: "), "{error}");
    }
}
