//! The one-time download for the holder of a new certificate: a zip file with the certificate, instructions, and the
//! private key if it was generated here.

use std::io::{Cursor, Write as _};

use rookery_base::names::Thumbprint;
use serde::Serialize;
use zeroize::Zeroizing;
use zip::{CompressionMethod, ZipWriter, write::SimpleFileOptions};

use crate::{
    certificates::{Error, Protection, Secret, certificate_pem, pfx, readme::readme},
    limits,
};

/// Maximum length of a file name stem.
const STEM_CHARS_MAX: usize = 64;

/// Contents of a package.
#[derive(Debug)]
pub struct PackageContents<'a> {
    /// Display name of the certificate. [`file_stem`] derives the file names from it.
    pub name: &'a str,
    /// The certificate.
    pub der: &'a [u8],
    /// Its private key, if it was generated here.
    pub key: HolderKey<'a>,
    /// PEM bundle that clients use to verify servers.
    pub ca_pem: &'a str,
    /// host:port of the client listeners.
    pub addresses: &'a [String],
    /// Thumbprints of the nodes' certificates.
    pub node_thumbprints: &'a [Thumbprint],
    /// The cluster's ID.
    pub cluster_id: &'a str,
}

/// Who holds the private key of a package's certificate.
#[derive(Debug, Clone, Copy)]
pub enum HolderKey<'a> {
    /// The key was generated here and goes into the package.
    Made {
        /// PKCS#8 in PEM.
        pem: &'a Secret,
        /// The PFX password.
        password: &'a Secret,
        /// How the PFX is protected.
        protection: Protection,
    },
    /// The key stayed with the holder, who sent a certificate request.
    WithHolder,
}

/// Contents of `context.toml`, which the client and the command line read.
#[derive(Debug, Serialize)]
struct Context<'a> {
    name: &'a str,
    addresses: &'a [String],
    certificate: String,
    key: String,
    ca: &'static str,
    thumbprint: String,
    cluster_id: &'a str,
}

/// Creates a zip file with `<stem>.pfx`, `<stem>.crt`, `<stem>.key`, `ca.crt`, `context.toml`, `README.md` and
/// `proto.zip`, each with mode 0600. If the holder generated the key, `.pfx` and `.key` are left out.
///
/// # Errors
/// Fails if an address is not `host:port`, the key is not PKCS#8, or a file cannot be encoded.
pub fn package(contents: &PackageContents<'_>) -> Result<Vec<u8>, Error> {
    for address in contents.addresses {
        check_address(address)?;
    }
    let stem = file_stem(contents.name);
    let certificate = certificate_pem(contents.der);
    let context = context(contents, &stem)?;
    let readme = readme(contents, &stem);
    let mut entries = Vec::new();
    if let HolderKey::Made { pem, password, protection } = contents.key {
        let pfx = pfx::with_key(&stem, contents.der, pem, password, protection)?;
        entries.push((format!("{stem}.pfx"), Zeroizing::new(pfx)));
        entries.push((format!("{stem}.key"), Zeroizing::new(pem.expose().as_bytes().to_vec())));
    }
    for (name, text) in [
        (format!("{stem}.crt"), certificate),
        ("ca.crt".to_owned(), contents.ca_pem.to_owned()),
        ("context.toml".to_owned(), context),
        ("README.md".to_owned(), readme),
    ] {
        entries.push((name, Zeroizing::new(text.into_bytes())));
    }
    // A nested archive, because a package must not contain folders.
    let protos = rookery_proto::DOCUMENT_PROTOS.iter();
    let protos = protos.map(|(path, text)| ((*path).to_owned(), text.as_bytes().to_vec().into()));
    entries.push(("proto.zip".to_owned(), archive(&protos.collect::<Vec<_>>())?.into()));
    archive(&entries)
}

/// Converts a name to a file name stem that is safe on any system. It consists of `[A-Za-z0-9._-]`, is truncated to 64
/// characters, and is never a path, a device name, or the name of another file in the package.
#[must_use]
pub fn file_stem(name: &str) -> String {
    let mut stem = String::new();
    for c in name.chars() {
        let plain = c.is_ascii_alphanumeric() || matches!(c, '_' | '-' | '.');
        let next = if plain { c } else { '-' };
        // Collapse runs such as `..` and `--` into one character.
        let repeats = matches!(next, '-' | '.') && stem.ends_with(['-', '.']);
        if !repeats {
            stem.push(next);
        }
        if stem.len() == STEM_CHARS_MAX {
            break;
        }
    }
    let stem = stem.trim_matches(['-', '.']);
    let lower = stem.to_ascii_lowercase();
    let first = lower.split('.').next().unwrap_or_default();
    let device = matches!(first, "con" | "prn" | "aux" | "nul")
        || (first.len() == 4
            && (first.starts_with("com") || first.starts_with("lpt"))
            && first.ends_with(|c: char| c.is_ascii_digit()));
    match lower.as_str() {
        "" => "certificate".to_owned(),
        "ca" => "ca-client".to_owned(),
        _ if device => format!("client-{stem}"),
        _ => stem.to_owned(),
    }
}

/// Generates a 24-character password (120 random bits), in groups of four, without characters that look alike.
///
/// # Errors
/// [`Error::Random`] if the operating system's random number generator fails.
pub fn password() -> Result<Secret, Error> {
    const ALPHABET: &[u8; 32] = b"abcdefghijkmnpqrstuvwxyz23456789";
    let mut bytes = zeroize::Zeroizing::new([0_u8; 24]);
    getrandom::fill(&mut *bytes).map_err(Error::Random)?;
    let mut text = String::with_capacity(29);
    for (place, byte) in bytes.iter().enumerate() {
        if place > 0 && place % 4 == 0 {
            text.push('-');
        }
        text.push(char::from(ALPHABET[usize::from(byte & 31)]));
    }
    Ok(Secret::new(text))
}

/// Checks that an address is host:port. It appears in shell commands that users copy, so the character set is
/// restricted.
fn check_address(address: &str) -> Result<(), Error> {
    let host =
        |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_' | ':' | '[' | ']');
    let parts = address.rsplit_once(':');
    let plain = parts.is_some_and(|(name, port)| {
        !name.is_empty()
            && name.chars().all(host)
            && !name.starts_with('-')
            && port.parse::<u16>().is_ok()
    });
    if plain && address.len() <= 300 { Ok(()) } else { Err(Error::Address(address.to_owned())) }
}

fn context(contents: &PackageContents<'_>, stem: &str) -> Result<String, Error> {
    let context = Context {
        name: stem,
        addresses: contents.addresses.get(..limits::NODES_MAX).unwrap_or(contents.addresses),
        certificate: format!("{stem}.crt"),
        key: format!("{stem}.key"),
        ca: "ca.crt",
        thumbprint: Thumbprint::of(contents.der).to_string(),
        cluster_id: contents.cluster_id,
    };
    toml::to_string(&context).map_err(Error::Context)
}

fn archive(entries: &[(String, Zeroizing<Vec<u8>>)]) -> Result<Vec<u8>, Error> {
    let options = SimpleFileOptions::default()
        .unix_permissions(0o600)
        .compression_method(CompressionMethod::Deflated)
        .last_modified_time(zip::DateTime::default());
    let mut archive = ZipWriter::new(Cursor::new(Vec::new()));
    for (name, bytes) in entries {
        archive.start_file(name.as_str(), options).map_err(Error::Archive)?;
        archive.write_all(bytes)?;
    }
    Ok(archive.finish().map_err(Error::Archive)?.into_inner())
}
