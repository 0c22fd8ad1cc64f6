//! Server reflection, v1 and v1alpha, for callers with a registered certificate. It describes only the client-facing
//! services.

use std::{convert::Infallible, sync::Arc, task};

use futures::future::BoxFuture;
use prost::Message as _;
use prost_types::FileDescriptorSet;
use rookery_authz::ServerOperation;
use tonic::{body::Body, server::NamedService};
use tonic_reflection::server::{
    Builder, Error,
    v1::{ServerReflection as V1, ServerReflectionServer as V1Server},
    v1alpha::{ServerReflection as V1Alpha, ServerReflectionServer as V1AlphaServer},
};
use tower::Service;

use crate::{Edge, streams};

/// The packages in `proto/internal`. No public file imports them.
const INTERNAL_PACKAGES: [&str; 3] = ["rookery.admin.v1", "rookery.log.v1", "rookery.peer.v1"];

/// Returns the public .proto files, and those of `google.rpc`, with which tools decode the details of errors.
fn files() -> Result<FileDescriptorSet, Error> {
    let mut all = FileDescriptorSet::decode(rookery_proto::DESCRIPTORS)?;
    all.file.retain(|file| !INTERNAL_PACKAGES.contains(&file.package()));
    for mut file in FileDescriptorSet::decode(tonic_types::pb::FILE_DESCRIPTOR_SET)?.file {
        // Under another name than the usual one, a file would collide with the copy that a client already has.
        if file.package() == "google.rpc" && !file.name().contains('/') {
            file.name = Some(format!("google/rpc/{}", file.name()));
        }
        all.file.push(file);
    }
    Ok(all)
}

fn builder<'b>() -> Result<Builder<'b>, Error> {
    Ok(Builder::configure()
        .register_file_descriptor_set(files()?)
        .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET))
}

/// Returns the reflection service v1.
///
/// # Errors
/// Fails if the descriptors cannot be decoded.
pub fn v1(edge: &Arc<Edge>) -> Result<RegistrationGuard<V1Server<impl V1>>, Error> {
    Ok(RegistrationGuard { edge: edge.clone(), inner: builder()?.build_v1()? })
}

/// Returns the reflection service v1alpha, which some clients still try first.
///
/// # Errors
/// Fails if the descriptors cannot be decoded.
pub fn v1alpha(edge: &Arc<Edge>) -> Result<RegistrationGuard<V1AlphaServer<impl V1Alpha>>, Error> {
    Ok(RegistrationGuard { edge: edge.clone(), inner: builder()?.build_v1alpha()? })
}

/// Wraps a service so that it requires a registered certificate.
#[derive(Clone)]
pub struct RegistrationGuard<S> {
    edge: Arc<Edge>,
    inner: S,
}

impl<S: NamedService> NamedService for RegistrationGuard<S> {
    const NAME: &'static str = S::NAME;
}

impl<S> Service<axum::extract::Request> for RegistrationGuard<S>
where
    S: Service<axum::extract::Request, Response = http::Response<Body>, Error = Infallible>
        + Clone
        + Send
        + 'static,
    S::Future: Send,
{
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn poll_ready(
        &mut self,
        context: &mut task::Context<'_>,
    ) -> task::Poll<Result<(), Infallible>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, request: axum::extract::Request) -> Self::Future {
        let edge = self.edge.clone();
        let fresh = self.inner.clone();
        let mut ready = std::mem::replace(&mut self.inner, fresh);
        Box::pin(async move {
            let decided =
                edge.decide_extensions(request.extensions(), ServerOperation::ViewBuild).await;
            let extensions = request.extensions().clone();
            match decided {
                Ok(_) => ready.call(request).await.map(|response| {
                    response.map(|body| {
                        streams::judged(edge, extensions, ServerOperation::ViewBuild, body)
                    })
                }),
                Err(status) => Ok(status.into_http()),
            }
        })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn descriptors_are_complete_and_omit_peer_and_admin_services() {
        let shown = files().unwrap().file;
        let names: BTreeSet<_> = shown.iter().map(|file| file.name()).collect();
        for file in &shown {
            for import in &file.dependency {
                assert!(names.contains(import.as_str()), "{} imports {import}", file.name());
            }
            for service in &file.service {
                let package = file.package();
                assert!(
                    !["rookery.peer.v1", "rookery.admin.v1"].contains(&package),
                    "{package}.{} is shown",
                    service.name()
                );
            }
        }
        assert!(shown.iter().any(|file| file.package() == "rookery.audit.v1"));
        assert!(names.contains("google/rpc/error_details.proto"));
    }
}
