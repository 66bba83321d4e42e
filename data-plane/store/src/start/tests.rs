//! A whole store, in a state that cannot be brought about reliably from outside.

#[path = "../../tests/support/mod.rs"]
mod support;

use crate::writer::{Answer, Ticket, Writer, grows};
use std::time::{Duration, Instant};
use support::{Cluster, PATIENCE};
use tokio::sync::oneshot;
use undb_engine::GcReport;
use undb_engine::command::{Command, Mutation, Op, RequestId};
use undb_proto::v1::ErrorCode;

fn submit(writer: &Writer, command: Command) -> oneshot::Receiver<Answer> {
    let (sender, receiver) = oneshot::channel();
    let (deadline, grows) = ((Instant::now() + PATIENCE).into(), grows(&command));
    writer.submit(command, Ticket { answer: Box::new(|answer| drop(sender.send(answer))), deadline, grows });
    receiver
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn while_collection_is_behind_puts_are_told_so_but_no_delete_and_no_retry_of_what_is_queued() {
    let cluster = Cluster::start(1).await;
    cluster.caller().put_once("key", "it leads", 1).await.expect("written");
    let store = &cluster.nodes[0].running.as_ref().expect("it is up").store;
    let replica = store.shards.replicas.read().values().next().cloned().expect("a shard");
    let (writer, throttle) = (&replica.serving().expect("it serves").writer, &store.intake.throttle);
    let behind = GcReport { moved_bytes: 1, freed_bytes: 1, pressure: 1.0, ..GcReport::default() };
    let put = || Command::write(vec![Mutation::put("key", "new")]);
    for seq in 1.. {
        let request = Some(RequestId { client: 77, seq, first_attempt_ms: store.host.now_ms() });
        let _queued = submit(writer, Command { request, ..put() });
        throttle.reserve(3600 * throttle.collected(&behind, Duration::from_secs(1)), Instant::now());
        let delete = Command::write(vec![Mutation::new("other", Op::Delete)]);
        let [new, again, deleted] = [put(), Command { request, ..put() }, delete].map(|c| submit(writer, c));
        // The store's own collector lifts the limit once a second: a round counts if it held throughout.
        if throttle.backlog(Instant::now()).is_zero() {
            continue;
        }
        writer.pump();
        let error = new.await.expect("an answer").expect_err("a put is refused");
        assert_eq!(error.code(), ErrorCode::ServerBusy);
        assert!(error.message.contains("garbage collection is behind"), "{error:?}");
        again.await.expect("an answer").expect("it is applied, and must not be told otherwise");
        deleted.await.expect("an answer").expect("a delete passes");
        return;
    }
}
