//! A new second factor: its secret and recovery codes, in the formats for storage and for the user.

use prost::Message as _;
use qrcode::{EcLevel, QrCode, render::unicode::Dense1x2};
use rookery_base::text::percent_encode;
use rookery_proto::log::v1::FactorSecret;
use sha2::{Digest as _, Sha256};
use zeroize::{Zeroize as _, Zeroizing};

use super::{RECOVERY_BYTES, RECOVERY_CODES, SECRET_BYTES, STEP_SECONDS, recovery_code};

/// A new second factor. Wiped when dropped.
pub struct Enrolment {
    secret: Zeroizing<[u8; SECRET_BYTES]>,
    recovery: Zeroizing<[[u8; RECOVERY_BYTES]; RECOVERY_CODES]>,
}

impl Enrolment {
    /// Number of random bytes for one second factor.
    pub const RANDOM_BYTES: usize = SECRET_BYTES + RECOVERY_BYTES * RECOVERY_CODES;

    /// Creates a second factor from random bytes.
    #[must_use]
    pub fn new(random: &Zeroizing<[u8; Self::RANDOM_BYTES]>) -> Self {
        let mut new = Self {
            secret: Zeroizing::new([0; SECRET_BYTES]),
            recovery: Zeroizing::new([[0; RECOVERY_BYTES]; RECOVERY_CODES]),
        };
        let (secret, recovery) = random.split_at(SECRET_BYTES);
        new.secret.copy_from_slice(secret);
        for (code, bytes) in new.recovery.iter_mut().zip(recovery.chunks_exact(RECOVERY_BYTES)) {
            code.copy_from_slice(bytes);
        }
        new
    }

    /// Returns the data that is sealed and stored: the secret, and the digests of the recovery codes.
    #[must_use]
    pub fn kept(&self) -> Zeroizing<Vec<u8>> {
        let digests = self.recovery.iter().map(|code| Sha256::digest(code).to_vec());
        let mut kept =
            FactorSecret { secret: self.secret.to_vec(), recovery_digests: digests.collect() };
        let bytes = Zeroizing::new(kept.encode_to_vec());
        kept.secret.zeroize();
        bytes
    }

    /// Returns the secret in base32.
    #[must_use]
    pub fn secret_base32(&self) -> Zeroizing<String> {
        Zeroizing::new(data_encoding::BASE32_NOPAD.encode(&*self.secret))
    }

    /// Returns the recovery codes as text.
    #[must_use]
    pub fn recovery_codes(&self) -> Vec<Zeroizing<String>> {
        self.recovery.iter().map(recovery_code).collect()
    }

    /// Returns the URI for authenticator apps: `otpauth://totp/Rookery:alice?secret=…` (Key URI Format).
    #[must_use]
    pub fn uri(&self, account: &str) -> Zeroizing<String> {
        let account = percent_encode(account);
        let secret = self.secret_base32();
        Zeroizing::new(format!(
            "otpauth://totp/Rookery:{account}?secret={}&issuer=Rookery&algorithm=SHA1&digits=6&period={STEP_SECONDS}",
            *secret
        ))
    }
}

/// Returns `text` as a QR code in Unicode half blocks, readable on dark and light terminals. Empty if the text is too long.
#[must_use]
pub fn qr_text(text: &str) -> Zeroizing<String> {
    let Ok(code) = QrCode::with_error_correction_level(text, EcLevel::L) else {
        return Zeroizing::default();
    };
    // Draws the light modules, so that the code has a light background on a dark terminal.
    let drawn = code
        .render::<Dense1x2>()
        .dark_color(Dense1x2::Light)
        .light_color(Dense1x2::Dark)
        .quiet_zone(true)
        .build();
    Zeroizing::new(drawn)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::second_factor::{recovery_digest, recovery_place};

    fn enrolment() -> Enrolment {
        let random = std::array::from_fn(|i| u8::try_from(i).unwrap());
        Enrolment::new(&Zeroizing::new(random))
    }

    #[test]
    fn stored_factor_contains_the_secret_and_all_recovery_digests() {
        let enrolment = enrolment();
        let kept = FactorSecret::decode(enrolment.kept().as_slice()).unwrap();
        assert_eq!(kept.secret, (0..20).collect::<Vec<u8>>());
        assert_eq!(kept.recovery_digests.len(), RECOVERY_CODES);
        for (place, code) in (0..).zip(enrolment.recovery_codes()) {
            let digest = recovery_digest(&code).unwrap();
            assert_eq!(recovery_place(&digest, &kept.recovery_digests), Some(place));
        }
    }

    #[test]
    fn uri_has_the_otpauth_format() {
        assert_eq!(
            *enrolment().uri("Zoë & co"),
            "otpauth://totp/Rookery:Zo%C3%AB%20%26%20co?secret=AAAQEAYEAUDAOCAJBIFQYDIOB4IBCEQT&issuer=Rookery\
             &algorithm=SHA1&digits=6&period=30"
        );
    }

    #[test]
    fn the_qr_code_is_drawn_in_half_blocks() {
        let drawn = qr_text(&enrolment().uri("alice"));
        assert!(drawn.lines().count() > 20, "{}", *drawn);
        assert!(drawn.chars().all(|c| "█▀▄ \n".contains(c)));
        assert!(qr_text(&"x".repeat(10_000)).is_empty());
    }
}
