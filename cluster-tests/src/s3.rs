//! Two independent S3 servers, each with one bucket and one login. Both verify signatures, and stop when dropped.

use std::{
    net::SocketAddr,
    path::{Path, PathBuf},
    process::Stdio,
    sync::Arc,
    time::Duration,
};

use anyhow::{Context as _, Result, bail};
use hyper::server::conn::http1;
use hyper_util::rt::TokioIo;
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use rookery_proto::{
    security::v1::OutboundRule,
    task::v1::{S3Target, TlsSettings, tls_settings::Trust},
};
use rustls::ServerConfig;
use rustls_pki_types::PrivateKeyDer;
use s3s::{
    auth::SimpleAuth,
    service::{S3Service, S3ServiceBuilder},
};
use sha2::{Digest as _, Sha256};
use tempfile::TempDir;
use tokio::{
    io::{AsyncBufReadExt as _, BufReader},
    net::TcpListener,
    process::{Child, Command},
    task::JoinSet,
};
use tokio_rustls::TlsAcceptor;
use tokio_util::task::AbortOnDropHandle;

/// The name of the bucket.
pub const BUCKET: &str = "backups";

/// Timeout for moto to start. Allows for a busy machine.
const START_LIMIT: Duration = Duration::from_secs(120);

/// A running S3 server on 127.0.0.1.
pub struct Server {
    /// The address of the server.
    pub address: SocketAddr,
    /// The public part of the login.
    pub access_key_id: String,
    /// The secret access key.
    pub secret: String,
    /// The CA of the server's certificate in PEM. Empty if the server has no TLS.
    pub ca: String,
    /// The thumbprint of the server's certificate. Empty if the server has no TLS.
    pub thumbprint: String,
    folder: Option<TempDir>,
    _listener: Option<AbortOnDropHandle<()>>,
    _process: Option<Child>,
}

impl Server {
    /// Starts `s3s-fs` in this process, with TLS. Its certificate names only 127.0.0.1.
    ///
    /// # Errors
    /// The folder, the certificates or the listener cannot be created.
    pub async fn s3s() -> Result<Self> {
        let folder = tempfile::Builder::new().prefix("rookery-s3-").tempdir()?;
        std::fs::create_dir(folder.path().join(BUCKET))?;
        let files = match s3s_fs::FileSystem::new(folder.path()) {
            Ok(files) => files,
            Err(error) => bail!("s3s-fs: {error:?}"),
        };
        let access_key_id = "ROOKERYTESTS".to_owned();
        let secret = uuid::Uuid::new_v4().simple().to_string();
        let mut service = S3ServiceBuilder::new(files);
        service.set_auth(SimpleAuth::from_single(access_key_id.as_str(), secret.as_str()));
        let (acceptor, ca, thumbprint) = tls()?;
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let address = listener.local_addr()?;
        let serving = tokio::spawn(serve(listener, acceptor, service.build()));
        Ok(Self {
            address,
            access_key_id,
            secret,
            ca,
            thumbprint,
            folder: Some(folder),
            _listener: Some(AbortOnDropHandle::new(serving)),
            _process: None,
        })
    }

    /// Starts moto with this Python interpreter, without TLS.
    ///
    /// # Errors
    /// moto is not installed, or does not start in time.
    pub async fn moto(python: &Path) -> Result<Self> {
        let mut command = Command::new(python);
        command.args(["-c", include_str!("s3/moto_server.py"), BUCKET]).env_clear();
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true);
        let mut process = command.spawn().with_context(|| python.display().to_string())?;
        let mut lines = BufReader::new(process.stdout.take().context("its output")?).lines();
        let line = tokio::time::timeout(START_LIMIT, lines.next_line()).await??;
        let line = line.context("moto did not start; `./dev test` installs it")?;
        let words: Vec<&str> = line.split(' ').collect();
        let [port, access_key_id, secret] = words[..] else { bail!("moto printed {line:?}") };
        Ok(Self {
            address: SocketAddr::from(([127, 0, 0, 1], port.parse::<u16>()?)),
            access_key_id: access_key_id.to_owned(),
            secret: secret.to_owned(),
            ca: String::new(),
            thumbprint: String::new(),
            folder: None,
            _listener: None,
            _process: Some(process),
        })
    }

    /// Returns the target for a folder of the bucket.
    #[must_use]
    pub fn target(&self, prefix: &str) -> S3Target {
        let trust = match self.ca.as_str() {
            "" => Trust::Plaintext(true),
            ca => Trust::Ca(ca.as_bytes().to_vec()),
        };
        S3Target {
            address: self.address.to_string(),
            region: String::new(),
            bucket: BUCKET.to_owned(),
            prefix: prefix.to_owned(),
            access_key_id: self.access_key_id.clone(),
            tls: Some(TlsSettings { trust: Some(trust) }),
        }
    }

    /// Returns the narrowest outbound rule that allows this server.
    #[must_use]
    pub fn rule(&self) -> OutboundRule {
        let destination = self.address.to_string();
        OutboundRule { destination, internal: true, plaintext: self.ca.is_empty() }
    }

    /// Returns the folder in which `s3s-fs` keeps each object of the bucket as a file. `None` for moto.
    #[must_use]
    pub fn files(&self) -> Option<PathBuf> {
        self.folder.as_ref().map(|folder| folder.path().join(BUCKET))
    }
}

async fn serve(listener: TcpListener, acceptor: TlsAcceptor, service: S3Service) {
    let mut connections = JoinSet::new();
    while let Ok((stream, _)) = listener.accept().await {
        while connections.try_join_next().is_some() {}
        let _ = stream.set_nodelay(true);
        let (acceptor, service) = (acceptor.clone(), service.clone());
        connections.spawn(async move {
            // Tests break connections on purpose.
            let Ok(stream) = acceptor.accept(stream).await else { return };
            let connection = http1::Builder::new().serve_connection(TokioIo::new(stream), service);
            let _ = connection.await;
        });
    }
}

/// Returns an acceptor with a new certificate, its CA in PEM, and its thumbprint.
fn tls() -> Result<(TlsAcceptor, String, String)> {
    let ca_key = KeyPair::generate()?;
    let mut ca = CertificateParams::new(Vec::<String>::new())?;
    ca.distinguished_name.push(DnType::CommonName, "S3 test CA");
    ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let ca_pem = ca.self_signed(&ca_key)?.pem();
    let key = KeyPair::generate()?;
    let certificate = CertificateParams::new(vec!["127.0.0.1".to_owned()])?;
    let certificate = certificate.signed_by(&key, &Issuer::new(ca, ca_key))?.der().clone();
    let thumbprint = hex::encode(Sha256::digest(&certificate[..]));
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_single_cert(vec![certificate], PrivateKeyDer::Pkcs8(key.serialize_der().into()))?;
    Ok((TlsAcceptor::from(Arc::new(config)), ca_pem, thumbprint))
}
