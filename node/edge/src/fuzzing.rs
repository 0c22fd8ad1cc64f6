//! Fuzzes join tokens, one-time codes, recovery codes and session tokens.

#![allow(clippy::unwrap_used, clippy::panic, missing_docs)] // A violated property must abort the run.

use rookery_base::{
    fuzzing::{Input, names::check_refusal, push_piece},
    names::Timestamp,
};

use crate::{join_token_text::JoinToken, second_factor};

/// Checks that an accepted join token formats back to exactly the input text, ignoring surrounding whitespace.
pub fn join_token(bytes: &[u8]) -> bool {
    let Ok(text) = std::str::from_utf8(bytes) else { return false };
    match text.parse::<JoinToken>() {
        Ok(token) => {
            assert_eq!(*token.expose(), text.trim(), "two encodings of the same token");
            assert!(token.expose().parse::<JoinToken>().unwrap() == token);
            let digest = crate::join_token_text::secret_digest(token.expose_secret());
            assert_eq!(token.digest(), digest);
            assert!(token.id.len() <= rookery_cluster::limits::JOIN_TOKEN_ID_BYTES_MAX);
        }
        Err(error) => check_refusal(&error),
    }
    text.parse::<JoinToken>().is_ok()
}

pub fn token_seeds() -> Vec<Vec<u8>> {
    let secret = "BwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwc";
    vec![
        format!("rookery1.0f3c.{secret}.{secret}").into_bytes(),
        format!(" rookery1.a-b.{secret}.{secret}\n").into_bytes(),
        format!("rookery1..{secret}.{secret}").into_bytes(),
    ]
}

/// Checks that codes have six digits, recovery codes ignore case, and tokens are hexadecimal and have a fixed length.
pub fn second_factor(bytes: &[u8]) -> bool {
    let mut input = Input::new(bytes);
    let (secret, at, text) = (input.piece(), input.piece(), input.rest());
    let Ok(text) = std::str::from_utf8(text) else { return false };
    let mut eight = [0; 8];
    eight[..at.len().min(8)].copy_from_slice(&at[..at.len().min(8)]);
    let at = Timestamp(i64::from_be_bytes(eight));
    if let Some(code) = second_factor::Code::parse(text) {
        let typed = text.chars().filter(|c| *c != ' ');
        assert!(
            text.is_ascii() && typed.clone().count() == 6 && { typed }.all(|c| c.is_ascii_digit())
        );
        if let Some(step) = second_factor::matching_step(secret, &code, at) {
            assert!(second_factor::step(at).abs_diff(step) <= 1, "a code outside the time window");
        }
    }
    let (digest, again) = (second_factor::recovery_digest(text), text.to_ascii_lowercase());
    assert_eq!(digest, second_factor::recovery_digest(&again));
    if let Some(digest) = digest {
        let other = vec![0; 32];
        let place =
            second_factor::recovery_place(&digest, &[other.clone(), digest.to_vec(), other]);
        assert_eq!(place, Some(1));
    }
    if let Some(digest) = second_factor::token_digest(text) {
        assert!(text.len() == 2 * second_factor::TOKEN_BYTES && text.is_ascii());
        assert!(!second_factor::same(&digest, text.as_bytes()));
    }
    let account: String = text.chars().take(128).collect();
    let enrolment =
        second_factor::Enrolment::new(&[3; second_factor::Enrolment::RANDOM_BYTES].into());
    let uri = enrolment.uri(&account);
    assert!(uri.is_ascii() && !uri.contains([' ', '"', '<', '\n']), "a malformed URI");
    assert_eq!(uri.matches('?').count(), 1, "a name that adds parameters");
    digest.is_some() || second_factor::Code::parse(text).is_some()
}

pub fn factor_seeds() -> Vec<Vec<u8>> {
    let seed = |at: i64, text: &str| {
        let mut bytes = Vec::new();
        push_piece(&mut bytes, b"12345678901234567890");
        push_piece(&mut bytes, &at.to_be_bytes());
        bytes.extend_from_slice(text.as_bytes());
        bytes
    };
    vec![
        seed(59_000, "287 082"),
        seed(1_111_111_109_000, "081804"),
        seed(i64::MAX, "AAAQ-EAYE-AUDA-OCAJ"),
        seed(0, &"ab".repeat(32)),
        seed(-1, "Zoë & co?secret=x"),
    ]
}
