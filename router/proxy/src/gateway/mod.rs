//! The gRPC gateway (docs/develop/gateway.md). Its keys are those of the SDK, and not those of the Redis protocol.
//!
//! ```text
//! admit.rs    authentication, tenant limits, metrics and tracing around each call
//! caller.rs   what a caller may open, read, write and hold in memory
//! catalog.rs  creating, listing and deleting tables, with the caller's own token
//! deadline.rs ends a write before its client stops waiting
//! reads.rs    gets and scans, also of snapshots
//! gets.rs     the stream of gets
//! writes.rs   writes and commits
//! watch.rs    change streams
//! ```

mod admit;
mod caller;
mod catalog;
mod deadline;
mod gets;
mod reads;
mod watch;
mod writes;

pub use catalog::AccessService;

use crate::Failure;
use crate::idempotent::WriteError;
use crate::server::Shared;
use crate::snapshots;
use caller::Caller;
use futures::stream::BoxStream;
use std::sync::Arc;
use tokio::net::TcpListener;
use tonic::{Request, Response, Status, Streaming};
use tonic_health::ServingStatus;
use undb_front::Refusal;
use undb_gateway::v1::gateway_server::{Gateway, GatewayServer, SERVICE_NAME};
use undb_gateway::v1::{self as gw, mutation::Operation};
use undb_runtime::{RuntimeError, Shutdown, Tls, rpc};
use undb_sdk::{Error, Kind, gateway_wire as wire};
use undb_types::{TRANSACTION_BYTES_MAX, VALUE_BYTES_MAX};

/// Enough for the largest value, and a condition on one as large.
const REQUEST_BYTES_MAX: usize = 2 * VALUE_BYTES_MAX + (1 << 20);
/// Enough for the largest transaction's mutations, and as many bytes of checks.
const COMMIT_BYTES_MAX: usize = 2 * TRANSACTION_BYTES_MAX;

/// Serves the gateway until the shutdown. The health and reflection services need no token.
pub async fn serve(
    listener: TcpListener,
    tls: Option<Tls>,
    shared: Arc<Shared>,
    cluster_id: String,
    access: AccessService,
    shutdown: Shutdown,
) -> Result<(), RuntimeError> {
    let (reporter, health) = tonic_health::server::health_reporter();
    reporter.set_service_status(SERVICE_NAME, ServingStatus::Serving).await;
    let reflection = || {
        tonic_reflection::server::Builder::configure()
            .register_encoded_file_descriptor_set(undb_gateway::DESCRIPTOR)
            .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
    };
    let failed = |error: tonic_reflection::server::Error| RuntimeError::Serve(error.to_string());
    let gateway =
        GatewayServer::new(Service { cluster_id, access }).max_decoding_message_size(REQUEST_BYTES_MAX);
    let routes = rpc::Routes::new(admit::Admitted { gateway, shared })
        .add_service(health)
        .add_service(reflection().build_v1().map_err(failed)?)
        .add_service(reflection().build_v1alpha().map_err(failed)?);
    let report_shutdown = async {
        shutdown.begun().await;
        for service in ["", SERVICE_NAME] {
            reporter.set_service_status(service, ServingStatus::NotServing).await;
        }
        std::future::pending().await
    };
    tokio::select! {
        biased;
        never = report_shutdown => never,
        served = rpc::serve_over(listener, tls, routes, shutdown.clone()) => served,
    }
}

/// Why a call failed.
#[derive(Clone, Debug)]
struct CallError(Box<gw::Error>);

type Result<T, E = CallError> = std::result::Result<T, E>;

fn invalid(message: impl Into<String>) -> CallError {
    Error::InvalidArgument { message: message.into() }.into()
}

impl From<Error> for CallError {
    fn from(error: Error) -> Self {
        Self(wire::error_to_wire(&error))
    }
}

/// The proxy's own failures all occur before a write is sent.
impl From<Failure> for CallError {
    fn from(failure: Failure) -> Self {
        let (code, message) = (failure.1, failure.message().to_owned());
        let error = match code.kind() {
            Kind::Reject => Error::Rejected { code, message },
            Kind::Fatal => Error::Fatal { code, message },
            Kind::Redirect | Kind::Retry | Kind::Unknown => Error::Unavailable { code, message },
        };
        let retry_after_ms = failure.2.map_or(0, |wait| wait.as_millis().try_into().unwrap_or(u32::MAX));
        Self(Box::new(gw::Error { retry_after_ms, ..*wire::error_to_wire(&error) }))
    }
}

impl From<WriteError> for CallError {
    fn from(failure: WriteError) -> Self {
        match failure {
            WriteError::Denied(failure) => failure.into(),
            WriteError::Failed(error, next_key) => {
                Self(Box::new(gw::Error { next_key, ..*wire::error_to_wire(&error) }))
            }
        }
    }
}

impl From<Refusal> for CallError {
    fn from(refusal: Refusal) -> Self {
        Failure::from(refusal).into()
    }
}

impl From<CallError> for Status {
    fn from(error: CallError) -> Self {
        wire::status_of(&error.0)
    }
}

struct Service {
    cluster_id: String,
    access: AccessService,
}

type Reply<T> = Result<Response<T>, Status>;
type Responses<T> = BoxStream<'static, Result<T, Status>>;

fn parts<T>(request: Request<T>) -> Result<(Arc<Caller>, T), Status> {
    let (_, mut extensions, message) = request.into_parts();
    Ok((extensions.remove().ok_or_else(|| Status::internal("the call was not admitted"))?, message))
}

#[tonic::async_trait]
impl Gateway for Service {
    type StreamGetsStream = Responses<gw::StreamGetsResponse>;
    type ScanStream = Responses<gw::ScanResponse>;
    type SnapshotScanStream = Responses<gw::ScanResponse>;
    type WatchStream = Responses<gw::WatchResponse>;

    async fn describe(&self, request: Request<gw::DescribeRequest>) -> Reply<gw::DescribeResponse> {
        let (caller, request) = parts(request)?;
        let described = reads::describe(&caller, &request.table).await?;
        Ok(Response::new(gw::DescribeResponse { cluster_id: self.cluster_id.clone(), ..described }))
    }

    async fn get(&self, request: Request<gw::GetRequest>) -> Reply<gw::GetResponse> {
        let (caller, request) = parts(request)?;
        Ok(Response::new(reads::get(&caller, request, None).await?))
    }

    async fn multi_get(&self, request: Request<gw::MultiGetRequest>) -> Reply<gw::MultiGetResponse> {
        let (caller, request) = parts(request)?;
        Ok(Response::new(reads::multi_get(&caller, request, None).await?))
    }

    async fn stream_gets(
        &self,
        request: Request<Streaming<gw::StreamGetsRequest>>,
    ) -> Reply<Self::StreamGetsStream> {
        let (caller, requests) = parts(request)?;
        Ok(Response::new(gets::stream(caller, requests)))
    }

    async fn put(&self, request: Request<gw::PutRequest>) -> Reply<gw::WriteResponse> {
        let (
            caller,
            gw::PutRequest {
                table,
                key,
                sort_key,
                value,
                expiry,
                condition,
                return_previous,
                idempotency_key,
            },
        ) = parts(request)?;
        let operation = Some(Operation::Put(gw::mutation::Put { value, expiry, kind: 0 }));
        let mutation = gw::Mutation { key, sort_key, condition, return_previous, local: false, operation };
        Ok(Response::new(writes::single(&caller, table, mutation, idempotency_key).await?))
    }

    async fn delete(&self, request: Request<gw::DeleteRequest>) -> Reply<gw::WriteResponse> {
        let (caller, gw::DeleteRequest { table, key, sort_key, condition, return_previous, idempotency_key }) =
            parts(request)?;
        let operation = Some(Operation::Delete(Default::default()));
        let mutation = gw::Mutation { key, sort_key, condition, return_previous, local: false, operation };
        Ok(Response::new(writes::single(&caller, table, mutation, idempotency_key).await?))
    }

    async fn increment(&self, request: Request<gw::IncrementRequest>) -> Reply<gw::WriteResponse> {
        let (
            caller,
            gw::IncrementRequest { table, key, sort_key, by, initial, ttl_ms, condition, idempotency_key },
        ) = parts(request)?;
        let operation = Some(Operation::Increment(gw::mutation::Increment { by, initial, ttl_ms }));
        let mutation = gw::Mutation { key, sort_key, condition, operation, ..Default::default() };
        Ok(Response::new(writes::single(&caller, table, mutation, idempotency_key).await?))
    }

    async fn set_expiry(&self, request: Request<gw::SetExpiryRequest>) -> Reply<gw::WriteResponse> {
        let (caller, gw::SetExpiryRequest { table, key, sort_key, expiry, condition, idempotency_key }) =
            parts(request)?;
        let operation = Some(Operation::SetExpiry(expiry.unwrap_or_default()));
        let mutation = gw::Mutation { key, sort_key, condition, operation, ..Default::default() };
        Ok(Response::new(writes::single(&caller, table, mutation, idempotency_key).await?))
    }

    async fn batch(&self, request: Request<gw::BatchRequest>) -> Reply<gw::BatchResponse> {
        let (caller, request) = parts(request)?;
        Ok(Response::new(writes::batch(&caller, request).await?))
    }

    async fn commit(&self, request: Request<gw::CommitRequest>) -> Reply<gw::CommitResponse> {
        let (caller, request) = parts(request)?;
        Ok(Response::new(writes::commit(&caller, request).await?))
    }

    async fn delete_range(&self, request: Request<gw::DeleteRangeRequest>) -> Reply<gw::DeleteRangeResponse> {
        let (caller, request) = parts(request)?;
        Ok(Response::new(writes::delete_range(&caller, request).await?))
    }

    async fn scan(&self, request: Request<gw::ScanRequest>) -> Reply<Self::ScanStream> {
        let (caller, request) = parts(request)?;
        Ok(Response::new(reads::scan(caller, request, None).await?))
    }

    async fn watch(&self, request: Request<gw::WatchRequest>) -> Reply<Self::WatchStream> {
        let (caller, request) = parts(request)?;
        Ok(watch::open(caller, request).await?)
    }

    async fn open_snapshot(
        &self,
        request: Request<gw::OpenSnapshotRequest>,
    ) -> Reply<gw::OpenSnapshotResponse> {
        let (caller, request) = parts(request)?;
        let opened = snapshots::open(&caller.shared, &caller.who, &request.tables).await;
        Ok(Response::new(gw::OpenSnapshotResponse { snapshot: opened.map_err(CallError::from)? }))
    }

    async fn renew_snapshot(
        &self,
        request: Request<gw::RenewSnapshotRequest>,
    ) -> Reply<gw::RenewSnapshotResponse> {
        let (caller, request) = parts(request)?;
        snapshots::renew(&caller.shared, &caller.who, &request.snapshot).await.map_err(CallError::from)?;
        Ok(Response::new(gw::RenewSnapshotResponse {}))
    }

    async fn close_snapshot(
        &self,
        request: Request<gw::CloseSnapshotRequest>,
    ) -> Reply<gw::CloseSnapshotResponse> {
        let (caller, request) = parts(request)?;
        snapshots::close(&caller.shared, &caller.who, &request.snapshot).await.map_err(CallError::from)?;
        Ok(Response::new(gw::CloseSnapshotResponse {}))
    }

    async fn snapshot_get(&self, request: Request<gw::SnapshotGetRequest>) -> Reply<gw::GetResponse> {
        let (caller, gw::SnapshotGetRequest { snapshot, get }) = parts(request)?;
        Ok(Response::new(reads::get(&caller, get.unwrap_or_default(), Some(snapshot.as_str())).await?))
    }

    async fn snapshot_multi_get(
        &self,
        request: Request<gw::SnapshotMultiGetRequest>,
    ) -> Reply<gw::MultiGetResponse> {
        let (caller, gw::SnapshotMultiGetRequest { snapshot, multi_get }) = parts(request)?;
        Ok(Response::new(
            reads::multi_get(&caller, multi_get.unwrap_or_default(), Some(snapshot.as_str())).await?,
        ))
    }

    async fn snapshot_scan(
        &self,
        request: Request<gw::SnapshotScanRequest>,
    ) -> Reply<Self::SnapshotScanStream> {
        let (caller, gw::SnapshotScanRequest { snapshot, scan }) = parts(request)?;
        Ok(Response::new(reads::scan(caller, scan.unwrap_or_default(), Some(snapshot)).await?))
    }

    async fn create_table(&self, request: Request<gw::CreateTableRequest>) -> Reply<gw::CreateTableResponse> {
        let (admin, (caller, request)) = (self.access.as_caller(request.metadata())?, parts(request)?);
        Ok(Response::new(catalog::create(&caller, &admin, request).await?))
    }

    async fn list_tables(&self, request: Request<gw::ListTablesRequest>) -> Reply<gw::ListTablesResponse> {
        let (admin, (caller, request)) = (self.access.as_caller(request.metadata())?, parts(request)?);
        Ok(Response::new(catalog::list(&caller, &admin, request).await?))
    }

    async fn delete_table(&self, request: Request<gw::DeleteTableRequest>) -> Reply<gw::DeleteTableResponse> {
        let (admin, (caller, request)) = (self.access.as_caller(request.metadata())?, parts(request)?);
        Ok(Response::new(catalog::delete(&caller, &admin, request).await?))
    }
}
