//! Access: where clients and tools begin. Discover answers who routes; Admin is forwarded to whoever
//! holds the control lease.

mod config;
mod discover;
mod forward;
mod identity;

pub use config::Config;

use crate::client::MetaClient;
use crate::running::{Bound, QUESTION_BYTES_MAX, Shell};
use crate::{Running, ServerError};
use discover::{Discover, Limits};
use forward::Forward;
use tonic::service::interceptor::InterceptedService;
use tonic::{Request, Response, Status};
use undb_proto::v1;
use undb_proto::v1::access_server::AccessServer;
use undb_proto::v1::admin_server::AdminServer;
use undb_runtime::Shutdown;
use undb_runtime::listen::Peer;
use undb_runtime::rpc::{MESSAGE_BYTES_MAX, Routes};

/// Starts access on its own listener.
pub async fn start(config: Config, shutdown: Shutdown) -> Result<Running, ServerError> {
    config.validate()?;
    let tokens = [&config.token_file, &config.admin_token_file];
    let bound = Bound::open(&config.listen, &None, tokens, &config.tls, shutdown).await?;
    let shell = &bound.shell;
    let meta = MetaClient::start(&config.meta, shell.credentials.clone(), &shell.tasks)?;
    let admin = AdminServer::new(Forward::new(meta.clone(), shell.credentials.clone()))
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX);
    let routes = add_to(Routes::default(), config, meta, shell)
        .add_service(InterceptedService::new(admin, shell.admin.clone()));
    Ok(bound.serve(routes))
}

/// Adds Discover. Admin is added by whoever knows where it is.
pub(crate) fn add_to(routes: Routes, config: Config, meta: MetaClient, shell: &Shell) -> Routes {
    let borrowed = identity::Borrowed::default();
    let asks =
        identity::borrow(borrowed.clone(), config.routers.clone(), meta.clone(), shell.credentials.clone());
    shell.tasks.spawn_until_end("access-identity", asks);
    // Not while routers reach metadata, though Discover answers then: a roll would go on with processes that cannot.
    let (known, word) = (meta.clone(), borrowed.clone());
    shell.readiness.register("access", move || {
        match known.seen().borrow().begun || word.is_metadata_away() {
            true => Ok(()),
            false => Err("metadata was not heard of yet; check that its members run".into()),
        }
    });
    let limits = Limits::new(meta.clone());
    let service = AccessServer::new(Access(Discover { config, meta, borrowed, limits }))
        .max_decoding_message_size(QUESTION_BYTES_MAX);
    routes.add_service(InterceptedService::new(service, shell.check.clone()))
}

struct Access(Discover);

#[tonic::async_trait]
impl v1::access_server::Access for Access {
    async fn discover(
        &self,
        request: Request<v1::DiscoverRequest>,
    ) -> Result<Response<v1::DiscoverResponse>, Status> {
        let peer = request.extensions().get::<Peer>().cloned();
        Ok(Response::new(self.0.answer(None, peer.as_ref(), request.into_inner()).await))
    }
}
