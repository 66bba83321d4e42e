//! Is this request meant for us, and for this shard as it is now? Pure; the order is fixed: the
//! first answer is the one that helps the caller most.
//!
//! In this order: cluster, store, shard, epoch, range. Of the epoch only the version counts: who the members
//! are does not matter to a reader of the right leader.

use super::wire::intercepted;
use undb_proto::v1::{self, ErrorCode, Header, Rule};
use undb_proto::wire_error;
use undb_types::{BATCH_LEN_MAX, KeyRange, LARGE_BATCH_LEN_MAX};

/// Most bytes of all records in the answer to one get.
pub const GET_BYTES_MAX: usize = 32 << 20;

/// Refuses a request for another cluster or another store.
pub fn check_store(header: &Header, cluster_id: &str, store_id: u64) -> Result<(), v1::Error> {
    if header.cluster_id != cluster_id {
        let message = format!("this store belongs to cluster {cluster_id}");
        return Err(intercepted(Rule::OtherCluster, ErrorCode::ClusterMismatch, message));
    }
    if header.store_id != store_id {
        return Err(intercepted(
            Rule::OtherStore,
            ErrorCode::StoreMismatch,
            format!("this is store {store_id}"),
        ));
    }
    Ok(())
}

/// True when the caller's picture of the shard's range is ours. Members do not matter here: whoever
/// reaches the leader reaches the right one.
pub fn epoch_matches(header: &Header, table_id: u64, version: u64) -> bool {
    header.table_id == table_id && header.epoch.is_some_and(|e| e.version == version)
}

/// Returns true if all keys of a request lie in a shard's range.
pub fn fits(op: &v1::kv_request::Op, range: &KeyRange) -> bool {
    match op {
        v1::kv_request::Op::Get(get) => get.keys.iter().all(|key| range.contains(key)),
        v1::kv_request::Op::Scan(scan) => range.covers(&scan.range.clone().unwrap_or_default().into()),
        v1::kv_request::Op::Turn(turn) => turn.prefixes.iter().all(|prefix| range.contains(prefix)),
        v1::kv_request::Op::Write(write) | v1::kv_request::Op::GuardedWrite(write) => {
            write.mutations.iter().all(|mutation| range.contains(&mutation.key))
        }
        // The keys of a transaction are checked when its parts are converted.
        v1::kv_request::Op::Commit(_) | v1::kv_request::Op::Step(_) => true,
        v1::kv_request::Op::Validate(asked) => asked.checks.iter().all(|check| range.contains(&check.start)),
        v1::kv_request::Op::Snapshot(_) => true,
        v1::kv_request::Op::Query(_) => range.covers(&KeyRange::all()),
        v1::kv_request::Op::SiteWrites(asked) => {
            range.covers(&asked.range.clone().unwrap_or_default().into())
        }
        v1::kv_request::Op::ChangeBounds(asked) => {
            range.covers(&asked.range.clone().unwrap_or_default().into())
        }
    }
}

/// Returns the id of the view that a request reads, if it reads a pinned snapshot.
pub fn pinned_view(op: &v1::kv_request::Op) -> Option<u64> {
    let (consistency, moment) = match op {
        v1::kv_request::Op::Get(get) => (get.consistency, get.moment),
        v1::kv_request::Op::Scan(scan) => (scan.consistency, scan.moment),
        v1::kv_request::Op::Query(query) => (query.consistency, query.moment),
        _ => return None,
    };
    (consistency == v1::Consistency::Pinned as i32).then_some(moment)
}

/// Refuses reads of an unknown consistency, and requests without content.
pub fn check_op(op: &v1::kv_request::Op) -> Result<(), v1::Error> {
    let consistency = match op {
        v1::kv_request::Op::Get(v1::GetRequest { wants_checks: true, consistency: 1.., .. })
        | v1::kv_request::Op::Scan(v1::ScanRequest { wants_check: true, consistency: 1.., .. }) => {
            return Err(wire_error(ErrorCode::InvalidArgument, "only a linearizable read can return checks"));
        }
        v1::kv_request::Op::Get(get) => get.consistency,
        v1::kv_request::Op::Scan(scan) => scan.consistency,
        v1::kv_request::Op::Query(query) => query.consistency,
        v1::kv_request::Op::Write(write) if write.mutations.is_empty() => {
            return Err(wire_error(ErrorCode::InvalidArgument, "a write needs at least one mutation"));
        }
        v1::kv_request::Op::Turn(turn) if turn.id == 0 => {
            return Err(wire_error(ErrorCode::InvalidArgument, "a turn needs a random id other than 0"));
        }
        v1::kv_request::Op::Turn(turn) if turn.prefixes.len() > LARGE_BATCH_LEN_MAX => {
            let message = format!("a turn covers at most {LARGE_BATCH_LEN_MAX} prefixes");
            return Err(wire_error(ErrorCode::TooLarge, message));
        }
        v1::kv_request::Op::Write(_)
        | v1::kv_request::Op::GuardedWrite(_)
        | v1::kv_request::Op::Turn(_)
        | v1::kv_request::Op::Commit(_)
        | v1::kv_request::Op::Validate(_)
        | v1::kv_request::Op::Step(_)
        | v1::kv_request::Op::Snapshot(_)
        | v1::kv_request::Op::ChangeBounds(_)
        | v1::kv_request::Op::SiteWrites(_) => return Ok(()),
    };
    // Refused and not served otherwise: who asks for less may rely on its being fast.
    if v1::Consistency::try_from(consistency).is_err() {
        let message = "this store does not support the requested consistency";
        return Err(wire_error(ErrorCode::NotSupported, message));
    }
    match op {
        v1::kv_request::Op::Get(get) if get.keys.len() > BATCH_LEN_MAX => {
            let message =
                format!("a get of {} keys is too large; at most {BATCH_LEN_MAX} are allowed", get.keys.len());
            Err(wire_error(ErrorCode::TooLarge, message))
        }
        v1::kv_request::Op::Get(get) if get.keys.is_empty() => {
            Err(wire_error(ErrorCode::InvalidArgument, "a get names no keys"))
        }
        v1::kv_request::Op::Scan(scan) if scan.range.is_none() => {
            Err(wire_error(ErrorCode::InvalidArgument, "a scan names no range"))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;

    fn header() -> Header {
        Header {
            cluster_id: "c".into(),
            store_id: 3,
            table_id: 2,
            epoch: Some(v1::Epoch { version: 5, conf: 1 }),
            ..Default::default()
        }
    }

    #[test]
    fn another_cluster_is_said_before_another_store() {
        let code = |cluster: &str, store| check_store(&header(), cluster, store).map_err(|e| e.code());
        assert_eq!(code("c", 3), Ok(()));
        assert_eq!(code("d", 4), Err(ErrorCode::ClusterMismatch));
        assert_eq!(code("c", 4), Err(ErrorCode::StoreMismatch));
    }

    #[test]
    fn only_the_version_of_the_range_must_match() {
        assert!(epoch_matches(&header(), 2, 5));
        assert!(!epoch_matches(&header(), 2, 6));
        assert!(!epoch_matches(&header(), 3, 5));
        let other_conf = Header { epoch: Some(v1::Epoch { version: 5, conf: 9 }), ..header() };
        assert!(epoch_matches(&other_conf, 2, 5));
        assert!(!epoch_matches(&Header { epoch: None, ..header() }, 2, 5));
    }

    #[test]
    fn reads_of_an_unknown_consistency_are_not_supported() {
        for consistency in [-1, 5, 77] {
            let get =
                v1::GetRequest { keys: vec![Bytes::from_static(b"k")], consistency, ..Default::default() };
            let error = check_op(&v1::kv_request::Op::Get(get)).expect_err("refused");
            assert_eq!(error.code(), ErrorCode::NotSupported);
        }
    }

    #[test]
    fn a_request_fits_only_a_range_with_all_of_its_keys() {
        let keys: Vec<Bytes> = vec!["m".into(), "a".into(), "z".into()];
        let get = v1::kv_request::Op::Get(v1::GetRequest { keys, ..Default::default() });
        let fits = |start: &'static str, end: &'static str| {
            fits(&get, &KeyRange { start: start.into(), end: end.into() })
        };
        assert!(fits("a", "z\0") && fits("", ""));
        assert!(!fits("a", "z") && !fits("b", ""));
    }
}
