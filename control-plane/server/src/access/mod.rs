//! Access: where clients and tools begin. Discover answers who routes; Login gives users their tickets; Admin is forwarded
//! to whoever holds the control lease.
//!
//! ```text
//! call --> caller (who; `review` asks Kubernetes) --> discover | login | guard (may it? `acts`) --> forward
//! ```
//!
//! An access process that starts without metadata learns the cluster's name from a router. It reports ready only if that
//! router cannot reach metadata either, so a rolling update stops at an access process that alone is cut off.

/// Hands every admin call, with its request and its answer, to a macro.
macro_rules! admin_calls {
    ($each:ident) => {
        $each! {
            apply: ApplyRequest -> ApplyResponse;
            get: GetObjectsRequest -> GetObjectsResponse;
            delete: DeleteObjectRequest -> DeleteObjectResponse;
            undelete: UndeleteTableRequest -> DeleteObjectResponse;
            status: Empty -> StatusResponse;
            read_usage: ReadUsageRequest -> ReadUsageResponse;
            change_plan: ChangePlanRequest -> ChangePlanResponse;
            exchange_links: ExchangeLinksRequest -> ExchangeLinksResponse;
            change_link: ChangeLinkRequest -> ChangeLinkResponse;
            acquire_disruption: AcquireDisruptionRequest -> DisruptionResponse;
            disruption_status: DisruptionStatusRequest -> DisruptionResponse;
            release_disruption: ReleaseDisruptionRequest -> DisruptionResponse;
            list_disruptions: Empty -> ListDisruptionsResponse;
            plan_rollout: PlanRolloutRequest -> PlanRolloutResponse;
            set_store: SetStoreRequest -> SetStoreResponse;
            compact_store: CompactStoreRequest -> CompactResponse;
            move_replica: MoveReplicaRequest -> MoveReplicaResponse;
            reshape_shard: ReshapeShardRequest -> ReshapeShardResponse;
            recover_shards: RecoverShardsRequest -> RecoverShardsResponse;
            explain: ExplainRequest -> ExplainResponse;
            verify_cold_backup: Empty -> VerifyColdBackupResponse;
            intercept: InterceptRequest -> InterceptResponse;
            meta_members: Empty -> MetaMembersResponse;
            change_meta_members: ChangeMetaMembersRequest -> MetaMembersResponse;
            change_access: ChangeAccessRequest -> ChangeAccessResponse;
            read_audit: ReadAuditRequest -> ReadAuditResponse;
        }
    };
}

mod acts;
mod caller;
mod config;
mod conversions;
mod discover;
mod forward;
mod guard;
mod identity;
mod login;
mod probe;
mod reports;
mod review;

pub use config::{Config, KubernetesConfig};

pub(crate) use caller::{Caller, Callers};
pub(crate) use guard::Guard;

use crate::client::MetaClient;
use crate::running::{Bound, QUESTION_BYTES_MAX, Shell};
use crate::{Running, ServerError};
use discover::Discover;
use forward::Forward;
use futures::future::BoxFuture;
use login::{Login, WithTicket};
use review::Reviewer;
use std::sync::Arc;
use tonic::{Request, Response, Status};
use undb_proto::v1;
use undb_proto::v1::access_server::AccessServer;
use undb_proto::v1::admin_server::AdminServer;
use undb_proto::v1::conversions_server::ConversionsServer;
use undb_proto::v1::tickets_server::TicketsServer;
use undb_runtime::Shutdown;
use undb_runtime::listen::Peer;
use undb_runtime::rpc::{MESSAGE_BYTES_MAX, Routes};

/// Starts access on its own listener.
pub fn start(config: Config, shutdown: Shutdown) -> BoxFuture<'static, Result<Running, ServerError>> {
    Box::pin(async move {
        config.validate()?;
        let tokens = [&config.token_file, &config.admin_token_file];
        let bound = Bound::open(&config.listen, &None, tokens, &config.tls, shutdown).await?;
        let shell = &bound.shell;
        let meta = MetaClient::start(&config.meta, shell.credentials.clone(), &shell.tasks)?;
        let reviewer = config.kubernetes.as_ref().map(Reviewer::open).transpose()?.map(Arc::new);
        let callers = Callers { reviewer, ..Callers::start("access", meta, &shell.tasks) };
        let admin =
            AdminServer::new(Guard::passing_on(&callers, Forward::new(&callers, shell.credentials.clone())))
                .max_decoding_message_size(MESSAGE_BYTES_MAX)
                .max_encoding_message_size(MESSAGE_BYTES_MAX);
        let (meta, credentials) = (callers.meta.clone(), shell.credentials.clone());
        let forwarder = reports::ReportForwarder::new(meta.clone(), credentials.clone());
        let (identity, routers) =
            (crate::report::describe("access", &shell.advertise), config.routers.clone());
        let routes = add_to(Routes::default(), config, &callers, shell)
            .add_service(callers.before(admin, &shell.admin));
        let routes = crate::report::add_to(routes, forwarder, &callers, shell);
        let probing = probe::keep(
            identity,
            routers,
            meta,
            credentials,
            shell.readiness.clone(),
            shell.concerns.clone(),
        );
        shell.tasks.spawn_until_end("access-probe", probing);
        Ok(bound.serve(routes))
    })
}

/// Adds Discover, Login and Conversions. Admin is added by whoever knows where it is.
pub(crate) fn add_to(routes: Routes, config: Config, callers: &Callers, shell: &Shell) -> Routes {
    let meta = callers.meta.clone();
    let borrowed = identity::Borrowed::default();
    let asks =
        identity::borrow(borrowed.clone(), config.routers.clone(), meta.clone(), shell.credentials.clone());
    shell.tasks.spawn_until_end("access-identity", asks);
    // Not while routers reach metadata, though Discover answers then: a roll would go on with processes that cannot.
    let (known, word) = (meta.clone(), borrowed.clone());
    shell.readiness.register("access", move || {
        match known.seen().borrow().begun || word.is_metadata_away() {
            true => Ok(()),
            false => {
                Err("metadata has not been loaded yet; check that the metadata members are running".into())
            }
        }
    });
    let limits = callers.limits.clone();
    let ticket_ms = u64::from(config.ticket_seconds) * 1000;
    let login = Login { callers: callers.clone(), limits: limits.clone(), ticket_ms };
    let tickets = TicketsServer::new(login.clone()).max_decoding_message_size(QUESTION_BYTES_MAX);
    let conversions = ConversionsServer::new(conversions::Conversions(login.clone()));
    let service = AccessServer::new(WithTicket(login, Access(Discover { config, meta, borrowed, limits })))
        .max_decoding_message_size(QUESTION_BYTES_MAX);
    routes
        .add_service(callers.before(service, &shell.check))
        .add_service(callers.before(tickets, &shell.check))
        .add_service(callers.before(conversions, &shell.check))
}

struct Access(Discover);

#[tonic::async_trait]
impl v1::access_server::Access for Access {
    async fn discover(
        &self,
        request: Request<v1::DiscoverRequest>,
    ) -> Result<Response<v1::DiscoverResponse>, Status> {
        let peer = request.extensions().get::<Peer>().cloned();
        let caller = Caller::of(&request)?;
        let tenant = caller.user().map(|user| user.tenant.as_str());
        Ok(Response::new(self.0.answer(tenant, peer.as_ref(), request.into_inner()).await))
    }
}
