//! Reads certificates from a PKCS#12 file (RFC 7292). All bounds are checked before a key is derived.
//!
//! ```text
//! PFX ─ authSafe ─ parts (SafeContents), each plain or encrypted ─ bags: certificate, key, shrouded key, more bags …
//!     └ macData: authenticates the file and verifies the password
//! ```
//!
//! 1. Read the unencrypted structure: parts, ciphers, rounds. A file that exceeds a bound is refused here.
//! 2. Check the MAC. A file without one is refused, because its integrity cannot be checked.
//! 3. Decrypt the encrypted parts into memory that is zeroized.
//! 4. Extract the certificates from the bags. Private keys are detected, but neither decrypted nor copied. The
//!    exception is the import of a server certificate: its private key is decrypted, and those rounds count towards the
//!    total.
//!
//! A library that reads the whole file would derive a key for every key bag. An encrypted part can hide thousands of
//! them, with a million rounds each. Only DER is supported: BER would need another parser.

use rookery_crypto::pkcs12::{Hash, Mac, OldCipher, Password, Scheme};
use zeroize::Zeroizing;

use crate::{
    certificates::{InputError, der},
    limits,
};

const SEQUENCE: u8 = 0x30;
const INTEGER: u8 = 0x02;
const OCTETS: u8 = 0x04;
const OID: u8 = 0x06;
/// `[0] EXPLICIT`; in BER also a constructed `[0] IMPLICIT OCTET STRING`.
const CONTEXT_0: u8 = 0xa0;
/// `[0] IMPLICIT OCTET STRING`.
const CONTEXT_0_OCTETS: u8 = 0x80;

// Object identifiers, as encoded in DER.
const DATA: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 0x01, 0x07, 0x01];
const ENCRYPTED_DATA: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 0x01, 0x07, 0x06];
const BAG: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 0x01, 0x0c, 0x0a, 0x01];
const X509: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 0x01, 0x09, 0x16, 0x01];
const PBES2: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 0x01, 0x05, 0x0d];
const PBE_3DES: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 0x01, 0x0c, 0x01, 0x03];
const PBE_RC2_40: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 0x01, 0x0c, 0x01, 0x06];
const SHA1: &[u8] = &[0x2b, 0x0e, 0x03, 0x02, 0x1a];
/// Common prefix of the SHA-2 identifiers; the last byte selects the hash.
const SHA2: &[u8] = &[0x60, 0x86, 0x48, 0x01, 0x65, 0x03, 0x04, 0x02];

/// Contents of a PKCS#12 file.
#[derive(Debug, Default)]
pub(super) struct Contents {
    /// The unparsed DER certificates, in file order.
    pub certificates: Vec<Vec<u8>>,
    /// Whether the file contains a private key.
    pub private_key: bool,
    /// The private key as it is stored in the file. `None` unless `key_wanted` is true.
    key: Option<Key>,
    key_wanted: bool,
    bags: usize,
}

/// A private key as stored in its bag: plain or encrypted PKCS#8.
enum Key {
    Plain(Zeroizing<Vec<u8>>),
    Shrouded(Scheme, Vec<u8>),
}

impl std::fmt::Debug for Key {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Key")
    }
}

/// One `SafeContents` section of the file, either plain or encrypted.
enum Part<'a> {
    Plain(&'a [u8]),
    Encrypted(Scheme, &'a [u8]),
}

/// Reads the certificates of a PKCS#12 file.
///
/// # Errors
/// Fails if the password is wrong, or if the file is damaged, is BER-encoded, uses an unsupported feature, has no MAC,
/// or exceeds a limit.
pub(super) fn read(bytes: &[u8], password: Option<&str>) -> Result<Contents, InputError> {
    open(bytes, password, Contents::default()).map(|opened| opened.contents)
}

/// Reads the certificates and the single private key (PKCS#8, zeroized when dropped) of a PKCS#12 file.
///
/// # Errors
/// Same as for [`read`]; also if there is no private key, more than one, or one that cannot be decrypted.
pub(super) fn read_with_key(
    bytes: &[u8],
    password: Option<&str>,
) -> Result<(Contents, Zeroizing<Vec<u8>>), InputError> {
    let wanted = Contents { key_wanted: true, ..Contents::default() };
    let DecodedFile { mut contents, password, rounds_total } = open(bytes, password, wanted)?;
    let key = match contents.key.take() {
        None => return Err(InputError::NoPrivateKey),
        Some(Key::Plain(key)) => key,
        Some(Key::Shrouded(scheme, ciphertext)) => {
            let rounds_total = rounds_total.saturating_add(scheme.cost());
            within_bounds(u64::from(scheme.rounds()), rounds_total)?;
            scheme
                .decrypt(&password, &ciphertext)
                .ok_or(InputError::Pkcs12("the private key cannot be decrypted"))?
        }
    };
    Ok((contents, key))
}

/// A file whose parts have all been read.
struct DecodedFile {
    contents: Contents,
    password: Password,
    /// Total key derivation rounds so far.
    rounds_total: u64,
}

fn open(
    bytes: &[u8],
    password: Option<&str>,
    mut contents: Contents,
) -> Result<DecodedFile, InputError> {
    let password = password.filter(|text| !text.is_empty());
    // Step 1: read the unencrypted structure.
    let outside = Outside::read(bytes)?;
    let rounds_total = outside.affordable(password.is_some())?;
    // Step 2: verify the MAC.
    let password = outside.proven(password)?;
    // Steps 3 and 4: decrypt each part and extract its certificates.
    for part in &outside.parts {
        match part {
            Part::Plain(bags) => contents.take(bags)?,
            Part::Encrypted(scheme, ciphertext) => {
                let plain: Zeroizing<Vec<u8>> = scheme
                    .decrypt(&password, ciphertext)
                    .ok_or(InputError::Pkcs12("part of the file cannot be decrypted"))?;
                contents.take(&plain)?;
            }
        }
    }
    Ok(DecodedFile { contents, password, rounds_total })
}

/// Checks the highest per-key round count and the total round count against their limits.
fn within_bounds(most: u64, total: u64) -> Result<(), InputError> {
    for (rounds, rounds_max) in
        [(most, limits::PKCS12_ROUNDS_MAX), (total, limits::PKCS12_ROUNDS_TOTAL_MAX)]
    {
        if rounds > rounds_max {
            return Err(InputError::Pkcs12Rounds { rounds, rounds_max });
        }
    }
    Ok(())
}

/// The part of a file that can be read without a password.
struct Outside<'a> {
    /// The bytes that the MAC authenticates.
    authenticated: &'a [u8],
    parts: Vec<Part<'a>>,
    mac: Mac,
}

impl<'a> Outside<'a> {
    fn read(bytes: &'a [u8]) -> Result<Self, InputError> {
        let (mut pfx, rest) = Fields::open(bytes, SEQUENCE)?;
        if !rest.is_empty() {
            return Err(InputError::Pkcs12("trailing data at the end of the file"));
        }
        if pfx.number()? != 3 {
            return Err(InputError::Pkcs12Unsupported("only version 3 is supported"));
        }
        let mut safe = pfx.group(SEQUENCE)?;
        let kind = safe.take(OID)?;
        if kind != DATA {
            let why = "the file is protected by a signature instead of a password";
            return Err(InputError::Pkcs12Unsupported(why));
        }
        let authenticated = safe.group(CONTEXT_0)?.take(OCTETS)?;
        if pfx.is_empty() {
            return Err(InputError::Pkcs12WithoutMac);
        }
        let mac = mac(pfx.group(SEQUENCE)?)?;
        Ok(Self { authenticated, parts: parts(authenticated)?, mac })
    }

    /// Checks all round counts against the limits. Returns their sum.
    fn affordable(&self, password_given: bool) -> Result<u64, InputError> {
        // "No password" has two encodings, and both may have to be tried.
        let mac = u64::from(self.mac.rounds) * if password_given { 1 } else { 2 };
        let mut most = u64::from(self.mac.rounds);
        let mut total = mac;
        for part in &self.parts {
            if let Part::Encrypted(scheme, _) = part {
                most = most.max(u64::from(scheme.rounds()));
                total = total.saturating_add(scheme.cost());
            }
        }
        within_bounds(most, total)?;
        Ok(total)
    }

    /// Verifies the MAC and returns the password that matched.
    fn proven(&self, given: Option<&str>) -> Result<Password, InputError> {
        let candidates = match given {
            Some(text) => vec![Password::new(text)],
            None => vec![Password::new(""), Password::absent()],
        };
        let holds = |password: &Password| self.mac.holds(password, self.authenticated);
        candidates.into_iter().find(holds).ok_or(match given {
            Some(_) => InputError::WrongPassword,
            None => InputError::PasswordRequired,
        })
    }
}

fn mac(mut fields: Fields<'_>) -> Result<Mac, InputError> {
    let mut digest = fields.group(SEQUENCE)?;
    let hash = match digest.group(SEQUENCE)?.take(OID)? {
        SHA1 => Hash::Sha1,
        oid => match oid.strip_prefix(SHA2) {
            Some([1]) => Hash::Sha256,
            Some([2]) => Hash::Sha384,
            Some([3]) => Hash::Sha512,
            Some([4]) => Hash::Sha224,
            _ => return Err(InputError::Pkcs12Unsupported("the MAC algorithm is not supported")),
        },
    };
    let expected = digest.take(OCTETS)?.to_vec();
    let salt = fields.take(OCTETS)?.to_vec();
    let rounds = if fields.is_empty() { 1 } else { fields.rounds()? };
    Ok(Mac { hash, salt, rounds, expected })
}

fn parts(authenticated: &[u8]) -> Result<Vec<Part<'_>>, InputError> {
    let (mut safes, rest) = Fields::open(authenticated, SEQUENCE)?;
    if !rest.is_empty() {
        return Err(InputError::Pkcs12("trailing data after the last section"));
    }
    let mut parts = Vec::new();
    while !safes.is_empty() {
        if parts.len() == limits::PKCS12_PARTS_MAX {
            return Err(InputError::Pkcs12TooMany("parts", limits::PKCS12_PARTS_MAX));
        }
        parts.push(part(safes.group(SEQUENCE)?)?);
    }
    Ok(parts)
}

fn part(mut fields: Fields<'_>) -> Result<Part<'_>, InputError> {
    let kind = fields.take(OID)?;
    let mut content = fields.group(CONTEXT_0)?;
    if kind == DATA {
        return Ok(Part::Plain(content.take(OCTETS)?));
    }
    if kind != ENCRYPTED_DATA {
        let why = "part of it is encrypted with a public key instead of a password";
        return Err(InputError::Pkcs12Unsupported(why));
    }
    let mut encrypted = content.group(SEQUENCE)?;
    if encrypted.number()? != 0 {
        return Err(InputError::Pkcs12Unsupported("an encrypted part has an unsupported version"));
    }
    let mut inner = encrypted.group(SEQUENCE)?;
    if inner.take(OID)? != DATA {
        return Err(InputError::Pkcs12("an encrypted part has an unexpected content type"));
    }
    let scheme = scheme(inner.whole(SEQUENCE)?)?;
    let ciphertext = match inner.next()? {
        (CONTEXT_0_OCTETS, ciphertext) => ciphertext,
        (CONTEXT_0, _) => return Err(InputError::Pkcs12Ber),
        _ => return Err(InputError::Pkcs12("an encrypted part is empty")),
    };
    Ok(Part::Encrypted(scheme, ciphertext))
}

fn scheme(algorithm: &[u8]) -> Result<Scheme, InputError> {
    let unsupported = InputError::Pkcs12Unsupported("the encryption algorithm is not supported");
    let (mut fields, _) = Fields::open(algorithm, SEQUENCE)?;
    let cipher = match fields.take(OID)? {
        PBES2 => return Scheme::modern(algorithm).ok_or(unsupported),
        PBE_3DES => OldCipher::TripleDes,
        PBE_RC2_40 => OldCipher::Rc2,
        _ => return Err(unsupported),
    };
    let mut parameters = fields.group(SEQUENCE)?;
    let salt = parameters.take(OCTETS)?.to_vec();
    Ok(Scheme::Old { cipher, salt, rounds: parameters.rounds()? })
}

impl Contents {
    /// Extracts the certificates, and the private key if requested, from one part.
    fn take(&mut self, part: &[u8]) -> Result<(), InputError> {
        let (bags, rest) = Fields::open(part, SEQUENCE)?;
        if !rest.is_empty() {
            return Err(InputError::Pkcs12("trailing data after the certificates and keys"));
        }
        self.bags(bags, 0)
    }

    fn bags(&mut self, mut bags: Fields<'_>, depth: usize) -> Result<(), InputError> {
        if depth > limits::PKCS12_DEPTH_MAX {
            return Err(InputError::Pkcs12TooMany("nesting levels", limits::PKCS12_DEPTH_MAX));
        }
        while !bags.is_empty() {
            if self.bags == limits::PKCS12_BAGS_MAX {
                return Err(InputError::Pkcs12TooMany("bags", limits::PKCS12_BAGS_MAX));
            }
            self.bags += 1;
            let mut bag = bags.group(SEQUENCE)?;
            let kind = bag.take(OID)?;
            let mut value = bag.group(CONTEXT_0)?;
            match kind.strip_prefix(BAG) {
                // A plain key, or an encrypted ("shrouded") one.
                Some([1 | 2]) if !self.key_wanted => self.private_key = true,
                Some([1]) => {
                    let key = Zeroizing::new(value.whole(SEQUENCE)?.to_vec());
                    self.key(Key::Plain(key))?;
                }
                Some([2]) => {
                    let mut shrouded = value.group(SEQUENCE)?;
                    let scheme = scheme(shrouded.whole(SEQUENCE)?)?;
                    self.key(Key::Shrouded(scheme, shrouded.take(OCTETS)?.to_vec()))?;
                }
                Some([3]) => self.certificate(value.group(SEQUENCE)?)?,
                Some([6]) => self.bags(value.group(SEQUENCE)?, depth + 1)?,
                // Revocation lists, secrets and unknown bags are ignored.
                _ => {}
            }
        }
        Ok(())
    }

    fn key(&mut self, key: Key) -> Result<(), InputError> {
        self.private_key = true;
        match self.key.replace(key) {
            None => Ok(()),
            Some(_) => Err(InputError::Pkcs12TooMany("private keys", 1)),
        }
    }

    fn certificate(&mut self, mut bag: Fields<'_>) -> Result<(), InputError> {
        if bag.take(OID)? != X509 {
            return Err(InputError::Pkcs12Unsupported("a certificate is not in X.509 format"));
        }
        let der = bag.group(CONTEXT_0)?.take(OCTETS)?;
        if self.certificates.len() == limits::UPLOAD_CERTIFICATES_MAX {
            return Err(InputError::TooManyCertificates(limits::UPLOAD_CERTIFICATES_MAX));
        }
        self.certificates.push(der.to_vec());
        Ok(())
    }
}

/// A reader for the fields of a constructed DER value.
struct Fields<'a>(&'a [u8]);

impl<'a> Fields<'a> {
    /// Opens the first value of `bytes`. Returns its fields and the bytes that follow.
    fn open(bytes: &'a [u8], tag: u8) -> Result<(Self, &'a [u8]), InputError> {
        let mut fields = Self(bytes);
        let opened = fields.group(tag)?;
        Ok((opened, fields.0))
    }

    fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the tag and the content of the next field.
    fn next(&mut self) -> Result<(u8, &'a [u8]), InputError> {
        let (tag, content, rest) = der::split_value(self.0).map_err(|refused| {
            let ber = matches!(refused, InputError::NotCanonical(_));
            if ber { InputError::Pkcs12Ber } else { InputError::Pkcs12("the data is truncated") }
        })?;
        self.0 = rest;
        Ok((tag, content))
    }

    /// Returns the content of the next field, which must have this tag.
    fn take(&mut self, tag: u8) -> Result<&'a [u8], InputError> {
        match self.next()? {
            (found, content) if found == tag => Ok(content),
            // A constructed string, which DER forbids.
            (found, _) if found == tag | 0x20 => Err(InputError::Pkcs12Ber),
            _ => Err(InputError::Pkcs12("a field has an unexpected type")),
        }
    }

    /// Returns the fields inside the next field, which must have this tag.
    fn group(&mut self, tag: u8) -> Result<Self, InputError> {
        self.take(tag).map(Self)
    }

    /// Returns the next field with its tag and length.
    fn whole(&mut self, tag: u8) -> Result<&'a [u8], InputError> {
        let before = self.0;
        self.take(tag)?;
        let bytes = before.len() - self.0.len();
        before.get(..bytes).ok_or(InputError::Pkcs12("the data is truncated"))
    }

    /// Reads the next field as an unsigned number; returns `u64::MAX` if it does not fit.
    fn number(&mut self) -> Result<u64, InputError> {
        let digits = self.take(INTEGER)?;
        let digits = digits.strip_prefix(&[0]).unwrap_or(digits);
        if digits.len() > 8 {
            return Ok(u64::MAX);
        }
        Ok(digits.iter().fold(0, |number, digit| number << 8 | u64::from(*digit)))
    }

    /// Reads the next field as a number of rounds, which must be at least 1.
    fn rounds(&mut self) -> Result<u32, InputError> {
        let rounds = self.number()?;
        let rounds_max = limits::PKCS12_ROUNDS_MAX;
        match u32::try_from(rounds) {
            Ok(0) => Err(InputError::Pkcs12("an iteration count is 0")),
            Ok(rounds) => Ok(rounds),
            Err(_) => Err(InputError::Pkcs12Rounds { rounds, rounds_max }),
        }
    }
}
