//! Kind guards that clients send, and those that the leader adds.

use super::{mutation, put, when};
use crate::support::{Caller, Cluster};
use undb_proto::v1::condition::Want;
use undb_proto::v1::kv_request::Op;
use undb_proto::v1::{self, ErrorCode};

const FIELD: &str = "h|\u{1}field";
const PAGE: &str = "h|\u{3}page";

fn put_kind(key: &str, kind: u32) -> v1::Mutation {
    mutation(key, v1::mutation::Op::Put(v1::Put { kind, ..Default::default() }))
}

fn persist(key: &str) -> v1::Mutation {
    mutation(key, v1::mutation::Op::SetExpiry(v1::SetExpiry::default()))
}

fn delete(key: &str) -> v1::Mutation {
    mutation(key, v1::mutation::Op::Delete(v1::Delete {}))
}

/// Returns whether the write was applied, or its error.
async fn write(caller: &Caller, mutations: Vec<v1::Mutation>) -> Result<bool, ErrorCode> {
    caller.write(mutations, None).await.map(|response| response.applied).map_err(|error| error.code())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_guard_stops_its_whole_batch_and_plain_writes_cannot_damage_a_redis_value() {
    let cluster = Cluster::start(1).await;
    let caller = cluster.caller();
    let parts = vec![put_kind("h", 1), put_kind(FIELD, 2), put_kind(PAGE, 7), put_kind("list", 3)];
    let version = caller.write(parts, None).await.expect("written").results[0].version;

    let guarded = |unless_kinds, one| v1::Mutation { unless_kinds, ..one };
    let mutations = vec![put("other", "v"), guarded(1 << 1, when(delete("h"), Want::Version(1)))];
    let refusal =
        caller.call(Op::GuardedWrite(v1::WriteRequest { mutations }), None).await.expect_err("a hash");
    assert_eq!((refusal.code(), caller.get("other").await), (ErrorCode::WrongKind, None));
    assert_eq!(
        write(&caller, vec![guarded(1 << 1, delete("list")), guarded(0xFFFE, put("new", "v"))]).await,
        Ok(true)
    );
    for mask in [1, 1 << 16] {
        assert_eq!(write(&caller, vec![guarded(mask, delete("h"))]).await, Err(ErrorCode::InvalidArgument));
    }

    let unchanged = |one| when(one, Want::Version(version));
    for damaging in [
        persist("h"),
        persist(FIELD),
        persist(PAGE),
        unchanged(persist(FIELD)),
        put(FIELD, ""),
        put(PAGE, ""),
    ] {
        assert_eq!(write(&caller, vec![damaging.clone()]).await, Err(ErrorCode::WrongKind), "{damaging:?}");
    }
    // These are the writes of released proxies, and of programs that delete what they scan.
    for harmless in [
        vec![unchanged(persist("h")), persist(FIELD)],
        vec![put_kind(FIELD, 2), put_kind(PAGE, 7)],
        vec![put("h", "a string")],
        vec![delete(FIELD), delete(PAGE)],
    ] {
        assert_eq!(write(&caller, harmless.clone()).await, Ok(true), "{harmless:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_store_that_restarts_without_the_control_plane_still_knows_the_level() {
    let mut cluster = Cluster::start(1).await;
    let guarded = || vec![v1::Mutation { unless_kinds: 1 << 1, ..put("key", "v") }];
    assert_eq!(write(&cluster.caller(), guarded()).await, Ok(true));

    cluster.control.state.lock().is_away = true;
    cluster.down(0).await;
    cluster.up(0).await.expect("started");
    let caller = cluster.caller();
    assert_eq!(write(&caller, guarded()).await, Ok(true));
    let large = (0..=undb_types::BATCH_LEN_MAX).map(|i| put(&format!("key{i}"), "v")).collect();
    assert_eq!(write(&caller, large).await, Ok(true));
}
