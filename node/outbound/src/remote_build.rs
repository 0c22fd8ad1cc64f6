//! Finds out what kind of server listens at an address, and which certificate it presents.

use bytes::Bytes;
use http::{Request, Response};
use rookery_base::{destination::Endpoint, names::Thumbprint};
use rookery_proto::cluster::v1::GetRemoteBuildResponse;

use crate::{Bounds, Client, Connector, Error, limits, tls};

/// The title of the page that a node shows to every visitor.
const ROOKERY_TITLE: &str = "<title>Rookery</title>";

/// Returns what a server reveals to a caller without a login. The certificate is reported, not verified.
///
/// # Errors
/// [`Error::NotAllowed`], or [`Error::Unreachable`] if there is nothing to report.
pub async fn remote_build(
    connector: Connector,
    endpoint: &Endpoint,
    plaintext: bool,
) -> Result<GetRemoteBuildResponse, Error> {
    let tls = if plaintext { None } else { Some(tls::unverified_config()?) };
    let client = Client { connector, tls };
    let response = get(&client, endpoint, "/build/version").await?;
    let mut build = ravendb_build(response.body()).unwrap_or_default();
    // Without TLS there is no thumbprint, and an empty result would only show that the port is open.
    let Some(thumbprint) = response.extensions().get::<Thumbprint>().copied() else {
        return if build.product.is_empty() { Err(Error::Unreachable) } else { Ok(build) };
    };
    build.thumbprint = thumbprint.to_string();
    if build.product.is_empty()
        && let Ok(page) = get(&client, endpoint, "/").await
        && String::from_utf8_lossy(page.body()).contains(ROOKERY_TITLE)
    {
        build.product = "Rookery".to_owned();
    }
    Ok(build)
}

async fn get(client: &Client, endpoint: &Endpoint, path: &str) -> Result<Response<Bytes>, Error> {
    let request = Request::get(format!("{}://{endpoint}{path}", client.scheme()));
    let request = request.body(Bytes::new()).map_err(|_| Error::Invalid("the URL is malformed"))?;
    let bounds = Bounds { timeout: limits::PROBE_TIMEOUT, bytes_max: limits::BUILD_BYTES_MAX };
    client.fetch(request, bounds).await
}

/// Reads RavenDB's response. Only a short version passes, so that this call cannot be used to read other services.
fn ravendb_build(body: &[u8]) -> Option<GetRemoteBuildResponse> {
    let json: serde_json::Value = serde_json::from_slice(body).ok()?;
    let version = json.get("FullVersion")?.as_str()?;
    let is_version = version.len() <= limits::VERSION_BYTES_MAX
        && version.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-".contains(&byte));
    let build = json.get("BuildVersion")?.as_u64()?;
    is_version.then(|| GetRemoteBuildResponse {
        product: "RavenDB".to_owned(),
        version: version.to_owned(),
        build,
        ..GetRemoteBuildResponse::default()
    })
}
