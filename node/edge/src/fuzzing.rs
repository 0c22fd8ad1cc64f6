//! Fuzzes join tokens, one-time codes, recovery codes, session tokens and messages as JSON.

#![allow(clippy::unwrap_used, clippy::panic, missing_docs)] // A violated property must abort the run.

use prost::Message as _;
use prost_reflect::DynamicMessage;
use rookery_base::{
    fuzzing::{Input, names::check_refusal, push_piece},
    names::Timestamp,
};
use serde_json::value::RawValue;

use crate::{
    join_token_text::JoinToken,
    json::{self, Style},
    rpcs, second_factor,
};

/// Written JSON has all default values, so a longer input could have too many values to be read again.
const JSON_BYTES_MAX: usize = 8 * 1024;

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

/// Checks that an accepted request is a valid message of bounded size, and keeps its meaning when it is written and read
/// again. The first byte selects the style, and the next two select the RPC.
pub fn json_message(bytes: &[u8]) -> bool {
    let mut input = Input::new(bytes);
    let style = if input.byte() == 0 { Style::Plain } else { Style::Standard };
    let place = input.short() % rpcs::of_clients().count();
    let (rpc, _) = rpcs::of_clients().nth(place).unwrap();
    let kind = json::rpc(rpc).unwrap().input();
    let given = input.bytes(JSON_BYTES_MAX);
    let wire = match json::read_message(&kind, given, style) {
        Ok(wire) => wire,
        Err(status) => {
            assert_eq!(status.code(), tonic::Code::InvalidArgument);
            assert!(status.message().len() < 2_000, "an error that repeats its input");
            return false;
        }
    };
    assert!(wire.len() <= 6 * given.len(), "a message that is far larger than its JSON");
    let decode = |wire: &[u8]| DynamicMessage::decode(kind.clone(), wire).unwrap();
    let read = |text: &str, style: Style| {
        decode(&json::read_message(&kind, text.as_bytes(), style).unwrap())
    };
    let message = decode(&wire);
    // The standard style loses nothing. The plain style writes null for bytes that are not JSON.
    let (plain, standard) = (written(&message, Style::Plain), written(&message, Style::Standard));
    assert_eq!(read(&standard, Style::Standard).encode_to_vec(), message.encode_to_vec());
    if style == Style::Plain {
        assert_eq!(written(&read(&plain, style), style), plain);
    }
    true
}

/// Returns a message as JSON, and checks that it is one valid value.
fn written(message: &DynamicMessage, style: Style) -> String {
    let mut text = String::new();
    json::write_message(&mut text, message, style);
    assert!(serde_json::from_str::<&RawValue>(&text).is_ok(), "invalid JSON: {text}");
    text
}

pub fn message_seeds() -> Vec<Vec<u8>> {
    let seed = |style: Style, method: &str, text: &str| {
        let place = rpcs::of_clients().position(|(rpc, _)| rpc.ends_with(method)).unwrap();
        let mut bytes = vec![u8::from(style == Style::Standard)];
        bytes.extend(u16::try_from(place).unwrap().to_be_bytes());
        bytes.extend_from_slice(text.as_bytes());
        bytes
    };
    vec![
        seed(
            Style::Plain,
            "/PutDocument",
            r#"{"id":"a\"\u00e9","json":{ "n": [0.10, null] },"precondition":{"must_exist":false}}"#,
        ),
        seed(
            Style::Plain,
            "/BatchWrite",
            r#"{"writes":[{"id":"a","delete":{}},{"patch":{"json_patch":[],"collection":""}},{"put_value":{"json":null}}]}"#,
        ),
        seed(
            Style::Plain,
            "/EditCertificate",
            r#"{"clearance":"CLEARANCE_USER","grants":[{"database":"a"},{}],"note":null}"#,
        ),
        // The Base64 contains `1,"id":"b"`, which must not become two members in the plain style.
        seed(
            Style::Standard,
            "/PutDocument",
            r#"{"json":"MSwiaWQiOiJiIg==","expiresUnixMs":"-9007199254740993","refresh_unix_ms":1}"#,
        ),
        seed(Style::Standard, "/GetDocuments", r#"{"ids":["a","","\n"],"staleOk":true}"#),
        seed(Style::Standard, "/QueryDocuments", r#"{"parameters":"-_8","pageSize":4294967295}"#),
    ]
}
