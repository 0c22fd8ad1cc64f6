//! Reads the CAs with which clients verify nodes, and predicts whether a client will accept a node's certificate.

use std::time::Duration;

use rookery_base::names::Timestamp;
use rustls_pki_types::{CertificateDer, UnixTime};

use crate::{
    certificates::{InputError, bounded, parse, upload},
    limits,
};

/// Returns the certificates of a CA file (PEM, or one certificate in DER), without duplicates.
///
/// # Errors
/// Fails if the file contains no certificate, too many, a malformed one, or a private key.
pub fn authorities(content: &[u8]) -> Result<Vec<Vec<u8>>, InputError> {
    bounded(content, limits::UPLOAD_BYTES_MAX)?;
    if upload::is_pkcs12(content) {
        return Err(InputError::Pkcs12Unsupported("a CA must be in PEM or DER format"));
    }
    let (found, has_private_key) = upload::read(content, None)?;
    if has_private_key {
        return Err(InputError::PrivateKey);
    }
    let mut cas = Vec::new();
    for der in found {
        parse(&der)?;
        // One certificate that a client cannot load would make its whole `ca.crt` unusable.
        webpki::anchor_from_trusted_cert(&CertificateDer::from(der.as_slice()))
            .map_err(|why| InputError::Tls(why.to_string()))?;
        if !cas.contains(&der) {
            cas.push(der);
        }
    }
    Ok(cas)
}

/// Returns whether a client that trusts `cas` accepts the issuer of `chain`, which begins with the node's certificate.
///
/// CAs that have expired at `at` do not count, because OpenSSL and browsers refuse them. The host names and dates of the
/// node's certificate are not checked.
#[must_use]
pub fn is_trusted(chain: &[impl AsRef<[u8]>], cas: &[impl AsRef<[u8]>], at: Timestamp) -> bool {
    let chain: Vec<_> = chain.iter().map(|der| CertificateDer::from(der.as_ref())).collect();
    let Some((leaf, issuers)) = chain.split_first() else { return false };
    let cas: Vec<_> = cas
        .iter()
        .map(|der| CertificateDer::from(der.as_ref()))
        .filter(|der| parse(der).is_ok_and(|ca| ca.not_after >= at))
        .collect();
    if cas.contains(leaf) {
        return true;
    }
    let (Ok(parsed), Ok(leaf)) = (parse(leaf), webpki::EndEntityCert::try_from(leaf)) else {
        return false;
    };
    let anchors: Vec<_> =
        cas.iter().filter_map(|der| webpki::anchor_from_trusted_cert(der).ok()).collect();
    let valid_at = at.max(parsed.not_before).min(parsed.not_after);
    let time = UnixTime::since_unix_epoch(Duration::from_millis(valid_at.0.unsigned_abs()));
    let (algorithms, usage) = (webpki::ALL_VERIFICATION_ALGS, webpki::KeyUsage::server_auth());
    leaf.verify_for_usage(algorithms, &anchors, issuers, time, usage, None, None).is_ok()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};

    use super::*;
    use crate::certificates::certificate_pem;

    /// A time in 2030.
    const NOW: Timestamp = Timestamp(1_900_000_000_000);

    type Issued = (Vec<u8>, Issuer<'static, KeyPair>);

    fn issue(name: &str, years: (i32, i32), issuer: Option<&Issued>) -> Issued {
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.distinguished_name.push(DnType::CommonName, name);
        params.not_before = rcgen::date_time_ymd(years.0, 1, 1);
        params.not_after = rcgen::date_time_ymd(years.1, 1, 1);
        if name != "node" {
            params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        }
        let key = KeyPair::generate().unwrap();
        let signed = match issuer {
            Some((_, issuer)) => params.signed_by(&key, issuer),
            None => params.self_signed(&key),
        };
        (signed.unwrap().der().to_vec(), Issuer::new(params, key))
    }

    #[test]
    fn chain_is_trusted_only_with_a_signed_path_to_a_valid_ca() {
        let valid = (2020, 2040);
        let (root, namesake) = (issue("root", valid, None), issue("root", valid, None));
        let expired = issue("expired", (2020, 2025), None);
        let middle = issue("middle", valid, Some(&root));
        let [direct, indirect, orphan] =
            [&root, &middle, &expired].map(|ca| issue("node", valid, Some(ca)));
        let future = issue("node", (2035, 2036), Some(&root));
        let own = issue("node", valid, None);
        let check = |what: &str, chain: &[&Issued], cas: &[&Issued], expected: bool| {
            let ders = |all: &[&Issued]| all.iter().map(|it| it.0.clone()).collect::<Vec<_>>();
            assert_eq!(is_trusted(&ders(chain), &ders(cas), NOW), expected, "{what}");
        };
        check("issued by one of the CAs", &[&direct], &[&namesake, &root], true);
        check("a CA with the same name", &[&direct], &[&namesake], false);
        check("the chain brings its own root", &[&direct, &root], &[&namesake], false);
        check("with the intermediate CA", &[&indirect, &middle], &[&root], true);
        check("without the intermediate CA", &[&indirect], &[&root], false);
        check("an expired CA", &[&orphan], &[&expired], false);
        check("not yet valid", &[&future], &[&root], true);
        check("the certificate itself", &[&own], &[&own], true);
        check("no CA", &[&own], &[], false);
    }

    #[test]
    fn ca_file_keeps_issuers_and_refuses_keys() {
        let root = issue("root", (2020, 2040), None);
        let middle = issue("middle", (2020, 2040), Some(&root));
        let text = [&root.0, &middle.0, &root.0].map(|der| certificate_pem(der)).concat();
        assert_eq!(authorities(text.as_bytes()), Ok(vec![root.0, middle.0]));
        let with_key = text + &KeyPair::generate().unwrap().serialize_pem();
        assert_eq!(authorities(with_key.as_bytes()), Err(InputError::PrivateKey));
    }
}
