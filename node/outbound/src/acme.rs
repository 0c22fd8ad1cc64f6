//! The client of an ACME authority (RFC 8555), with renewal information (ARI, RFC 9773).
//!
//! **Invariant:** all requests go to the server of the directory, and only challenges for the ordered names are answered.

mod transport;

use std::{ops::Range, time::Duration};

use instant_acme::{
    Account, AccountBuilder, AuthorizationStatus, CertificateIdentifier, ChallengeType, Identifier,
    Key, NewOrder, OrderStatus, RetryPolicy,
};
use rookery_proto::security::v1::{AcmeChallenge, AcmeSettings};
use rustls_pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};
use zeroize::{Zeroize as _, Zeroizing};

use self::transport::Transport;
use crate::{Client, Connector, limits};

const POLLING: RetryPolicy = RetryPolicy::new().backoff(1.5).timeout(limits::ACME_POLL_TIMEOUT);

/// Why a request to the authority failed. The text can come from the authority, so escape and truncate it.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The settings cannot be used.
    #[error(transparent)]
    Settings(#[from] crate::Error),
    /// The authority cannot be reached, or has refused a request.
    #[error(transparent)]
    Protocol(#[from] instant_acme::Error),
    /// The order cannot continue.
    #[error("{0}")]
    Order(&'static str),
}

/// Returns a new account key in PKCS#8.
///
/// # Errors
/// Fails if the random number generator fails.
pub fn new_account_key() -> Result<Zeroizing<Vec<u8>>, Error> {
    let (_, mut der) = Key::generate_pkcs8()?;
    let key = Zeroizing::new(der.secret_pkcs8_der().to_vec());
    der.zeroize();
    Ok(key)
}

/// An ACME authority.
pub struct Authority {
    transport: Transport,
    settings: AcmeSettings,
}

impl Authority {
    /// Creates a client without connecting.
    ///
    /// # Errors
    /// [`Error::Settings`] if the URL or the TLS settings are malformed.
    pub fn new(connector: Connector, settings: &AcmeSettings) -> Result<Self, Error> {
        let client = Client::new(connector, &settings.tls.clone().unwrap_or_default())?;
        Ok(Self {
            transport: Transport::new(client, &settings.directory)?,
            settings: settings.clone(),
        })
    }

    /// Starts an order, and creates the account of this key if necessary. `replaces` is the certificate to renew.
    ///
    /// # Errors
    /// Fails if the authority cannot be reached, or refuses the account or a name.
    pub async fn order(
        &self,
        account_key: &[u8],
        names: &[String],
        replaces: Option<&CertificateDer<'static>>,
    ) -> Result<Order, Error> {
        let account = self.account(account_key).await?;
        let identifiers: Vec<Identifier> = names.iter().cloned().map(Identifier::Dns).collect();
        let mut renewal = None;
        if let Some(old) = replaces.and_then(certificate_id) {
            // Rate limits favour renewals. This fails without ARI, with another account, or after an abandoned order.
            renewal = account.new_order(&NewOrder::new(&identifiers).replaces(old)).await.ok();
        }
        let inner = match renewal {
            Some(order) => order,
            None => account.new_order(&NewOrder::new(&identifiers)).await?,
        };
        let challenge = match self.settings.challenge() {
            AcmeChallenge::TlsAlpn | AcmeChallenge::Unspecified => ChallengeType::TlsAlpn01,
            AcmeChallenge::Http => ChallengeType::Http01,
            AcmeChallenge::Dns => ChallengeType::Dns01,
        };
        Ok(Order { inner, names: names.to_vec(), challenge })
    }

    /// Returns when the authority wants a certificate to be renewed, in milliseconds since 1970, and when to ask again.
    ///
    /// # Errors
    /// Fails if the authority cannot be reached, or has no renewal information.
    pub async fn renewal_window(
        &self,
        certificate: &CertificateDer<'static>,
    ) -> Result<(Range<i64>, Duration), Error> {
        let id = certificate_id(certificate);
        let id = id.ok_or(Error::Order("the certificate does not name the key of its issuer"))?;
        // The request is not signed, but the library offers it only on an account.
        let (_, unused_key) = Key::generate_pkcs8()?;
        let directory = self.settings.directory.clone();
        let account = self.builder().from_parts(String::new(), unused_key, directory).await?;
        let (info, pause) = account.renewal_info(&id).await?;
        let window = info.suggested_window;
        let [start, end] = [window.start, window.end].map(|it| it.unix_timestamp() * 1_000);
        Ok((start..end, pause))
    }

    async fn account(&self, key: &[u8]) -> Result<Account, Error> {
        let key = Key::from_pkcs8_der(PrivatePkcs8KeyDer::from(key))?;
        // The library only copies this value into credentials, which are not used here and would not be wiped.
        let no_copy = PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(Vec::new()));
        let directory = self.settings.directory.clone();
        let (account, _) = self.builder().create_from_key((key, no_copy), directory).await?;
        let contacts = self.settings.contacts.iter().map(|address| format!("mailto:{address}"));
        let contacts: Vec<String> = contacts.collect();
        let contacts: Vec<&str> = contacts.iter().map(String::as_str).collect();
        account.update_contacts(&contacts).await?;
        Ok(account)
    }

    fn builder(&self) -> AccountBuilder {
        Account::builder_with_http(Box::new(self.transport.clone()))
    }
}

fn certificate_id(der: &CertificateDer<'static>) -> Option<CertificateIdentifier<'static>> {
    CertificateIdentifier::try_from(der).ok().map(CertificateIdentifier::into_owned)
}

/// The answer to a challenge.
#[derive(Debug)]
pub struct Answer {
    /// One of the ordered names.
    pub name: String,
    /// The answer for http-01 and tls-alpn-01.
    pub key_authorization: String,
    /// The content of the TXT record for dns-01.
    pub dns_value: String,
}

/// A running order. Call its methods in the order in which they are declared.
pub struct Order {
    inner: instant_acme::Order,
    names: Vec<String>,
    challenge: ChallengeType,
}

impl Order {
    /// Returns the answers that must be published. Names that the authority has validated recently need no answer.
    ///
    /// # Errors
    /// Fails if the authority does not offer the challenge, or asks for a name that was not ordered.
    pub async fn answers(&mut self) -> Result<Vec<Answer>, Error> {
        let mut open_names = self.names.clone();
        let mut answers = Vec::new();
        let mut authorizations = self.inner.authorizations();
        while let Some(authorization) = authorizations.next().await {
            let mut authorization = authorization?;
            let name = authorization.identifier().to_string();
            let place = open_names.iter().position(|open| *open == name);
            let foreign = Error::Order("the authority asks for a name that was not ordered");
            open_names.swap_remove(place.ok_or(foreign)?);
            if authorization.status == AuthorizationStatus::Valid {
                continue;
            }
            let challenge = authorization.challenge(self.challenge.clone()).ok_or(Error::Order(
                "the authority does not offer this challenge for a name; wildcard names need dns-01",
            ))?;
            let answer = challenge.key_authorization();
            let key_authorization = answer.as_str().to_owned();
            answers.push(Answer { name, key_authorization, dns_value: answer.dns_value() });
        }
        Ok(answers)
    }

    /// Asks the authority to check the published answers, and waits for its result.
    ///
    /// # Errors
    /// Fails if the authority does not accept an answer in time.
    pub async fn validate(&mut self) -> Result<(), Error> {
        let mut authorizations = self.inner.authorizations();
        while let Some(authorization) = authorizations.next().await {
            let mut authorization = authorization?;
            if authorization.status == AuthorizationStatus::Pending
                && let Some(mut challenge) = authorization.challenge(self.challenge.clone())
            {
                challenge.set_ready().await?;
            }
        }
        if self.inner.poll_ready(&POLLING).await? == OrderStatus::Ready {
            return Ok(());
        }
        // Most authorities give the reason only in the challenge.
        let mut authorizations = self.inner.authorizations();
        while let Some(authorization) = authorizations.next().await {
            let mut authorization = authorization?;
            let challenges = &authorization.refresh().await?.challenges;
            if let Some(problem) = challenges.iter().find_map(|it| it.error.clone()) {
                return Err(instant_acme::Error::Api(problem).into());
            }
        }
        Err(Error::Order("the authority has refused the order without a reason"))
    }

    /// Sends a signing request in DER, and returns the certificate with its chain in PEM.
    ///
    /// # Errors
    /// Fails if the authority does not issue the certificate in time.
    pub async fn finish(mut self, request: &[u8]) -> Result<String, Error> {
        self.inner.finalize_csr(request).await?;
        Ok(self.inner.poll_certificate(&POLLING).await?)
    }
}
