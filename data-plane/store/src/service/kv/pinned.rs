//! Gets and scans of a pinned snapshot. They wait for no barrier, lock or tick, and need no replica.

use super::read::{ReadExecutor, get_to_wire, page_answer, read_get, scan_from_wire};
use crate::protocol::Answer;
use crate::protocol::check::fits;
use crate::replica::mend::Failure;
use crate::replica::response::Reply;
use crate::service::snapshot::views::PinnedView;
use std::sync::Arc;
use tokio::time::Instant;
use undb_proto::v1::kv_request::Op;
use undb_proto::v1::{ErrorCode, ScanResponse, kv_response};
use undb_proto::wire_error;

/// Serves one get or scan, whose rights have been checked.
pub(super) async fn serve_pinned(
    reader: Arc<ReadExecutor>,
    view: Answer<Arc<PinnedView>>,
    op: Op,
    deadline: Instant,
    mut reply: Reply,
) {
    reply.is_pinned = true;
    let view = match view {
        Ok(view) => view,
        Err(error) => return reply.send(Err(error)),
    };
    let answer = match read(&reader, &view, op, deadline, &mut reply).await {
        Ok(answer) => Ok(answer),
        Err(failure) => Err(reader.views.read_failed(&view, failure).await),
    };
    reply.send(answer);
}

async fn read(
    reader: &ReadExecutor,
    view: &Arc<PinnedView>,
    op: Op,
    deadline: Instant,
    reply: &mut Reply,
) -> Result<kv_response::Result, Failure> {
    reply.tally = Some(reader.views.admit_read(view, &op, |range| fits(&op, range)).map_err(Failure::Wire)?);
    let (shard, outlet) = (view.clone(), reply.outlet.clone());
    match op {
        Op::Get(get) => {
            let read = move || {
                read_get(&outlet.answers, &get, |wants| {
                    shard.records.get_where(&get.keys, wants).map_err(Failure::Shard)
                })
            };
            let (rows, held) = on_thread(read).await?;
            reply.bytes.merge(held);
            Ok(kv_response::Result::Get(get_to_wire(rows, None)))
        }
        Op::Scan(scan) if scan.counts_names => {
            if scan_from_wire(&scan).range != view.range {
                let message = "a count of names needs the range of the whole shard";
                return Err(Failure::Wire(wire_error(ErrorCode::InvalidArgument, message)));
            }
            let _permit = reader.intake.scan_permits(&outlet.scans, deadline).await.map_err(Failure::Wire)?;
            let count =
                move || shard.records.count_names(shard.partitioning, &shard.range).map_err(Failure::Shard);
            let names = Some(on_thread(count).await?);
            Ok(kv_response::Result::Scan(ScanResponse { names, ..Default::default() }))
        }
        Op::Scan(scan) => {
            let _permit = reader.intake.scan_permits(&outlet.scans, deadline).await.map_err(Failure::Wire)?;
            let request = scan_from_wire(&scan);
            let page = on_thread(move || shard.records.scan(&request).map_err(Failure::Shard)).await?;
            page_answer(page, None, view.partitioning, &scan, reply)
        }
        _ => Err(Failure::Wire(wire_error(ErrorCode::Internal, "a request was admitted as a pinned read"))),
    }
}

async fn on_thread<T: Send + 'static>(
    read: impl FnOnce() -> Result<T, Failure> + Send + 'static,
) -> Result<T, Failure> {
    let panicked = |_| Err(Failure::Wire(wire_error(ErrorCode::Internal, "read failed")));
    tokio::task::spawn_blocking(read).await.unwrap_or_else(panicked)
}
