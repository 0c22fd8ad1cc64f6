//! Exports the public certificates of all nodes in one file, for registration in another cluster.

use std::collections::BTreeMap;

use rookery_authz::ServerOperation;
use rookery_base::names::Thumbprint;
use rookery_edge::{Edge, convert, decision::CallContext};
use rookery_pki::certificates;
use rookery_proto::security::v1::{
    ExportServerCertificatesRequest, ExportServerCertificatesResponse,
};
use tonic::Status;

use crate::security::package;

/// Exports all members' certificates, without duplicates or private keys. Includes the current certificate of this node
/// if it is not the registered one.
///
/// # Errors
/// Fails if the password is invalid, or the node is busy.
pub(super) async fn server_certificates(
    edge: &Edge,
    context: &CallContext,
    request: ExportServerCertificatesRequest,
) -> Result<ExportServerCertificatesResponse, Status> {
    let password = package::password(request.password)?;
    edge.audited(context, ServerOperation::ExportServerCertificates, "", "").await?;
    let certificates = certificates_of(edge, context);
    let pem = certificates.values().map(|der| certificates::certificate_pem(der)).collect();
    let thumbprints = certificates.values().map(|der| Thumbprint::of(der).to_string()).collect();
    let packing = move || {
        let entries = certificates.iter().map(|(alias, der)| (alias.as_str(), der.as_slice()));
        certificates::collection(entries, &password)
    };
    let pfx = edge.work.run(packing).await?;
    let pfx = pfx.map_err(|error| convert::internal("Could not export the certificates", error))?;
    let file_name =
        format!("{}-servers.pfx", certificates::file_stem(&context.registry.cluster_id));
    Ok(ExportServerCertificatesResponse { pfx, pem, thumbprints, file_name })
}

/// Returns the certificates by node name. If this node presents a certificate other than the registered one, both are
/// included.
fn certificates_of(edge: &Edge, context: &CallContext) -> BTreeMap<String, Vec<u8>> {
    let registry = &context.registry;
    let mut found = BTreeMap::new();
    for node in registry.nodes() {
        let thumbprint = Thumbprint::from_bytes(&node.thumbprint).ok();
        if let Some(known) = thumbprint.and_then(|thumbprint| registry.certificate(&thumbprint)) {
            found.insert(node.name.clone(), known.der.to_vec());
        }
    }
    let own = edge.node.identity.load();
    if !found.values().any(|der| der.as_slice() == own.certificate_der().as_ref()) {
        found.insert(format!("{} (presented)", edge.node.name), own.certificate_der().to_vec());
    }
    found
}
