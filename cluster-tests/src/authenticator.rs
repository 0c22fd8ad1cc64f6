//! Generates one-time codes like an authenticator app (TOTP, RFC 6238: SHA-1, six digits, 30 seconds).

use anyhow::{Context as _, Result};
use hmac::{Hmac, KeyInit as _, Mac as _};

/// Length of a time step in seconds. Each step has its own code.
const STEP: i64 = 30;

/// Returns the code for a base32 secret, `offset` time steps from now. Spaces in the secret are ignored.
///
/// # Errors
/// The secret is not valid base32.
pub fn code(secret: &str, offset: i64) -> Result<String> {
    code_of(&data_encoding::BASE32_NOPAD.decode(secret.replace(' ', "").as_bytes())?, offset)
}

/// Same as [`code`], but takes the decoded secret.
///
/// # Errors
/// Does not fail in practice, because HMAC accepts keys of any length.
pub fn code_of(secret: &[u8], offset: i64) -> Result<String> {
    at(secret, time::OffsetDateTime::now_utc().unix_timestamp() / STEP + offset)
}

/// Returns the code for a time step (RFC 4226, section 5.3).
fn at(secret: &[u8], step: i64) -> Result<String> {
    let mut mac = Hmac::<sha1::Sha1>::new_from_slice(secret)?;
    mac.update(&step.to_be_bytes());
    let digest = mac.finalize().into_bytes();
    let offset = usize::from(digest[19] & 15);
    let four = digest.get(offset..offset + 4).context("a digest of 20 bytes")?;
    Ok(format!("{:06}", (u32::from_be_bytes(four.try_into()?) & 0x7fff_ffff) % 1_000_000))
}

#[cfg(test)]
mod tests {
    /// Test vectors from RFC 6238, appendix B. They have eight digits, of which the last six are compared.
    #[test]
    fn codes_match_the_rfc_test_vectors() {
        let check = |seconds: i64, expected: &str| {
            assert_eq!(super::at(b"12345678901234567890", seconds / 30).unwrap(), expected);
        };
        check(59, "287082");
        check(1_111_111_109, "081804");
        check(20_000_000_000, "353130");
    }
}
