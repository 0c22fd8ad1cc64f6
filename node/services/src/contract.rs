//! Connects the handlers to the RPCs and their access rules in the `.proto` files.
//!
//! A missing handler, or a handler with the wrong signature, is a compile error.

use std::{pin::Pin, sync::Arc};

use axum::Router;
use futures::Stream;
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
        #[tonic::async_trait]
        impl rookery_proto::$area::v1::$server_module::$service for super::$module::Service {
            $(async fn $s_method(
                &self,
                request: Request<rookery_proto::$area::v1::$s_request>,
            ) -> Result<Response<rookery_proto::$area::v1::$s_response>, Status> {
                let call = self.services().decide(request, ServerOperation::$s_operation).await?;
                Self::$s_method(self, call).await.map(Response::new)
            })*

            $(async fn $d_method(
                &self,
                request: Request<rookery_proto::$area::v1::$d_request>,
            ) -> Result<Response<rookery_proto::$area::v1::$d_response>, Status> {
                let operation = DatabaseOperation::$d_operation;
                let call = self.services().decide_database(request, operation).await?;
                Hints::of(self.services(), &call).add_to(Self::$d_method(self, call).await.map(Response::new))
            })*

            $(async fn $r_method(
                &self,
                request: Request<rookery_proto::$area::v1::$r_request>,
            ) -> Result<Response<rookery_proto::$area::v1::$r_response>, Status> {
                let operation = DatabaseOperation::$r_operation;
                let call = self.services().decide_database(request, operation).await?;
                Hints::of(self.services(), &call).add_to(self.services().read(call).await)
            })*

            $(async fn $a_method(
                &self,
                request: Request<rookery_proto::$area::v1::$a_request>,
            ) -> Result<Response<rookery_proto::$area::v1::$a_response>, Status> {
                let call = self.services().identify(request).await?;
                Self::$a_method(self, call).await.map(Response::new)
            })*

            $(
                type $t_stream = Answers<rookery_proto::$area::v1::$t_response>;

                async fn $t_method(
                    &self,
                    request: Request<rookery_proto::$area::v1::$t_request>,
                ) -> Result<Response<Self::$t_stream>, Status> {
                    let call = self.services().decide(request, ServerOperation::$t_operation).await?;
                    Self::$t_method(self, call).await.map(Response::new)
                }
            )*

            $(
                type $b_stream = Answers<rookery_proto::$area::v1::$b_response>;

                async fn $b_method(
                    &self,
                    request: Request<rookery_proto::$area::v1::$b_request>,
                ) -> Result<Response<Self::$b_stream>, Status> {
                    let services = self.services();
                    let (request, operation) = stream_operation!($b_rule $b_operation, request, ListDocuments);
                    let call = services.decide_database(request, operation).await?;
                    let stream = DatabaseStream::open(&services.edge, &services.stream_slots, &call)?;
                    Hints::of(self.services(), &call).add_to(Self::$b_method(self, call).await.map(|messages| stream.respond(messages)))
                }
            )*

            $(
                type $x_stream = Answers<rookery_proto::$area::v1::$x_response>;

                async fn $x_method(
                    &self,
                    request: Request<Streaming<rookery_proto::$area::v1::$x_request>>,
                ) -> Result<Response<Self::$x_stream>, Status> {
                    let (request, operation) = stream_operation!($x_rule $x_operation, request, BatchWrite);
                    let (services, extensions) = (self.services(), request.into_parts().1);
                    let (first, rest) =
                        Requests::<rookery_proto::$area::v1::$x_request>::open(&services.edge, extensions, operation).await?;
                    let stream = DatabaseStream::open(&services.edge, &services.stream_slots, &first.call)?;
                    Self::$x_method(self, first.call, rest).await.map(|messages| stream.respond(messages))
                }
            )*

            $(async fn $o_method(
                &self,
                request: Request<rookery_proto::$area::v1::$o_request>,
            ) -> Result<Response<rookery_proto::$area::v1::$o_response>, Status> {
                Self::$o_method(self, request.into_inner()).await.map(Response::new)
            })*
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
