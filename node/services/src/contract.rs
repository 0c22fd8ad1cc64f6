//! Connects the handlers to the RPCs and their access rules in the `.proto` files.
//!
//! A missing handler, or a handler with the wrong signature, is a compile error.

use std::{pin::Pin, sync::Arc};

use axum::Router;
use futures::{Stream, future::BoxFuture};
use rookery_authz::{DatabaseOperation, ServerOperation};
use rookery_edge::{
    database_streams::DatabaseStream,
    decision::AlsoRequires,
    grpc::{Endpoints, with},
    request_streams::Requests,
};
use tonic::{Request, Response, Status, Streaming, codec::CompressionEncoding};

use super::{Services, hints::Hints};
use crate::limits;

/// A stream of responses.
pub(crate) type Answers<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

/// Configures compression and the maximum message sizes of a service. `edge/rpcs.rs` sets lower per-RPC request limits.
macro_rules! bounded {
    ($server:path, $service:expr) => {
        <$server>::new($service)
            .max_decoding_message_size(limits::MESSAGE_BYTES_MAX)
            .max_encoding_message_size(limits::MESSAGE_BYTES_MAX)
            .accept_compressed(CompressionEncoding::Gzip)
            .send_compressed(CompressionEncoding::Gzip)
    };
}

/// Returns the database operation of a stream. A stream with a server rule needs that operation in every decision, and
/// accesses its database with `$access`.
macro_rules! stream_operation {
    (Database $operation:ident, $request:ident, $access:ident) => {
        ($request, DatabaseOperation::$operation)
    };
    (Server $operation:ident, $request:ident, $access:ident) => {{
        let mut request = $request;
        request.extensions_mut().insert(AlsoRequires(ServerOperation::$operation));
        (request, DatabaseOperation::$access)
    }};
}

/// Implements a method of a tonic service.
///
/// `#[async_trait]` would put the future into a function with lifetime bounds. The compiler does not cache its proofs
/// there, so it would check that all of the node's types are `Send` again for each RPC, which takes minutes (ADR 45).
macro_rules! method {
    ($module:ident::$name:ident($service:ident, $request:ident: $input:ty) -> $output:ty $body:block) => {
        fn $name<'service: 'future, 'future>(
            &'service self,
            request: Request<$input>,
        ) -> BoxFuture<'future, Result<Response<$output>, Status>> {
            fn serve(
                $service: &super::$module::Service,
                $request: Request<$input>,
            ) -> BoxFuture<'_, Result<Response<$output>, Status>> {
                Box::pin(async move $body)
            }
            serve(self, request)
        }
    };
}

macro_rules! contract {
    ($($area:ident $module:ident $service:ident $server_module:ident $server:ident $client_module:ident $client:ident {
        $($lists:tt)*
    })*) => {
        $(contract!(@service $area $module $service $server_module $($lists)*);)*

        /// Returns the services of the client listener.
        pub fn of_clients(services: &Arc<Services>) -> Endpoints {
            let mut endpoints = Endpoints::default();
            $(contract!(@client $area $module $server_module $server endpoints services);)*
            endpoints
        }
    };
    // Consensus handles the calls between members.
    (@service peer $($rest:tt)*) => {};
    (@service $area:ident $module:ident $service:ident $server_module:ident
        server {
            $(
                $(#[$s_doc:meta])* $s_method:ident $s_request:ident $s_response:ident $s_operation:ident $s_stream:ident
                $s_name:literal $s_bytes:literal $s_secret:literal;
            )*
        }
        database {
            $(
                $(#[$d_doc:meta])* $d_method:ident $d_request:ident $d_response:ident $d_operation:ident $d_stream:ident
                $d_name:literal $d_bytes:literal $d_secret:literal;
            )*
        }
        reads {
            $(
                $(#[$r_doc:meta])* $r_method:ident $r_request:ident $r_response:ident $r_operation:ident $r_stream:ident
                $r_name:literal $r_bytes:literal $r_secret:literal;
            )*
        }
        always {
            $(
                $(#[$a_doc:meta])* $a_method:ident $a_request:ident $a_response:ident $a_operation:ident $a_stream:ident
                $a_name:literal $a_bytes:literal $a_secret:literal;
            )*
        }
        streams {
            $(
                $(#[$t_doc:meta])* $t_method:ident $t_request:ident $t_response:ident $t_operation:ident $t_stream:ident
                $t_name:literal $t_bytes:literal $t_secret:literal;
            )*
        }
        database_streams {
            $(
                $(#[$b_doc:meta])* $b_rule:ident
                $b_method:ident $b_request:ident $b_response:ident $b_operation:ident $b_stream:ident
                $b_name:literal $b_bytes:literal $b_secret:literal;
            )*
        }
        duplex {
            $(
                $(#[$x_doc:meta])* $x_rule:ident
                $x_method:ident $x_request:ident $x_response:ident $x_operation:ident $x_stream:ident
                $x_name:literal $x_bytes:literal $x_secret:literal;
            )*
        }
        owner {
            $(
                $(#[$o_doc:meta])* $o_method:ident $o_request:ident $o_response:ident $o_operation:ident $o_stream:ident
                $o_name:literal $o_bytes:literal $o_secret:literal;
            )*
        }
        peer {}
    ) => {
        impl rookery_proto::$area::v1::$server_module::$service for super::$module::Service {
            $(method!($module::$s_method(service, request: rookery_proto::$area::v1::$s_request)
                -> rookery_proto::$area::v1::$s_response {
                let call = service.services().decide(request, ServerOperation::$s_operation).await?;
                service.$s_method(call).await.map(Response::new)
            });)*

            $(method!($module::$d_method(service, request: rookery_proto::$area::v1::$d_request)
                -> rookery_proto::$area::v1::$d_response {
                let call = service.services().decide_database(request, DatabaseOperation::$d_operation).await?;
                Hints::of(service.services(), &call).add_to(service.$d_method(call).await.map(Response::new))
            });)*

            $(method!($module::$r_method(service, request: rookery_proto::$area::v1::$r_request)
                -> rookery_proto::$area::v1::$r_response {
                let services = service.services();
                let call = services.decide_database(request, DatabaseOperation::$r_operation).await?;
                Hints::of(services, &call).add_to(services.read(call).await)
            });)*

            $(method!($module::$a_method(service, request: rookery_proto::$area::v1::$a_request)
                -> rookery_proto::$area::v1::$a_response {
                let call = service.services().identify(request).await?;
                service.$a_method(call).await.map(Response::new)
            });)*

            $(type $t_stream = Answers<rookery_proto::$area::v1::$t_response>;)*
            $(method!($module::$t_method(service, request: rookery_proto::$area::v1::$t_request)
                -> Answers<rookery_proto::$area::v1::$t_response> {
                let call = service.services().decide(request, ServerOperation::$t_operation).await?;
                service.$t_method(call).await.map(Response::new)
            });)*

            $(type $b_stream = Answers<rookery_proto::$area::v1::$b_response>;)*
            $(method!($module::$b_method(service, request: rookery_proto::$area::v1::$b_request)
                -> Answers<rookery_proto::$area::v1::$b_response> {
                let services = service.services();
                let (request, operation) = stream_operation!($b_rule $b_operation, request, ListDocuments);
                let call = services.decide_database(request, operation).await?;
                let stream = DatabaseStream::open(&services.edge, &services.stream_slots, &call)?;
                Hints::of(services, &call).add_to(service.$b_method(call).await.map(|messages| stream.respond(messages)))
            });)*

            $(type $x_stream = Answers<rookery_proto::$area::v1::$x_response>;)*
            $(method!($module::$x_method(service, request: Streaming<rookery_proto::$area::v1::$x_request>)
                -> Answers<rookery_proto::$area::v1::$x_response> {
                let (request, operation) = stream_operation!($x_rule $x_operation, request, BatchWrite);
                let (services, extensions) = (service.services(), request.into_parts().1);
                let (first, rest) =
                    Requests::<rookery_proto::$area::v1::$x_request>::open(&services.edge, extensions, operation).await?;
                let stream = DatabaseStream::open(&services.edge, &services.stream_slots, &first.call)?;
                service.$x_method(first.call, rest).await.map(|messages| stream.respond(messages))
            });)*

            $(method!($module::$o_method(service, request: rookery_proto::$area::v1::$o_request)
                -> rookery_proto::$area::v1::$o_response {
                service.$o_method(request.into_inner()).await.map(Response::new)
            });)*
        }
    };
    (@client peer $($rest:tt)*) => {};
    (@client admin $($rest:tt)*) => {};
    (@client $area:ident $module:ident $server_module:ident $server:ident $endpoints:ident $services:ident) => {
        let service = super::$module::Service::new($services);
        let service = bounded!(rookery_proto::$area::v1::$server_module::$server<_>, service);
        $endpoints.add(service);
    };
}

rookery_proto::rpcs!(contract);

/// Returns a router with the admin socket service.
pub fn of_admin_socket(services: &Arc<Services>) -> Router {
    let service = super::admin::Service::new(services);
    with(
        Router::new(),
        bounded!(rookery_proto::admin::v1::admin_service_server::AdminServiceServer<_>, service),
    )
}
