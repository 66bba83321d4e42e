//! What one replica lets pass: its share of the table's quota, and a hot key's limit. Pure: the caller says what time it is.

use super::Overdraft;
use super::bucket::{Account, Bucket};
use bytes::Bytes;
use std::time::{Duration, Instant};
use undb_proto::v1::{self, ErrorCode};
use undb_proto::wire_error;

/// A shard that has used its part of the table's room gets more with control's next round.
const ROOM_WAIT: Duration = Duration::from_millis(500);

/// Whose share a request takes from.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Role {
    #[default]
    Leader,
    /// A stale read at a replica that does not lead.
    Follower,
}

/// One request.
#[derive(Clone, Copy, Debug, Default)]
pub struct Ask {
    pub role: Role,
    pub account: Account,
    /// It has already paid its rates, and only needs room.
    pub is_paid: bool,
    pub keys: u64,
    /// Of its own keys and values.
    pub bytes: u64,
    pub is_hot: bool,
    /// How large the shard is, if the request may make it larger.
    pub grows_from: Option<u64>,
    /// All that it puts is needed to remove more.
    pub overdraws: bool,
    /// It deletes at least as many records as it can create.
    pub only_replaces: bool,
}

/// Requests and bytes a second; none: no bound.
#[derive(Clone, Copy, Debug, Default)]
struct Buckets {
    requests: Option<Bucket>,
    bytes: Option<Bucket>,
}

impl Buckets {
    fn set(&mut self, rates: Option<v1::Rates>, quota: v1::Quota, now: Instant) {
        let rates = rates.unwrap_or_default();
        let next = |before, per_s: f64, whole: u64| {
            (whole > 0).then(|| Bucket::new(per_s, whole as f64, now).after(before, now))
        };
        self.requests = next(self.requests, rates.milli_requests_per_s as f64 / 1000.0, quota.requests_per_s);
        self.bytes = next(self.bytes, rates.bytes_per_s as f64, quota.bytes_per_s);
    }
}

/// Of one replica.
#[derive(Debug, Default)]
pub struct Limits {
    share: Option<v1::ShardShare>,
    /// By role.
    buckets: [Buckets; 2],
    /// How the keys of the hot hash key begin; empty: there is none.
    hot_key: Bytes,
    hot: Option<Bucket>,
    overdraft: Overdraft,
}

impl Limits {
    pub fn share(&self) -> Option<v1::ShardShare> {
        self.share
    }

    /// True when there is nothing to look at.
    pub fn is_empty(&self) -> bool {
        self.share.is_none() && self.hot_key.is_empty()
    }

    /// One without a quota ends it.
    pub fn set_share(&mut self, share: v1::ShardShare, now: Instant) {
        self.share = share.quota.map(|_| share);
        if !share.is_full {
            self.overdraft = Default::default();
        }
        self.buckets[Role::Leader as usize].set(share.leader, share.quota.unwrap_or_default(), now);
        self.buckets[Role::Follower as usize].set(share.follower, share.quota.unwrap_or_default(), now);
    }

    /// A limit of 0: it is only counted.
    pub fn set_hot_key(&mut self, key: Bytes, limit_per_s: u64, now: Instant) {
        let per_s = limit_per_s as f64;
        self.hot = (limit_per_s > 0).then(|| Bucket::new(per_s, per_s, now).after(self.hot, now));
        self.hot_key = key;
    }

    pub fn is_hot(&self, key: &[u8]) -> bool {
        !self.hot_key.is_empty() && key.starts_with(&self.hot_key)
    }

    /// Lets a request pass and has it pay, or refuses it, which costs nothing.
    pub fn admit(&mut self, ask: Ask, now: Instant) -> Result<(), v1::Error> {
        let quota = self.share.and_then(|share| share.quota).unwrap_or_default();
        if let Some((share, live_bytes)) = self.share.zip(ask.grows_from).filter(|_| quota.bytes > 0)
            && let Err(refusal) = check_room(&share, live_bytes, quota.bytes)
            && !(self.overdraft.allows_over_quota(live_bytes, ask.bytes, ask.only_replaces) && ask.overdraws)
        {
            return Err(refusal);
        }
        if ask.is_paid {
            return Ok(());
        }
        let (keys, bytes) = (ask.keys as f64, ask.bytes as f64);
        let buckets = &mut self.buckets[ask.role as usize];
        let mut hot = self.hot.as_mut().filter(|_| ask.is_hot);
        if let Some(wait) = hot.as_mut().and_then(|bucket| bucket.wait(ask.account, keys, now)) {
            return Err(exceeded(
                "this hot key is throttled because its load affects other requests".into(),
                wait,
            ));
        }
        if let Some(wait) = buckets.requests.as_mut().and_then(|bucket| bucket.wait(ask.account, keys, now)) {
            let why = format!("the table is at its quota of {} requests per second", quota.requests_per_s);
            return Err(exceeded(why, wait));
        }
        if let Some(wait) = buckets.bytes.as_mut().and_then(|bucket| bucket.wait(ask.account, bytes, now)) {
            return Err(exceeded(
                format!("the table is at its quota of {} bytes per second", quota.bytes_per_s),
                wait,
            ));
        }
        hot.into_iter().chain(&mut buckets.requests).for_each(|bucket| bucket.take(ask.account, keys));
        self.pay_bytes(ask, ask.bytes);
        Ok(())
    }

    /// Of a request that has passed, and did not get so far.
    pub fn give_back(&mut self, ask: Ask) {
        let buckets = &mut self.buckets[ask.role as usize];
        let hot = self.hot.as_mut().filter(|_| ask.is_hot);
        hot.into_iter()
            .chain(&mut buckets.requests)
            .for_each(|bucket| bucket.take(ask.account, -(ask.keys as f64)));
        buckets.bytes.iter_mut().for_each(|bucket| bucket.take(ask.account, -(ask.bytes as f64)));
    }

    /// Returns how long a stream must wait before it reads its next page from the leader.
    pub fn stream_wait(&mut self, now: Instant) -> Option<Duration> {
        self.buckets[Role::Leader as usize].bytes.as_mut()?.wait(Account::Plain, 0.0, now)
    }

    /// For what a read has found.
    pub fn pay_bytes(&mut self, ask: Ask, bytes: u64) {
        if let Some(bucket) = &mut self.buckets[ask.role as usize].bytes {
            bucket.take(ask.account, bytes as f64);
        }
    }
}

fn check_room(share: &v1::ShardShare, live_bytes: u64, quota_bytes: u64) -> Result<(), v1::Error> {
    if share.is_full {
        let message = format!(
            "the table has reached its quota of {quota_bytes} bytes; deletes still work: remove records, or raise \
             spec.quota.bytes"
        );
        return Err(wire_error(ErrorCode::TableFull, message));
    }
    if live_bytes >= share.bytes_max {
        let why = format!("this shard has used its share of the table's quota of {quota_bytes} bytes");
        return Err(exceeded(why, ROOM_WAIT));
    }
    Ok(())
}

fn exceeded(why: String, wait: Duration) -> v1::Error {
    // Rounded up, or whoever waits as told comes too early.
    let retry_after_ms = u32::try_from(wait.as_millis() + 1).unwrap_or(u32::MAX);
    v1::Error { retry_after_ms, ..wire_error(ErrorCode::QuotaExceeded, why) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admission::quota::overdraft::OVERDRAFT_BYTES;

    const ONE: Ask = Ask {
        role: Role::Leader,
        account: Account::Plain,
        is_paid: false,
        keys: 1,
        bytes: 10,
        is_hot: false,
        grows_from: None,
        overdraws: false,
        only_replaces: false,
    };

    fn passed(limits: &mut Limits, ask: Ask, now: Instant) -> usize {
        (0..1000).filter(|_| limits.admit(ask, now).is_ok()).count()
    }

    #[test]
    fn a_slowed_key_takes_nothing_from_the_others() {
        let (mut limits, now) = (Limits::default(), Instant::now());
        let quota = Some(v1::Quota { requests_per_s: 300, ..Default::default() });
        let leader = Some(v1::Rates { milli_requests_per_s: 300_000, bytes_per_s: 0 });
        limits.set_share(v1::ShardShare { quota, leader, ..Default::default() }, now);
        limits.set_hot_key("hot\0\x01".into(), 50, now);
        assert!(limits.is_hot(b"hot\0\x01field") && !limits.is_hot(b"hotter\0\x01"));
        assert_eq!(passed(&mut limits, Ask { is_hot: true, ..ONE }, now), 50);
        assert_eq!(passed(&mut limits, ONE, now), 250);
        assert_eq!(passed(&mut limits, Ask { role: Role::Follower, ..ONE }, now), 0, "it has no share");
    }

    #[test]
    fn a_full_shard_is_overdrawn_only_by_who_says_so_and_not_far() {
        let (mut limits, now) = (Limits::default(), Instant::now());
        let quota = Some(v1::Quota { bytes: 1000, ..Default::default() });
        let full = v1::ShardShare { quota, is_full: true, ..Default::default() };
        let passes = |limits: &mut Limits, live_bytes, overdraws| {
            limits.admit(Ask { grows_from: Some(live_bytes), overdraws, ..ONE }, now).is_ok()
        };
        limits.set_share(full, now);
        assert!(!passes(&mut limits, 1000, false) && passes(&mut limits, 1000, true));
        assert!(passes(&mut limits, 1990 + OVERDRAFT_BYTES, true), "it may rewrite all that it holds");
        limits.set_share(full, now);
        assert!(!passes(&mut limits, 2000 + OVERDRAFT_BYTES, true), "the same share gives no more");
        let replacing =
            |live_bytes| Ask { grows_from: Some(live_bytes), overdraws: true, only_replaces: true, ..ONE };
        assert!(limits.admit(replacing(2000 + OVERDRAFT_BYTES), now).is_ok());
        assert!(limits.admit(replacing(2000 + 2 * OVERDRAFT_BYTES), now).is_err());
        limits.set_share(v1::ShardShare { is_full: false, ..full }, now);
        limits.set_share(full, now);
        assert!(passes(&mut limits, 2000 + OVERDRAFT_BYTES, true), "it has had room since");
    }

    #[test]
    fn a_read_pays_for_what_it_has_found() {
        let (mut limits, now) = (Limits::default(), Instant::now());
        let quota = Some(v1::Quota { bytes_per_s: 1000, ..Default::default() });
        let leader = Some(v1::Rates { milli_requests_per_s: 0, bytes_per_s: 1000 });
        limits.set_share(v1::ShardShare { quota, leader, ..Default::default() }, now);
        limits.admit(ONE, now).expect("nothing was taken yet");
        limits.pay_bytes(ONE, 3990);
        assert_eq!(limits.admit(ONE, now).map_err(|error| error.retry_after_ms), Err(3001));
        limits.set_share(v1::ShardShare::default(), now);
        assert!(limits.is_empty() && limits.admit(ONE, now).is_ok());
    }
}
