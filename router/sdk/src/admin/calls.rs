//! One function for each RPC of the Admin service. Each returns a boxed future, so that the gRPC client is compiled
//! once here and not in each crate that awaits a call.

use futures::future::BoxFuture;
use undb_proto::v1::{self, admin_client::AdminClient};
use undb_runtime::rpc;

use super::Admin;
use crate::Result;

macro_rules! calls {
    ($($method:ident($request:ident) -> $response:ident;)*) => {$(
        pub fn $method(admin: &Admin, request: v1::$request) -> BoxFuture<'_, Result<v1::$response>> {
            Box::pin(admin.on_any(move |channel| {
                let mut client = AdminClient::new(channel).max_decoding_message_size(rpc::MESSAGE_BYTES_MAX);
                let request = Clone::clone(&request);
                Box::pin(async move {
                    let response = client.$method(request).await?.into_inner();
                    Ok((response.error.clone(), response))
                })
            }))
        }
    )*};
}

calls! {
    apply(ApplyRequest) -> ApplyResponse;
    get(GetObjectsRequest) -> GetObjectsResponse;
    delete(DeleteObjectRequest) -> DeleteObjectResponse;
    undelete(UndeleteTableRequest) -> DeleteObjectResponse;
    status(Empty) -> StatusResponse;
    read_usage(ReadUsageRequest) -> ReadUsageResponse;
    change_plan(ChangePlanRequest) -> ChangePlanResponse;
    exchange_links(ExchangeLinksRequest) -> ExchangeLinksResponse;
    change_link(ChangeLinkRequest) -> ChangeLinkResponse;
    acquire_disruption(AcquireDisruptionRequest) -> DisruptionResponse;
    disruption_status(DisruptionStatusRequest) -> DisruptionResponse;
    release_disruption(ReleaseDisruptionRequest) -> DisruptionResponse;
    list_disruptions(Empty) -> ListDisruptionsResponse;
    plan_rollout(PlanRolloutRequest) -> PlanRolloutResponse;
    set_store(SetStoreRequest) -> SetStoreResponse;
    compact_store(CompactStoreRequest) -> CompactResponse;
    move_replica(MoveReplicaRequest) -> MoveReplicaResponse;
    reshape_shard(ReshapeShardRequest) -> ReshapeShardResponse;
    recover_shards(RecoverShardsRequest) -> RecoverShardsResponse;
    explain(ExplainRequest) -> ExplainResponse;
    intercept(InterceptRequest) -> InterceptResponse;
    change_access(ChangeAccessRequest) -> ChangeAccessResponse;
    read_audit(ReadAuditRequest) -> ReadAuditResponse;
    meta_members(Empty) -> MetaMembersResponse;
    verify_cold_backup(Empty) -> VerifyColdBackupResponse;
    change_meta_members(ChangeMetaMembersRequest) -> MetaMembersResponse;
}
