//! Certificate references on the command line: a thumbprint, a unique thumbprint prefix or a unique name.

use std::{collections::BTreeSet, fmt, str::FromStr};

use rookery_base::{
    limits,
    names::{Thumbprint, ThumbprintPrefix},
};
use rookery_client::{
    Client,
    proto::security::v1::{self as proto, ListCertificatesRequest},
};

use super::{CommandError, Result, cert};

/// Maximum number of candidates listed in an error message.
const CANDIDATES_MAX: usize = 10;

/// A certificate reference as the user typed it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct CertificateRef(String);

impl FromStr for CertificateRef {
    type Err = String;

    fn from_str(text: &str) -> std::result::Result<Self, String> {
        let text = text.trim();
        if text.is_empty() {
            return Err("expected a thumbprint or a name".to_owned());
        }
        // Thumbprints also fit within the name length limit, even with a colon after each byte.
        if text.chars().count() > limits::CERTIFICATE_NAME_CHARS_MAX {
            return Err(format!(
                "a name or thumbprint must not be longer than {} characters",
                limits::CERTIFICATE_NAME_CHARS_MAX
            ));
        }
        Ok(Self(text.to_owned()))
    }
}

impl fmt::Display for CertificateRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// A certificate that matches a reference.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Candidate {
    thumbprint: String,
    name: String,
    state: String,
}

impl CertificateRef {
    /// Resolves a unique thumbprint prefix or exact name to a full thumbprint. A full thumbprint is returned without a
    /// lookup.
    pub(super) async fn resolve(&self, client: &Client) -> Result<Thumbprint> {
        if let Ok(thumbprint) = self.0.parse::<Thumbprint>() {
            return Ok(thumbprint);
        }
        let mut found = Vec::new();
        if let Some(prefix) = self.prefix() {
            let thumbprint_prefix = prefix.as_str().to_owned();
            let request = ListCertificatesRequest { thumbprint_prefix, ..Default::default() };
            let listed = cert::all(client, request).await?;
            found.extend(listed.iter().flat_map(|entry| beginning_with(entry, &prefix)));
        }
        let name_contains = self.0.clone();
        let request = ListCertificatesRequest { name_contains, ..Default::default() };
        let listed = cert::all(client, request).await?;
        found.extend(listed.iter().filter(|entry| entry.name == self.0).map(primary));
        self.only(found)
    }

    fn prefix(&self) -> Option<ThumbprintPrefix> {
        let prefix: ThumbprintPrefix = self.0.parse().ok()?;
        (prefix.as_str().len() >= limits::THUMBPRINT_PREFIX_DIGITS_MIN).then_some(prefix)
    }

    fn only(&self, mut found: Vec<Candidate>) -> Result<Thumbprint> {
        found.sort_by(|a, b| a.thumbprint.cmp(&b.thumbprint));
        found.dedup();
        match found.as_slice() {
            [] => Err(CommandError::not_found(format!(
                "certificate {:?} not found; see `rookery cert list`. A thumbprint prefix must \
                 have at least {} digits",
                self.0,
                limits::THUMBPRINT_PREFIX_DIGITS_MIN
            ))),
            [one] => {
                let thumbprint = one.thumbprint.parse::<Thumbprint>();
                thumbprint.map_err(|e| CommandError::unexpected(e.to_string()))
            }
            several => {
                let shown = several.iter().take(CANDIDATES_MAX);
                let lines: String = shown
                    .map(|it| format!("\n  {}  {} ({})", it.thumbprint, it.name, it.state))
                    .collect();
                let count = several.len();
                let message =
                    format!("{:?} matches {count} certificates; use a thumbprint:{lines}", self.0);
                Err(CommandError::usage(message))
            }
        }
    }
}

/// Returns the one thumbprint among `known` that starts with the prefix. `listing` is the command that lists them.
pub(super) fn complete(
    prefix: &ThumbprintPrefix,
    known: Vec<String>,
    listing: &str,
) -> Result<String> {
    let prefix = prefix.as_str();
    if prefix.parse::<Thumbprint>().is_ok() {
        return Ok(prefix.to_owned());
    }
    let digits_min = limits::THUMBPRINT_PREFIX_DIGITS_MIN;
    if prefix.len() < digits_min {
        return Err(CommandError::usage(format!(
            "a thumbprint prefix must have at least {digits_min} digits"
        )));
    }
    let mut found: BTreeSet<String> =
        known.into_iter().filter(|it| it.starts_with(prefix)).collect();
    match found.pop_first() {
        Some(thumbprint) if found.is_empty() => Ok(thumbprint),
        Some(_) => Err(CommandError::usage(format!(
            "several thumbprints start with {prefix}; see `{listing} -o wide`"
        ))),
        None => Err(CommandError::not_found(format!(
            "no thumbprint starts with {prefix}; see `{listing}`"
        ))),
    }
}

fn primary(entry: &proto::Certificate) -> Candidate {
    Candidate {
        thumbprint: entry.thumbprint.clone(),
        name: entry.name.clone(),
        state: entry.state.clone(),
    }
}

/// Returns the entry's certificates (primary or secondary) whose thumbprints start with this prefix.
fn beginning_with(entry: &proto::Certificate, prefix: &ThumbprintPrefix) -> Vec<Candidate> {
    let secondaries = entry.secondaries.iter().map(|it| Candidate {
        thumbprint: it.thumbprint.clone(),
        name: format!("{}, secondary", entry.name),
        state: it.state.clone(),
    });
    let all = std::iter::once(primary(entry)).chain(secondaries);
    all.filter(|it| it.thumbprint.starts_with(prefix.as_str())).collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::error::Exit;

    fn entry(name: &str, thumbprint: &str, secondaries: &[&str]) -> proto::Certificate {
        let secondary = |it: &&str| proto::SecondaryCertificate {
            thumbprint: it.repeat(32),
            ..Default::default()
        };
        proto::Certificate {
            name: name.to_owned(),
            thumbprint: thumbprint.repeat(32),
            secondaries: secondaries.iter().map(secondary).collect(),
            ..Default::default()
        }
    }

    #[test]
    fn only_one_certificate_may_match() {
        let alice: CertificateRef = "alice".parse().unwrap();
        let (one, two) = (primary(&entry("alice", "ab", &[])), primary(&entry("alice", "cd", &[])));
        // A certificate that matches by both prefix and name is not ambiguous.
        let found = alice.only(vec![one.clone(), one.clone()]).unwrap();
        assert_eq!(found.to_string(), "ab".repeat(32));
        assert_eq!(alice.only(Vec::new()).unwrap_err().exit, Exit::NotFound);
        let ambiguous = alice.only(vec![two, one]).unwrap_err();
        assert_eq!(ambiguous.exit, Exit::Usage);
        for candidate in ["ab", "cd"] {
            assert!(ambiguous.to_string().contains(&candidate.repeat(32)), "{ambiguous}");
        }
    }

    #[test]
    fn a_prefix_is_completed_only_if_it_is_unique() {
        let (first, second) = ("ab".repeat(32), format!("{}cd", "ab".repeat(31)));
        let check = |prefix: &str, known: &[&str]| {
            let known = known.iter().map(|it| (*it).to_owned()).collect();
            complete(&prefix.parse().unwrap(), known, "list").map_err(|error| error.exit)
        };
        assert_eq!(check("ABABABAB", &[&first, &first]), Ok(first.clone()));
        assert_eq!(check(&second, &[]), Ok(second.clone()));
        assert_eq!(check("abababab", &[&first, &second]), Err(Exit::Usage));
        assert_eq!(check("abab", &[&first]), Err(Exit::Usage));
        assert_eq!(check("cdcdcdcd", &[&first]), Err(Exit::NotFound));
    }

    #[test]
    fn prefixes_have_eight_digits_and_find_secondaries() {
        let check = |text: &str, prefix: Option<&str>| {
            let parsed: CertificateRef = text.parse().unwrap();
            assert_eq!(parsed.prefix().as_ref().map(ThumbprintPrefix::as_str), prefix, "{text}");
        };
        check("abababab", Some("abababab"));
        check("AB:AB:AB:AB", Some("abababab"));
        check("abababa", None);
        check("alice", None);
        let prefix: ThumbprintPrefix = "cdcdcdcd".parse().unwrap();
        let found = beginning_with(&entry("crew", "ab", &["cd", "ef"]), &prefix);
        assert_eq!(found.len(), 1);
        assert_eq!(found[0].thumbprint, "cd".repeat(32));
        for bad in ["", "  ", &"x".repeat(1000)] {
            assert!(bad.parse::<CertificateRef>().is_err(), "{bad:?}");
        }
    }
}
