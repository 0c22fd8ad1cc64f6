//! The text format of a join token, which an administrator copies from a member to a new node.
//!
//! ```text
//! rookery1.<id>.<secret>.<pins>
//! ```
//!
//! `secret` is 32 random bytes. `pins` contains the SHA-256 hashes of the certificates that the members had when the
//! token was created. Both are base64url without padding. The new node connects to the client listener of any member,
//! accepts only a pinned certificate there, and sends the secret. The log contains only the SHA-256 of the secret.

use std::{collections::BTreeSet, fmt, str::FromStr};

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use rookery_base::names::Thumbprint;
use sha2::{Digest as _, Sha256};
use zeroize::Zeroizing;

use crate::limits;

/// Version prefix of every token.
const VERSION: &str = "rookery1";
/// Length of the secret in bytes.
pub const SECRET_BYTES: usize = 32;
/// Maximum length of an ID in characters.
const ID_CHARS_MAX: usize = 64;
/// Length of a pin in bytes.
const PIN_BYTES: usize = 32;
/// Maximum length of a token in characters. Terminals accept lines of up to 4,095 characters.
const TOKEN_CHARS_MAX: usize = 256 + (limits::NODES_MAX * PIN_BYTES).div_ceil(3) * 4;

/// The text is not a join token.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "the join token is malformed or from another version; copy the whole line printed by `rookery cluster join-token \
     create`"
)]
pub struct Malformed;

/// A join token. The secret is zeroized on drop and never appears in debug output.
#[derive(Clone, PartialEq, Eq)]
pub struct JoinToken {
    /// ID of the token in the cluster's state.
    pub id: String,
    secret: Zeroizing<[u8; SECRET_BYTES]>,
    /// SHA-256 of the members' certificates: at least one, at most [`limits::NODES_MAX`].
    pub pins: Vec<Thumbprint>,
}

impl JoinToken {
    /// Creates a token with a random ID and secret. A node can use the token to join through any member that has one of
    /// these certificates. Duplicates and certificates beyond [`limits::NODES_MAX`] are ignored.
    ///
    /// # Errors
    /// Fails if the operating system cannot provide random bytes.
    pub fn random(members: impl IntoIterator<Item = Thumbprint>) -> Result<Self, getrandom::Error> {
        let mut seen = BTreeSet::new();
        let pins = members.into_iter().filter(|it| seen.insert(*it)).take(limits::NODES_MAX);
        let pins = pins.collect();
        let mut id = [0_u8; 8];
        getrandom::fill(&mut id)?;
        let mut secret = Zeroizing::new([0_u8; SECRET_BYTES]);
        getrandom::fill(secret.as_mut_slice())?;
        Ok(Self { id: hex::encode(id), secret, pins })
    }

    /// Returns the secret. Use it only to send the secret to a member.
    #[must_use]
    pub fn expose_secret(&self) -> &[u8; SECRET_BYTES] {
        &self.secret
    }

    /// Returns the SHA-256 of the secret, as stored in the log.
    #[must_use]
    pub fn digest(&self) -> [u8; 32] {
        secret_digest(self.secret.as_slice())
    }

    /// Returns the text of the token. Anyone who has it can join a node to the cluster.
    #[must_use]
    pub fn expose(&self) -> Zeroizing<String> {
        let secret = Zeroizing::new(URL_SAFE_NO_PAD.encode(self.secret.as_slice()));
        let pins: Vec<u8> = self.pins.iter().flat_map(|pin| pin.as_bytes()).copied().collect();
        let pins = URL_SAFE_NO_PAD.encode(pins);
        Zeroizing::new(format!("{VERSION}.{}.{}.{pins}", self.id, secret.as_str()))
    }
}

/// Returns the SHA-256 of a secret, as stored in the log.
#[must_use]
pub fn secret_digest(secret: &[u8]) -> [u8; 32] {
    Sha256::digest(secret).into()
}

impl FromStr for JoinToken {
    type Err = Malformed;

    fn from_str(text: &str) -> Result<Self, Malformed> {
        let text = text.trim();
        if text.len() > TOKEN_CHARS_MAX {
            return Err(Malformed);
        }
        let mut parts = text.split('.');
        let mut part = || parts.next().ok_or(Malformed);
        let (version, id, secret, pins) = (part()?, part()?, part()?, part()?);
        let id_is_plain = (1..=ID_CHARS_MAX).contains(&id.len())
            && id.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-');
        if version != VERSION || !id_is_plain || parts.next().is_some() {
            return Err(Malformed);
        }
        let decoded = Zeroizing::new(URL_SAFE_NO_PAD.decode(secret).map_err(|_| Malformed)?);
        let mut secret = Zeroizing::new([0_u8; SECRET_BYTES]);
        if decoded.len() != SECRET_BYTES {
            return Err(Malformed);
        }
        secret.copy_from_slice(&decoded);
        let pins = URL_SAFE_NO_PAD.decode(pins).map_err(|_| Malformed)?;
        let pins: Vec<Thumbprint> = pins
            .chunks(PIN_BYTES)
            .map(Thumbprint::from_bytes)
            .collect::<Result<_, _>>()
            .map_err(|_| Malformed)?;
        if !(1..=limits::NODES_MAX).contains(&pins.len()) {
            return Err(Malformed);
        }
        Ok(Self { id: id.to_owned(), secret, pins })
    }
}

impl fmt::Debug for JoinToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "JoinToken({})", self.id)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn token(members: usize) -> JoinToken {
        let members = (0..members).map(|number| Thumbprint::of(&number.to_be_bytes()));
        JoinToken::random(members).unwrap()
    }

    #[test]
    fn token_round_trips_through_text() {
        for members in [1, 2, 3, limits::NODES_MAX] {
            let token = token(members);
            assert_eq!(token.pins.len(), members);
            let text = token.expose();
            assert!(text.len() <= TOKEN_CHARS_MAX && TOKEN_CHARS_MAX < 4_095);
            assert_eq!(text.parse::<JoinToken>().unwrap(), token);
            assert_eq!(format!("  {}\n", text.as_str()).parse::<JoinToken>().unwrap(), token);
            assert!(!format!("{token:?}").contains(text.split('.').nth(2).unwrap()));
        }
    }

    #[test]
    fn shared_certificate_is_pinned_once() {
        let [a, b] = ["a", "b"].map(|name| Thumbprint::of(name.as_bytes()));
        assert_eq!(JoinToken::random([a, b, a, a]).unwrap().pins, [a, b]);
    }

    #[test]
    fn malformed_tokens_are_refused() {
        let text = token(1).expose();
        let parts: Vec<&str> = text.split('.').collect();
        let short_secret = format!("{VERSION}.{}.AAAA.{}", parts[1], parts[3]);
        let other_version = text.replace(VERSION, "rookery2");
        let extra = format!("{}.x", text.as_str());
        let no_id = format!("{VERSION}..{}.{}", parts[2], parts[3]);
        let no_pin = format!("{VERSION}.{}.{}.", parts[1], parts[2]);
        let part_of_a_pin = format!("{VERSION}.{}.{}.{}AAAA", parts[1], parts[2], parts[3]);
        let too_many = token(limits::NODES_MAX).expose();
        let too_many = format!("{}{}", too_many.as_str(), "A".repeat(128)); // 96 bytes, which is three more pins.
        let long = "a".repeat(10_000);
        for bad in [
            "",
            ".",
            "...",
            &short_secret,
            &other_version,
            &extra,
            &no_id,
            &no_pin,
            &part_of_a_pin,
            &too_many,
            &long,
            parts[2],
        ] {
            assert_eq!(bad.parse::<JoinToken>(), Err(Malformed), "{bad}");
        }
    }
}
