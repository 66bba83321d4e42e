//! The limits of a transaction, and its division into parts for the shards as they are known. Pure.

use crate::Result;
use crate::op::{check_max, mutation_bytes};
use crate::route::{RouteTable, ShardRoute};
use bytes::Bytes;
use std::collections::HashMap;
use std::sync::Arc;
use undb_proto::v1;
use undb_types::{
    BATCH_BYTES_MAX, LARGE_BATCH_LEN_MAX, TRANSACTION_BYTES_MAX, TRANSACTION_PARTS_MAX,
    TRANSACTION_RECORDS_MAX,
};

/// What a transaction does in one table.
#[derive(Debug, Default)]
pub(crate) struct TableShare {
    /// With their indexes in the transaction. They are sorted by key, and then by index.
    pub mutations: Vec<(u32, v1::Mutation)>,
    /// Sorted by their first key.
    pub checks: Vec<v1::Check>,
    /// The turn that the client holds in some of its shards, or 0.
    pub turn: u64,
}

impl TableShare {
    pub fn sort(&mut self) {
        self.mutations.sort_by(|(_, a), (_, b)| a.key.cmp(&b.key));
        self.checks.sort_by(|a, b| a.start.cmp(&b.start));
    }
}

/// At most one large batch for one shard.
#[derive(Debug)]
pub(crate) struct Part<'a> {
    /// An index into the tables that were divided.
    pub table: usize,
    pub shard: Arc<ShardRoute>,
    mutations: Vec<&'a (u32, v1::Mutation)>,
    checks: Vec<&'a v1::Check>,
    bytes: usize,
    turn: u64,
}

pub(super) fn check_records(records: usize) -> Result<()> {
    check_max("records that a transaction reads or writes", records, TRANSACTION_RECORDS_MAX)
}

/// Refuses a transaction that is too large however it is divided.
pub(super) fn check_limits(shares: &[TableShare]) -> Result<()> {
    let (mut records, mut bytes) = (0_usize, 0);
    for share in shares {
        records = records.saturating_add(share.mutations.len());
        bytes += share.mutations.iter().map(|(_, mutation)| mutation_bytes(mutation)).sum::<usize>();
        for check in &share.checks {
            records = records.saturating_add(usize::try_from(check.count.max(1)).unwrap_or(usize::MAX));
            bytes += check.key_bytes();
        }
    }
    check_records(records)?;
    check_max("bytes of keys and values in a transaction", bytes, TRANSACTION_BYTES_MAX)
}

struct Division<'a> {
    parts: Vec<Part<'a>>,
    /// The last part of each shard, by table and shard id.
    last: HashMap<(usize, u64), usize>,
}

impl<'a> Division<'a> {
    /// Returns a part of the shard that has room for `len` more items of `bytes` in all.
    fn part(&mut self, table: usize, shard: &Arc<ShardRoute>, len: usize, bytes: usize) -> &mut Part<'a> {
        let has_room = |part: &Part| {
            part.mutations.len() + part.checks.len() + len <= LARGE_BATCH_LEN_MAX
                && part.bytes + bytes <= BATCH_BYTES_MAX
        };
        let last = self.last.get(&(table, shard.id)).copied();
        let index = last.filter(|index| has_room(&self.parts[*index])).unwrap_or(self.parts.len());
        if index == self.parts.len() {
            self.last.insert((table, shard.id), index);
            let (mutations, checks) = (Vec::new(), Vec::new());
            self.parts.push(Part { table, shard: shard.clone(), mutations, checks, bytes: 0, turn: 0 });
        }
        self.parts[index].bytes += bytes;
        &mut self.parts[index]
    }
}

/// Divides a transaction, whose tables are in the order of their ids. The first part has the anchor, whatever the routes.
pub(crate) fn divide<'a>(shares: &'a [TableShare], routes: &[Arc<RouteTable>]) -> Result<Vec<Part<'a>>> {
    let mut division = Division { parts: Vec::new(), last: HashMap::new() };
    for (table, share) in shares.iter().enumerate() {
        for of_key in share.mutations.chunk_by(|(_, a), (_, b)| a.key == b.key) {
            let bytes = of_key.iter().map(|(_, mutation)| mutation_bytes(mutation)).sum();
            if of_key.len() > 1 {
                check_max("mutations of one key in a transaction", of_key.len(), LARGE_BATCH_LEN_MAX)?;
                check_max("bytes in several mutations of one key", bytes, BATCH_BYTES_MAX)?;
            }
            let shard = routes[table].locate(&of_key[0].1.key);
            division.part(table, shard, of_key.len(), bytes).mutations.extend(of_key);
        }
    }
    for (table, share) in shares.iter().enumerate() {
        for check in &share.checks {
            division.part(table, routes[table].locate(&check.start), 1, check.key_bytes()).checks.push(check);
        }
    }
    let mut parts = division.parts;
    check_max("parts of a transaction (at least one for each shard)", parts.len(), TRANSACTION_PARTS_MAX)?;
    for part in &mut parts {
        part.mutations.sort_unstable_by_key(|(index, _)| *index);
        part.turn = shares[part.table].turn;
    }
    Ok(parts)
}

impl Part<'_> {
    /// Returns its smallest written key.
    pub fn first_key(&self) -> Option<&Bytes> {
        self.mutations.iter().map(|(_, mutation)| &mutation.key).min()
    }

    pub fn to_wire(&self, table_id: u64, ticket: Bytes) -> v1::TransactionPart {
        v1::TransactionPart {
            shard: Some(self.shard.address(table_id)),
            checks: self.checks.iter().copied().cloned().collect(),
            mutations: self.mutations.iter().map(|(_, mutation)| mutation.clone()).collect(),
            indexes: self.mutations.iter().map(|(index, _)| *index).collect(),
            ticket,
            turn: self.turn,
            ..Default::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ErrorCode;

    /// Returns a table that is split at these keys. Its shards have the ids 1, 2 and so on, and store 2 leads them.
    fn routes(splits: &[Bytes]) -> Arc<RouteTable> {
        let bounds = [&[Bytes::new()], splits, &[Bytes::new()]].concat();
        let replica = |id| v1::Replica { replica_id: id, store_id: id, role: v1::Role::Voter.into() };
        let shard = |(bounds, shard_id): (&[Bytes], u64)| {
            let range = Some(v1::KeyRange { start: bounds[0].clone(), end: bounds[1].clone() });
            let shard =
                v1::Shard { shard_id, range, replicas: (1..=3).map(replica).collect(), ..Default::default() };
            v1::RouteShard { shard: Some(shard), leader_replica_id: 2, term: 1 }
        };
        let route = v1::TableRoute {
            partitioning: v1::Partitioning::Range.into(),
            shards: bounds.windows(2).zip(1..).map(shard).collect(),
            ..Default::default()
        };
        Arc::new(RouteTable::from_snapshot(route).expect("a complete route"))
    }

    fn share(puts: &[(&'static str, usize)], checked: &[&'static str]) -> TableShare {
        let put = |&(key, len): &(&'static str, usize)| {
            let put = v1::Put { value: vec![0; len].into(), ..Default::default() };
            v1::Mutation { key: key.into(), op: Some(v1::mutation::Op::Put(put)), ..Default::default() }
        };
        let check =
            |key: &&'static str| v1::Check { start: (*key).into(), is_point: true, ..Default::default() };
        let mut share = TableShare {
            mutations: (0..).zip(puts.iter().map(put)).collect(),
            checks: checked.iter().map(check).collect(),
            turn: 0,
        };
        share.sort();
        share
    }

    /// Returns the table, shard, mutation indexes and number of checks of each part.
    fn outline(parts: &[Part]) -> Vec<(usize, u64, Vec<u32>, usize)> {
        let line = |part: &Part| {
            (part.table, part.shard.id, part.to_wire(1, Bytes::new()).indexes, part.checks.len())
        };
        parts.iter().map(line).collect()
    }

    #[test]
    fn the_first_part_has_the_smallest_written_key_before_and_after_a_split() {
        let mut shares = [share(&[], &["a"]), share(&[("z", 1), ("n", 1), ("z", 1)], &["b", "x"])];
        shares[1].turn = 77;
        let before = divide(&shares, &[routes(&[]), routes(&["m".into()])]).expect("small");
        assert_eq!(outline(&before), [(1, 2, vec![0, 1, 2], 1), (0, 1, vec![], 1), (1, 1, vec![], 1)]);
        let after = divide(&shares, &[routes(&[]), routes(&["m".into(), "p".into()])]).expect("small");
        assert_eq!(outline(&after)[..2], [(1, 2, vec![1], 0), (1, 3, vec![0, 2], 1)]);
        assert_eq!(before[0].first_key(), after[0].first_key());
        assert_eq!(after.iter().map(|part| part.turn).collect::<Vec<_>>(), [77, 77, 0, 77]);
        assert_eq!(after[0].to_wire(1, Bytes::new()).shard.expect("named").store_ids, [2, 1, 3]);
    }

    #[test]
    fn a_large_share_of_one_shard_is_divided_between_keys() {
        let shares = [share(&[("a", 3 << 20), ("b", 3 << 20), ("c", 9 << 20), ("b", 3 << 20)], &[])];
        let parts = divide(&shares, &[routes(&[])]).expect("within the limits");
        assert_eq!(outline(&parts), [(0, 1, vec![0], 0), (0, 1, vec![1, 3], 0), (0, 1, vec![2], 0)]);
    }

    #[test]
    fn each_limit_refuses_the_whole_transaction() {
        let is_too_large =
            |result: Result<()>| result.is_err_and(|error| error.code() == ErrorCode::TooLarge);
        assert!(is_too_large(check_limits(&[share(&[("a", 16 << 20), ("b", 16 << 20)], &[])])));
        assert!(is_too_large(
            divide(&[share(&[("a", 5 << 20), ("a", 5 << 20)], &[])], &[routes(&[])]).map(drop)
        ));

        let mut scanned = [share(&[("a", 1)], &["b"])];
        scanned[0].checks[0].count = TRANSACTION_RECORDS_MAX as u64 - 1;
        assert!(check_limits(&scanned).is_ok());
        scanned[0].checks[0].count = u64::MAX;
        assert!(is_too_large(check_limits(&scanned)));

        let splits: Vec<Bytes> = (0..=TRANSACTION_PARTS_MAX).map(|n| format!("{n:03}").into()).collect();
        let checks =
            splits.iter().map(|key| v1::Check { start: key.clone(), ..Default::default() }).collect();
        let wide = [TableShare { checks, ..Default::default() }];
        assert!(divide(&wide, &[routes(&splits[2..])]).is_ok());
        assert!(is_too_large(divide(&wide, &[routes(&splits)]).map(drop)));
    }
}
