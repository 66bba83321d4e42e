//! The gateway's writes.

use super::{Caller, Result, invalid, wire};
use crate::commit::Committer;
use crate::idempotent;
use crate::room::Incoming;
use futures::{FutureExt, TryFutureExt};
use prost::Message;
use undb_access::Verb;
use undb_gateway::v1 as gw;
use undb_sdk::{Batch, Error};
use undb_types::BATCH_LEN_MAX;

pub(super) async fn single(
    caller: &Caller,
    table: String,
    mutation: gw::Mutation,
    idempotency_key: Option<gw::IdempotencyKey>,
) -> Result<gw::WriteResponse> {
    let request =
        gw::BatchRequest { table, mutations: vec![mutation], idempotency_key, ..Default::default() };
    let gw::BatchResponse { applied, mut results, current, .. } = batch(caller, request).await?;
    Ok(gw::WriteResponse { applied, result: results.pop(), current })
}

pub(super) async fn batch(caller: &Caller, request: gw::BatchRequest) -> Result<gw::BatchResponse> {
    let (size, bytes) = (request.mutations.len(), request.encoded_len());
    if size > BATCH_LEN_MAX {
        return Err(Error::TooLarge { what: "mutations of a batch", size, max: BATCH_LEN_MAX }.into());
    }
    let convert = |(index, mutation)| {
        wire::mutation_from_wire(mutation).map_err(|error| {
            if size > 1 { invalid(format!("mutations[{index}]: {error}")) } else { error.into() }
        })
    };
    let batch = request.mutations.into_iter().enumerate().map(convert).collect::<Result<Batch>>()?;
    let table = caller.deadline.limit(Box::pin(caller.open(&request.table))).await?;
    let table = wire::at_site(table, request.site)?.with_deadline(caller.deadline.for_attempts());
    let table = if request.omit_versions { table.omitting_versions() } else { table };
    let table = if request.table_id == 0 { table } else { table.pinned_to(request.table_id) };
    // Every attempt checks this again, but a batch for another table must not hold this table's splits either.
    table.confirm_identity().await?;
    caller.hold(bytes)?;
    let mut incoming = Incoming::new(&caller.shared.room);
    caller.deadline.limit(incoming.grow_to(bytes).map(Ok)).await?;
    let outcome = idempotent::write(&caller.shared, &caller.who, &table, batch, request.idempotency_key)
        .await
        .map_err(|error| caller.deadline.refusal(error.into()))?;
    Ok(gw::BatchResponse { now_ms: caller.shared.now_ms(&table), ..wire::outcome_to_wire(outcome) })
}

pub(super) async fn commit(caller: &Caller, request: gw::CommitRequest) -> Result<gw::CommitResponse> {
    let mut committer =
        Committer::new(&caller.shared, &caller.who, request.checks.len() + request.writes.len())?;
    committer.deadline = caller.deadline.for_attempts();
    let bytes = request.encoded_len();
    caller.hold(bytes)?;
    let mut incoming = Incoming::new(&caller.shared.room);
    caller.deadline.limit(incoming.grow_to(bytes).map(Ok)).await?;
    for (index, token) in request.checks.iter().enumerate() {
        caller.deadline.limit(committer.add_check(index, token).err_into()).await?;
    }
    for (index, write) in request.writes.into_iter().enumerate() {
        if write.table.is_empty() {
            return Err(invalid(format!("writes[{index}]: the name of the table is missing")));
        }
        let mutation = wire::mutation_from_wire(write.mutation.unwrap_or_default())
            .map_err(|error| invalid(format!("writes[{index}]: {error}")))?;
        caller.deadline.limit(committer.add_write(&write.table, |_| mutation).err_into()).await?;
    }
    let outcome = committer
        .run(request.idempotency_key, request.return_results, request.began_ms)
        .await
        .map_err(|error| caller.deadline.refusal(error.into()))?;
    Ok(gw::CommitResponse { now_ms: committer.now_ms(), ..wire::commit_outcome_to_wire(outcome) })
}

pub(super) async fn delete_range(
    caller: &Caller,
    request: gw::DeleteRangeRequest,
) -> Result<gw::DeleteRangeResponse> {
    let span = wire::span_from_wire(request.span)?;
    if span.lacks_bounds() {
        return Err(invalid(format!(
            "span: an unset span, an empty prefix or a range without bounds would delete every record of table {:?}; set \
             `all` if you mean that, as Span.all() does in SDKs after version 0.1.2",
            request.table
        )));
    }
    // Only this step has a definite refusal. Once the deletion has begun, a part of the range may be gone.
    let table = caller.deadline.limit(Box::pin(caller.open(&request.table))).await?;
    let table = wire::at_site(table, request.site)?;
    caller.allow_range(table.name(), Verb::Write, &span.encode(table.partitioning())?).await?;
    Ok(gw::DeleteRangeResponse { deleted: table.delete_range(span).await? })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::gateway::deadline::WriteDeadline;
    use crate::room::Room;
    use crate::server::{Opener, Shared};
    use crate::tables::Tables;
    use std::sync::Arc;
    use std::time::Duration;
    use tonic::codegen::http::Request;
    use undb_runtime::TokenCheck;

    /// Runs a write whose client waits for four seconds, at a proxy that never finishes opening a table.
    async fn assert_refused_in_time<T>(write: impl AsyncFnOnce(&Caller) -> Result<T>) {
        let open: Opener = Box::new(|_| std::future::pending().boxed());
        let tables = Tables::new(&["default".to_owned()]);
        let shared = Arc::new(Shared::new(TokenCheck::new(None), tables, 10, Room::new(u64::MAX), open));
        let request = Request::builder().header("grpc-timeout", "4S").body(()).expect("a request");
        let (head, ()) = request.into_parts();
        let caller = Caller::admit(shared, &head, WriteDeadline::of(&head.headers)).await.expect("admitted");
        let answer = tokio::time::timeout(Duration::from_secs(4), Box::pin(write(&caller))).await;
        let error = answer.expect("an answer in time").map(drop).expect_err("no table").0;
        assert_eq!(error.kind(), gw::error::Kind::Retry, "{error:?}");
        assert!(error.message.contains("before the call's deadline"), "{error:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_write_whose_table_does_not_open_is_refused_before_its_deadline() {
        let table = || "default".to_owned();
        let operation = Some(gw::mutation::Operation::Delete(gw::mutation::Delete {}));
        let delete = gw::Mutation { key: "k".into(), operation, ..Default::default() };

        let request =
            gw::BatchRequest { table: table(), mutations: vec![delete.clone()], ..Default::default() };
        assert_refused_in_time(async move |caller: &Caller| batch(caller, request).await).await;

        let writes = vec![gw::commit_request::Write { table: table(), mutation: Some(delete) }];
        let request = gw::CommitRequest { writes, ..Default::default() };
        assert_refused_in_time(async move |caller: &Caller| commit(caller, request).await).await;

        let span = Some(gw::Span { span: Some(gw::span::Span::Prefix("k".into())), all: false });
        let request = gw::DeleteRangeRequest { table: table(), span, ..Default::default() };
        assert_refused_in_time(async move |caller: &Caller| delete_range(caller, request).await).await;
    }
}
