//! Tests which certificates can be registered, and the contents of issued certificates.

#![allow(clippy::unwrap_used, clippy::panic)]

use std::collections::BTreeSet;

use rcgen::{
    BasicConstraints, CertificateParams, CustomExtension, DistinguishedName, DnType,
    ExtendedKeyUsagePurpose as Purpose, IsCa, Issuer, KeyPair, KeyUsagePurpose,
    PKCS_ECDSA_P256_SHA256, PKCS_ECDSA_P384_SHA384, PKCS_ED25519, SerialNumber, SignatureAlgorithm,
    date_time_ymd,
};
use rookery_base::names::Thumbprint;
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};

use super::*;

const NOW: Timestamp = Timestamp(1_800_000_000_000);
const DAY: i64 = 86_400_000;

type Edit = fn(&mut CertificateParams);

fn good() -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, "alice");
    params.not_before = date_time_ymd(2026, 1, 1);
    params.not_after = date_time_ymd(2036, 1, 1);
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![Purpose::ClientAuth];
    params
}

/// Returns a self-signed certificate.
pub(super) fn own(edit: Edit) -> Vec<u8> {
    with_key(&PKCS_ECDSA_P256_SHA256, edit)
}

fn with_key(algorithm: &'static SignatureAlgorithm, edit: Edit) -> Vec<u8> {
    let key = KeyPair::generate_for(algorithm).unwrap();
    let mut params = good();
    edit(&mut params);
    params.self_signed(&key).unwrap().der().to_vec()
}

/// Returns a certificate that was signed by another issuer.
fn by_another(edit: Edit) -> Vec<u8> {
    let mut issuer = good();
    issuer.distinguished_name.push(DnType::CommonName, "issuer");
    let issuer = Issuer::new(issuer, KeyPair::generate().unwrap());
    let mut params = good();
    edit(&mut params);
    params.signed_by(&KeyPair::generate().unwrap(), &issuer).unwrap().der().to_vec()
}

/// A parsed DER value, which tests can modify and encode again.
#[derive(Debug, Clone, PartialEq)]
enum Node {
    Piece(u8, Vec<u8>),
    Group(u8, Vec<Node>),
}

impl Node {
    fn read(bytes: &[u8]) -> Self {
        let (node, rest) = Self::split(bytes);
        assert!(rest.is_empty());
        node
    }

    fn split(bytes: &[u8]) -> (Self, &[u8]) {
        let (length, head) = match bytes[1] {
            short @ 0..=0x7f => (usize::from(short), 2),
            0x81 => (usize::from(bytes[2]), 3),
            0x82 => (usize::from(bytes[2]) << 8 | usize::from(bytes[3]), 4),
            other => panic!("length {other:x}"),
        };
        let (mut content, rest) = bytes[head..].split_at(length);
        if bytes[0] & 0x20 == 0 {
            return (Self::Piece(bytes[0], content.to_vec()), rest);
        }
        let mut nodes = Vec::new();
        while !content.is_empty() {
            let (node, behind) = Self::split(content);
            nodes.push(node);
            content = behind;
        }
        (Self::Group(bytes[0], nodes), rest)
    }

    fn write(&self) -> Vec<u8> {
        let (tag, content) = match self {
            Self::Piece(tag, content) => (*tag, content.clone()),
            Self::Group(tag, nodes) => (*tag, nodes.iter().flat_map(Self::write).collect()),
        };
        let length = u16::try_from(content.len()).unwrap().to_be_bytes();
        let mut bytes = match length {
            [0, short @ 0..=0x7f] => vec![tag, short],
            [0, middle] => vec![tag, 0x81, middle],
            [high, low] => vec![tag, 0x82, high, low],
        };
        bytes.extend(content);
        bytes
    }

    fn at(&mut self, path: &[usize]) -> &mut Self {
        path.iter().fold(self, |node, place| match node {
            Self::Group(_, nodes) => &mut nodes[*place],
            Self::Piece(..) => panic!("no group"),
        })
    }

    fn bytes(&mut self) -> &mut Vec<u8> {
        match self {
            Self::Piece(_, bytes) => bytes,
            Self::Group(..) => panic!("no piece"),
        }
    }
}

/// Paths to fields of a version 3 certificate.
const SERIAL: &[usize] = &[0, 1];
const NOT_BEFORE: &[usize] = &[0, 4, 0];
const EXTENSIONS: &[usize] = &[0, 7, 0];
const SIGNATURE: &[usize] = &[2];

fn changed(der: &[u8], path: &[usize], change: impl FnOnce(&mut Node)) -> Vec<u8> {
    let mut node = Node::read(der);
    assert_eq!(node.write(), der, "decoding and encoding round-trips");
    change(node.at(path));
    node.write()
}

pub(super) fn judge(der: &[u8], usage: Usage) -> Result<(), InputError> {
    check_registrable(&parse(der)?, usage, NOW)
}

pub(super) fn fixture(name: &str) -> Vec<u8> {
    let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/src/certificates/testdata");
    std::fs::read(format!("{folder}/{name}.der")).unwrap()
}

fn critical(oid: &[u64]) -> CustomExtension {
    let mut extension = CustomExtension::from_oid_content(oid, vec![0x05, 0x00]);
    extension.set_criticality(true);
    extension
}

#[test]
fn supported_keys_are_accepted_and_others_refused_by_name() {
    let unsupported = |name: &str| Err(InputError::UnsupportedKey(name.to_owned()));
    let weak = |why: &str| Err(InputError::WeakKey(why.to_owned()));
    let table = [
        (own(|_| ()), "ECDSA P-256", Ok(())),
        (with_key(&PKCS_ECDSA_P384_SHA384, |_| ()), "ECDSA P-384", Ok(())),
        (with_key(&PKCS_ED25519, |_| ()), "Ed25519", Ok(())),
        (fixture("rsa2048"), "RSA 2048", Ok(())),
        (fixture("rsa4096"), "RSA 4096", Ok(())),
        (fixture("rsa1024"), "RSA 1024", weak("1024-bit RSA")),
        (fixture("rsa2048-e3"), "RSA 2048", weak("RSA with exponent 3")),
        (fixture("rsa-pss"), "RSASSA-PSS", unsupported("RSASSA-PSS")),
        (fixture("p521"), "ECDSA P-521", unsupported("ECDSA P-521")),
        (fixture("secp256k1"), "ECDSA secp256k1", unsupported("ECDSA secp256k1")),
        (
            fixture("brainpool"),
            "ECDSA on curve 1.3.36.3.3.2.8.1.1.7",
            unsupported("ECDSA on curve 1.3.36.3.3.2.8.1.1.7"),
        ),
        (fixture("ed448"), "Ed448", unsupported("Ed448")),
    ];
    for (der, algorithm, expected) in table {
        assert_eq!(parse(&der).unwrap().key_algorithm, algorithm);
        assert_eq!(judge(&der, Usage::Client), expected, "{algorithm}");
    }
    let expired = InputError::Expired(Timestamp(1_798_761_600_000)).to_string();
    assert_eq!(expired, "the certificate expired at 2027-01-01T00:00:00Z; create a new one");
    let message = judge(&fixture("p521"), Usage::Client).unwrap_err().to_string();
    assert!(message.starts_with("ECDSA P-521 keys are not supported; use"), "{message}");
}

#[test]
fn dates_usages_and_extensions_are_validated() {
    use Usage::{Client, Node};
    let eku = |word| Err(InputError::ExtendedKeyUsage(word));
    let table: Vec<(&str, Edit, Usage, Result<(), InputError>)> = vec![
        ("an ordinary client", |_| (), Client, Ok(())),
        ("valid from next year", |p| p.not_before = date_time_ymd(2028, 1, 1), Client, Ok(())),
        ("year 9999", |p| p.not_after = date_time_ymd(9999, 12, 31), Client, Ok(())),
        ("before 1970", |p| p.not_before = date_time_ymd(1960, 1, 1), Client, Ok(())),
        (
            "expired",
            |p| p.not_after = date_time_ymd(2027, 1, 1),
            Client,
            Err(InputError::Expired(Timestamp(1_798_761_600_000))),
        ),
        (
            "ends before it begins",
            |p| p.not_before = date_time_ymd(2040, 1, 1),
            Client,
            Err(InputError::Dates),
        ),
        (
            "a CA's",
            |p| p.is_ca = IsCa::Ca(BasicConstraints::Unconstrained),
            Client,
            Err(InputError::Authority),
        ),
        ("explicit CA:FALSE", |p| p.is_ca = IsCa::ExplicitNoCa, Client, Ok(())),
        (
            "key usage certSign only",
            |p| p.key_usages = vec![KeyUsagePurpose::KeyCertSign],
            Client,
            Err(InputError::KeyUsage),
        ),
        ("no key usage", |p| p.key_usages.clear(), Client, Ok(())),
        ("no extended key usage, client", |p| p.extended_key_usages.clear(), Client, Ok(())),
        ("no extended key usage, node", |p| p.extended_key_usages.clear(), Node, Ok(())),
        (
            "serverAuth, client",
            |p| p.extended_key_usages = vec![Purpose::ServerAuth],
            Client,
            eku("clientAuth"),
        ),
        ("serverAuth, node", |p| p.extended_key_usages = vec![Purpose::ServerAuth], Node, Ok(())),
        ("clientAuth, node", |_| (), Node, eku("serverAuth")),
        ("any, client", |p| p.extended_key_usages = vec![Purpose::Any], Client, Ok(())),
        ("any, node", |p| p.extended_key_usages = vec![Purpose::Any], Node, Ok(())),
        ("both, node", |p| p.extended_key_usages.push(Purpose::ServerAuth), Node, Ok(())),
        (
            "code signing",
            |p| p.extended_key_usages = vec![Purpose::CodeSigning],
            Client,
            eku("clientAuth"),
        ),
        (
            "unknown critical extension",
            |p| p.custom_extensions.push(critical(&[1, 3, 6, 1, 4, 1, 99_999, 1])),
            Client,
            Err(InputError::CriticalExtension("1.3.6.1.4.1.99999.1".to_owned())),
        ),
        (
            "critical certificate policies, which TLS does not understand",
            |p| {
                let policies = vec![0x30, 0x06, 0x30, 0x04, 0x06, 0x02, 0x2a, 0x03];
                let mut extension = CustomExtension::from_oid_content(&[2, 5, 29, 32], policies);
                extension.set_criticality(true);
                p.custom_extensions.push(extension);
            },
            Client,
            Err(InputError::CriticalExtension("2.5.29.32".to_owned())),
        ),
        (
            "unknown extension that is not critical",
            |p| {
                let extension =
                    CustomExtension::from_oid_content(&[1, 3, 6, 1, 4, 1, 99_999, 1], vec![5, 0]);
                p.custom_extensions.push(extension);
            },
            Client,
            Ok(()),
        ),
        (
            "basic constraints that cannot be read",
            |p| {
                let extension =
                    CustomExtension::from_oid_content(&[2, 5, 29, 19], vec![0x04, 0x01, 0x00]);
                p.custom_extensions.push(extension);
            },
            Client,
            Err(InputError::Extension("2.5.29.19".to_owned())),
        ),
        (
            "the same extension twice",
            |p| {
                let again = CustomExtension::from_oid_content(
                    &[2, 5, 29, 15],
                    vec![0x03, 0x02, 0x07, 0x80],
                );
                p.custom_extensions.push(again);
            },
            Client,
            Err(InputError::Extension("2.5.29.15".to_owned())),
        ),
        ("serial 0", |p| p.serial_number = Some(SerialNumber::from_slice(&[0])), Client, Ok(())),
        (
            "serial of 400 bits",
            |p| p.serial_number = Some(SerialNumber::from_slice(&[0x55; 50])),
            Client,
            Ok(()),
        ),
        ("empty subject", |p| p.distinguished_name = DistinguishedName::new(), Client, Ok(())),
    ];
    for (words, edit, usage, expected) in table {
        assert_eq!(judge(&own(edit), usage), expected, "{words}, self-signed");
        assert_eq!(judge(&by_another(edit), usage), expected, "{words}, signed by another");
    }
    assert_eq!(judge(&fixture("v1"), Client), Err(InputError::Version(1)));
}

#[test]
fn negative_serial_numbers_and_wrong_time_types_are_tolerated() {
    let der =
        by_another(|params| params.serial_number = Some(SerialNumber::from_slice(&[0x45; 16])));
    let negative = changed(&der, SERIAL, |serial| serial.bytes()[0] |= 0x80);
    assert_eq!(judge(&negative, Usage::Client), Ok(()));
    assert!(parse(&negative).unwrap().serial_hex.starts_with("c545"));
    let general = changed(&der, NOT_BEFORE, |time| {
        *time = Node::Piece(0x18, [b"20", time.bytes().as_slice()].concat());
    });
    assert_eq!(parse(&general).unwrap().not_before, parse(&der).unwrap().not_before);
}

#[test]
fn an_invalid_self_signature_is_refused() {
    let damage = |der: &[u8]| {
        changed(der, SIGNATURE, |bits| {
            let last = bits.bytes().len() - 1;
            bits.bytes()[last] ^= 1;
        })
    };
    assert_eq!(judge(&damage(&own(|_| ())), Usage::Client), Err(InputError::SelfSignature));
    let rsa = damage(&fixture("rsa2048"));
    assert_eq!(judge(&rsa, Usage::Client), Err(InputError::SelfSignature));
    // Signatures from other issuers are not checked: trust comes only from registration.
    assert_eq!(judge(&damage(&by_another(|_| ())), Usage::Client), Ok(()));
}

/// If (r, s) is a valid ECDSA signature, (r, n - s) is valid too. The certificate with the second signature must have a
/// different thumbprint, so that it is not accepted as the first one.
#[test]
fn the_malleated_twin_of_a_certificate_has_another_thumbprint() {
    const ORDER: [u8; 32] = [
        0xff, 0xff, 0xff, 0xff, 0x00, 0x00, 0x00, 0x00, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff,
        0xff, 0xbc, 0xe6, 0xfa, 0xad, 0xa7, 0x17, 0x9e, 0x84, 0xf3, 0xb9, 0xca, 0xc2, 0xfc, 0x63,
        0x25, 0x51,
    ];
    let der = own(|_| ());
    let twin = changed(&der, SIGNATURE, |bits| {
        let mut signature = Node::read(&bits.bytes()[1..]);
        let s = signature.at(&[1]).bytes();
        let mut wide = [0_u8; 32];
        let digits = s.strip_prefix(&[0]).unwrap_or(s);
        wide[32 - digits.len()..].copy_from_slice(digits);
        let mut borrow = 0;
        for place in (0..32).rev() {
            let difference = i16::from(ORDER[place]) - i16::from(wide[place]) - borrow;
            borrow = i16::from(difference < 0);
            wide[place] = u8::try_from(difference.rem_euclid(256)).unwrap();
        }
        *s = wide.iter().copied().skip_while(|byte| *byte == 0).collect();
        if s[0] & 0x80 != 0 {
            s.insert(0, 0);
        }
        *bits = Node::Piece(0x03, [vec![0], signature.write()].concat());
    });
    assert_eq!(judge(&twin, Usage::Client), Ok(()), "the signature of the twin is valid");
    assert_ne!(Thumbprint::of(&twin), Thumbprint::of(&der));
}

#[test]
fn only_canonical_der_is_accepted() {
    let der = own(|_| ());
    assert_eq!(der[..2], [0x30, 0x82]);
    let with = |head: &[u8], tail: &[u8]| [head, &der[4..], tail].concat();
    let outer = u16::from_be_bytes([der[2], der[3]]).to_be_bytes();
    let canonical = |result: Result<ParsedCertificate, InputError>| match result {
        Err(InputError::NotCanonical(why)) => why,
        other => panic!("{other:?}"),
    };
    let long = canonical(parse(&with(&[0x30, 0x83, 0, outer[0], outer[1]], &[])));
    assert_eq!(long, "a non-minimal length encoding");
    assert_eq!(canonical(parse(&with(&[0x30, 0x80], &[0, 0]))), "an indefinite length");
    assert_eq!(parse(&[der.as_slice(), &[0]].concat()), Err(InputError::TrailingBytes(1)));
    assert_eq!(parse(&[der.as_slice(), &der].concat()), Err(InputError::TrailingBytes(der.len())));
    let padded = changed(&der, SERIAL, |serial| serial.bytes().insert(0, 0));
    let padded = changed(&padded, SERIAL, |serial| serial.bytes().insert(0, 0));
    assert_eq!(canonical(parse(&padded)), "a non-minimal integer encoding");
    let critical = [EXTENSIONS, &[0, 1]].concat();
    let truth = changed(&der, &critical, |flag| *flag.bytes() = vec![1]);
    assert_eq!(canonical(parse(&truth)), "a boolean other than 00 or FF");
    let disguised = changed(&der, SERIAL, |serial| *serial = Node::Piece(0x1f, vec![2, 1]));
    assert_eq!(canonical(parse(&disguised)), "a long-form tag");
    let pieces = changed(&der, SIGNATURE, |bits| *bits = Node::Group(0x23, vec![bits.clone()]));
    assert_eq!(canonical(parse(&pieces)), "a constructed string");
}

#[test]
fn sizes_and_depths_are_bounded() {
    assert_eq!(parse(&[]), Err(InputError::Empty));
    let bytes = limits::CERTIFICATE_BYTES_MAX + 1;
    let bytes_max = limits::CERTIFICATE_BYTES_MAX;
    assert_eq!(parse(&vec![0x30; bytes]), Err(InputError::TooLarge { bytes, bytes_max }));
    let mut deep = vec![0x05, 0x00];
    for _ in 0..60 {
        deep = [vec![0x30, u8::try_from(deep.len()).unwrap()], deep].concat();
    }
    assert_eq!(parse(&deep), Err(InputError::Malformed("it is nested too deeply")));
    let huge = [0x30, 0x84, 0xff, 0xff, 0xff, 0xff, 0x00];
    assert_eq!(parse(&huge), Err(InputError::Malformed("it is truncated")));
    assert!(parse(&[0x30, 0x89, 1, 1, 1, 1, 1, 1, 1, 1, 1]).is_err());
}

#[test]
fn a_corrupt_certificate_never_panics() {
    for der in [own(|_| ()), fixture("rsa2048"), fixture("ed448"), fixture("v1")] {
        for length in 0..der.len() {
            assert!(parse(&der[..length]).is_err(), "cut at {length}");
        }
        for place in 0..der.len() {
            for change in [0x01, 0x20, 0x7f, 0x80, 0xff] {
                let mut damaged = der.clone();
                damaged[place] ^= change;
                assert_ne!(Thumbprint::of(&damaged), Thumbprint::of(&der));
                if let Ok(parsed) = parse(&damaged) {
                    let _ = check_registrable(&parsed, Usage::Client, NOW);
                }
            }
        }
    }
}

proptest::proptest! {
    #[test]
    fn arbitrary_bytes_never_panic(bytes in proptest::collection::vec(proptest::num::u8::ANY, 0..600)) {
        let _ = parse(&bytes);
        let _ = from_upload(&bytes, None);
        let certificate = [vec![0x30, 0x82, 2, 0], bytes].concat();
        let _ = from_upload(&certificate, None);
    }
}

#[test]
fn names_are_escaped_for_display() {
    let der = own(|params| {
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::CommonName, "a\0b\u{1b}[31mc\u{202e}d\\e,f\n");
        params.distinguished_name.push(DnType::OrganizationName, "Crows + Sons");
    });
    let parsed = parse(&der).unwrap();
    let shown = r"CN=a\u{0}b\u{1b}[31mc\u{202e}d\\e\,f\u{a}, O=Crows \+ Sons";
    assert_eq!((parsed.subject.as_str(), parsed.issuer.as_str()), (shown, shown));
    assert_eq!(judge(&der, Usage::Client), Ok(()));
    assert_eq!(parsed.thumbprint, Thumbprint::of(&der));
    assert_eq!(parsed.thumbprint_sha1.len(), 40);
    assert_eq!(parsed.not_before, Timestamp(1_767_225_600_000));
}

#[test]
fn the_sha1_thumbprint_matches_other_tools() {
    // The expected values are the output of `openssl x509 -inform DER -in rsa2048.der -noout -fingerprint -sha1`.
    let parsed = parse(&fixture("rsa2048")).unwrap();
    let other = std::fs::read_to_string(concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/src/certificates/testdata/rsa2048.fingerprints"
    ))
    .unwrap();
    let mut lines = other.lines();
    assert_eq!(Some(parsed.thumbprint_sha1.as_str()), lines.next());
    assert_eq!(Some(parsed.thumbprint.to_string().as_str()), lines.next());
    assert_eq!(Some(parsed.serial_hex.as_str()), lines.next());
}

#[test]
fn control_and_invisible_characters_are_escaped() {
    let table = [
        ("plain ünïcödé 日本語", "plain ünïcödé 日本語"),
        ("a\tb\r\nc", r"a\u{9}b\u{d}\u{a}c"),
        ("\u{1b}]0;title\u{7}", r"\u{1b}]0;title\u{7}"),
        ("\u{9b}2J", r"\u{9b}2J"),
        ("\u{200b}\u{feff}\u{2066}x\u{2069}", r"\u{200b}\u{feff}\u{2066}x\u{2069}"),
        ("back\\slash", r"back\\slash"),
        ("\u{e0041}\u{2028}", r"\u{e0041}\u{2028}"),
        ("", ""),
    ];
    for (text, shown) in table {
        assert_eq!(escape(text), shown, "{text:?}");
    }
    assert_eq!(escape(&"x".repeat(10_000)).chars().count(), 513);
}

pub(super) fn request(name: &str) -> IssueRequest {
    IssueRequest {
        common_name: name.to_owned(),
        not_before: Timestamp(NOW.0 - 7 * DAY),
        not_after: Timestamp(NOW.0 + 1_826 * DAY),
    }
}

pub(super) fn authority() -> IssuedCertificate {
    issue_ca(&request("Test CA")).unwrap()
}

#[test]
fn issued_certificates_are_registrable_and_match_the_request() {
    let ca = authority();
    let client = issue_client(&request("alice"), &ca.der, ca.key_pem.expose()).unwrap();
    let parsed = parse(&client.der).unwrap();
    assert_eq!(judge(&client.der, Usage::Client), Ok(()));
    assert_eq!(judge(&client.der, Usage::Node), Err(InputError::ExtendedKeyUsage("serverAuth")));
    assert_eq!((parsed.subject.as_str(), parsed.issuer.as_str()), ("CN=alice", "CN=Test CA"));
    assert_eq!(parsed.not_before, Timestamp(NOW.0 - 7 * DAY));
    assert_eq!(parsed.not_after, Timestamp(NOW.0 + 1_826 * DAY));
    assert_eq!(parsed.key_algorithm, "ECDSA P-256");
    let key = KeyPair::from_pem(client.key_pem.expose()).unwrap();
    let x509 = parse::x509(&client.der).unwrap();
    assert_eq!(x509.public_key().subject_public_key.data.as_ref(), key.public_key_raw());
    let issuer = parse::x509(&ca.der).unwrap();
    x509.verify_signature(Some(issuer.public_key())).unwrap();
    assert_eq!(judge(&ca.der, Usage::Client), Err(InputError::Authority));
    assert!(!format!("{client:?}").contains("PRIVATE"));
}

#[test]
fn a_node_certificate_verifies_against_its_ca_by_name_and_address() {
    let ca = authority();
    let names = ["n1.example", "127.0.0.1", "::1"].map(str::to_owned);
    let node = issue_node(&request("n1"), &names, &ca.der, ca.key_pem.expose()).unwrap();
    assert_eq!(judge(&node.der, Usage::Node), Ok(()));
    assert_eq!(judge(&node.der, Usage::Client), Ok(()));
    let shown = parse(&node.der).unwrap().alternative_names;
    assert_eq!(shown, ["DNS:n1.example", "IP:127.0.0.1", "IP:::1"]);
    let der = CertificateDer::from(node.der.as_slice());
    let leaf = webpki::EndEntityCert::try_from(&der).unwrap();
    let root = CertificateDer::from(ca.der.as_slice());
    let anchor = webpki::anchor_from_trusted_cert(&root).unwrap();
    for usage in [webpki::KeyUsage::server_auth(), webpki::KeyUsage::client_auth()] {
        let at = UnixTime::since_unix_epoch(std::time::Duration::from_millis(1_800_000_000_000));
        let algorithms = webpki::ALL_VERIFICATION_ALGS;
        leaf.verify_for_usage(
            algorithms,
            std::slice::from_ref(&anchor),
            &[],
            at,
            usage,
            None,
            None,
        )
        .unwrap();
    }
    for name in names {
        let name = ServerName::try_from(name).unwrap();
        leaf.verify_is_valid_for_subject_name(&name).unwrap();
    }
    let stranger = ServerName::try_from("n2.example").unwrap();
    assert!(leaf.verify_is_valid_for_subject_name(&stranger).is_err());
}

#[test]
fn serial_numbers_are_long_positive_and_unique() {
    let ca = authority();
    let mut seen = BTreeSet::new();
    for _ in 0..50 {
        let client = issue_client(&request("alice"), &ca.der, ca.key_pem.expose()).unwrap();
        let serial = parse(&client.der).unwrap().serial_hex;
        assert_eq!(serial.len(), 32, "{serial}");
        assert!(('4'..='7').contains(&serial.chars().next().unwrap()), "{serial}");
        assert!(seen.insert(serial));
    }
}

#[test]
fn a_client_named_like_its_issuer_is_not_treated_as_self_signed() {
    let ca = authority();
    let namesake = issue_client(&request("Test CA"), &ca.der, ca.key_pem.expose()).unwrap();
    assert_eq!(judge(&namesake.der, Usage::Client), Ok(()));
    // A node certificate can sign too, although it is not a CA, because trust comes only from registration.
    let names = ["n1.example".to_owned()];
    let node = issue_node(&request("n1"), &names, &ca.der, ca.key_pem.expose()).unwrap();
    let client = issue_client(&request("bob"), &node.der, node.key_pem.expose()).unwrap();
    assert_eq!(judge(&client.der, Usage::Client), Ok(()));
    assert_eq!(parse(&client.der).unwrap().issuer, "CN=n1");
}

#[test]
fn invalid_issue_requests_are_refused_with_a_reason() {
    let ca = authority();
    let other = authority();
    let issue = |request: IssueRequest, key: &str| {
        issue_client(&request, &ca.der, key).map(|_| ()).unwrap_err().to_string()
    };
    let key = ca.key_pem.expose();
    let table = [
        (issue(request(" "), key), "control characters"),
        (issue(request("a\nb"), key), "control characters"),
        (issue(IssueRequest { not_after: Timestamp(0), ..request("a") }, key), "expire before"),
        (issue(IssueRequest { not_before: Timestamp(-DAY), ..request("a") }, key), "1970 and 9999"),
        (
            issue(IssueRequest { not_after: Timestamp(i64::MAX), ..request("a") }, key),
            "1970 and 9999",
        ),
        (issue(request("a"), other.key_pem.expose()), "do not match"),
        (issue(request("a"), "no key"), "not in PEM"),
        (issue(request("a"), &certificate_pem(&ca.der)), "not in PEM"),
    ];
    for (error, part) in table {
        assert!(error.contains(part), "{error}");
    }
    let names = ["not a name".to_owned()];
    for names in [names.as_slice(), &[], &vec!["n.example".to_owned(); 101]] {
        assert!(issue_node(&request("n1"), names, &ca.der, key).is_err(), "{names:?}");
    }
    let long = issue_client(&request(&"é".repeat(128)), &ca.der, key).unwrap();
    assert_eq!(parse(&long.der).unwrap().subject, format!("CN={}", "é".repeat(64)));
}

#[test]
fn files_of_other_programs_are_read_or_refused_with_advice() {
    let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/src/certificates/testdata");
    let file = |name: &str| std::fs::read(format!("{folder}/{name}")).unwrap();
    let der = fixture("v1");
    let text = certificate_pem(&der);
    let utf16 = format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect();
    let p7b = fixture("p7b");
    let rows: [(Vec<u8>, Result<(), InputError>); 7] = [
        (format!("\u{feff}{text}").into_bytes(), Ok(())),
        (text.replace("CERTIFICATE", "X509 CERTIFICATE").into_bytes(), Ok(())),
        (file("trusted.pem"), Ok(())),
        (utf16, Err(InputError::Utf16)),
        (pem("PKCS7", &p7b).expose().into(), Err(InputError::Pkcs7)),
        (certificate_pem(&p7b).into_bytes(), Err(InputError::Pkcs7)),
        (p7b.clone(), Err(InputError::Pkcs7)),
    ];
    for (row, (content, expected)) in rows.into_iter().enumerate() {
        let read = from_upload(&content, None).and_then(Upload::single);
        assert_eq!(read, expected.map(|()| der.clone()), "row {row}");
    }
    let joined = format!("\u{feff}{text}\u{feff}{}", pem("PRIVATE KEY", b"key").expose());
    assert_eq!(*server_identity(joined.as_bytes(), "").unwrap().key, b"key");
    let explicit = parse(&fixture("explicit-curve")).unwrap();
    assert_eq!(explicit.key_algorithm, "ECDSA without a named curve");
    assert_eq!(judge(&fixture("unique-id"), Usage::Client), Err(InputError::UniqueId));
}
