//! How a table's quota is shared out over its shards: a function of what their replicas report, and of nothing else.
//!
//! ```text
//! reports --> Claim of each shard --divide--> the shares that they should have --unless those they have will do--> orders
//! ```
//! What nobody asks for is spread evenly, so that a shard that wakes has something at once; the rest goes by demand. All replicas
//! of a shard hold its leader's share, so a new leader needs no word from control. Followers get a share of their own for the stale
//! reads that they are asked for.
//!
//! It costs a pass over the replicas of one table.
//!
//! ## Invariants
//! - The shares that are given out together never add up to more than the quota, but for rounding.
//! - Those that a table has are kept, all of them, while they add up to no more and each will do: a steady load costs no orders.

use crate::plan::View;
use crate::state::shard_of;
use undb_proto::v1::{self, Quota, Rates, ShardShare};

/// Requests are shared in thousandths: five a second may go to eight shards.
const MILLI: u64 = 1000;
/// Of a quota that is asked for in full, one part in so many stays with shards that ask for nothing.
const IDLE_PART: u64 = 50;
/// Room goes first to what shards would write within so many seconds.
const WRITTEN_FOR_S: u64 = 10;
/// An empty shard is told anew what its table holds when that has changed by more than one part in so many of the room.
const UNTOLD_PART: u64 = 16;

/// One shard.
#[derive(Clone, Debug, Default)]
pub struct Claim {
    pub shard_id: u64,
    pub live_bytes: u64,
    /// What its leader is asked.
    pub asked: Rates,
    pub asked_write_bytes_per_s: u64,
    /// Those that answer.
    pub replicas: Vec<Holder>,
}

/// One replica.
#[derive(Clone, Debug, Default)]
pub struct Holder {
    pub store_id: u64,
    /// What it is asked as a follower.
    pub asked: Rates,
    pub share: Option<ShardShare>,
}

/// Of the shards of a table.
pub fn claims(view: &View<'_>, table_id: u64) -> Vec<Claim> {
    view.table_shards(table_id).iter().map(|record| claim(view, shard_of(record).shard_id)).collect()
}

fn claim(view: &View<'_>, shard_id: u64) -> Claim {
    // A shard whose stores are silent has not become smaller by that.
    let largest = || view.observations.reports_of(shard_id).map(|(_, report)| report.live_bytes).max();
    let live_bytes = view.leader(shard_id).map(|leader| leader.report.live_bytes).or_else(largest);
    let mut claim = Claim { shard_id, live_bytes: live_bytes.unwrap_or(0), ..Claim::default() };
    for (store_id, report) in view.reports_of(shard_id).filter(|(_, report)| report.fault.is_empty()) {
        let (as_leader, as_follower) = report.load.as_ref().map(demand).unwrap_or_default();
        // Of whoever was asked most: a new leader has no figures for a second, and those of the old one stand in.
        claim.asked.milli_requests_per_s =
            claim.asked.milli_requests_per_s.max(as_leader.milli_requests_per_s);
        claim.asked.bytes_per_s = claim.asked.bytes_per_s.max(as_leader.bytes_per_s);
        let written = report.load.as_ref().map_or(0, |load| load.asked_write_bytes_per_s);
        claim.asked_write_bytes_per_s = claim.asked_write_bytes_per_s.max(written);
        claim.replicas.push(Holder { store_id, asked: as_follower, share: report.share });
    }
    claim
}

/// What a replica was asked as a leader, and as a follower.
fn demand(load: &v1::ShardLoad) -> (Rates, Rates) {
    let rates = |requests: u64| Rates {
        milli_requests_per_s: requests.saturating_mul(MILLI),
        bytes_per_s: part(load.asked_bytes_per_s, requests, load.asked_per_s),
    };
    let following = load.asked_as_follower_per_s.min(load.asked_per_s);
    (rates(load.asked_per_s - following), rates(following))
}

/// The shares to send, each with its store; none while those that are held will do.
pub fn orders(quota: Option<Quota>, claims: &[Claim]) -> Vec<(u64, ShardShare)> {
    let Some(quota) = quota else {
        let held = holders(claims).filter(|(_, holder)| holder.share.is_some());
        return held
            .map(|(claim, holder)| {
                (holder.store_id, ShardShare { shard_id: claim.shard_id, ..Default::default() })
            })
            .collect();
    };
    let wanted = shares(quota, claims);
    let pairs = || holders(claims).zip(&wanted);
    let will_do = pairs().all(|((claim, holder), wanted)| will_do(claim, holder, wanted));
    if will_do && is_within(quota, claims) {
        return Vec::new();
    }
    let differing = pairs().filter(|((_, holder), wanted)| holder.share != Some(**wanted));
    differing.map(|((_, holder), wanted)| (holder.store_id, *wanted)).collect()
}

fn holders(claims: &[Claim]) -> impl Iterator<Item = (&Claim, &Holder)> {
    claims.iter().flat_map(|claim| claim.replicas.iter().map(move |holder| (claim, holder)))
}

/// In the order of `holders`.
fn shares(quota: Quota, claims: &[Claim]) -> Vec<ShardShare> {
    let by = |total: u64, of: fn(&Rates) -> u64| {
        let leaders: Vec<u64> = claims.iter().map(|claim| of(&claim.asked)).collect();
        let followers: Vec<u64> = holders(claims).map(|(_, holder)| of(&holder.asked)).collect();
        divide(total, &leaders, &followers)
    };
    let requests = by(quota.requests_per_s.saturating_mul(MILLI), |rates| rates.milli_requests_per_s);
    let bytes = by(quota.bytes_per_s, |rates| rates.bytes_per_s);
    let table_bytes = sum(claims.iter().map(|claim| claim.live_bytes)).min(quota.bytes);
    let room = quota.bytes - table_bytes;
    let written = |claim: &Claim| claim.asked_write_bytes_per_s.saturating_mul(WRITTEN_FOR_S);
    let (rooms, _) = divide(room, &claims.iter().map(written).collect::<Vec<_>>(), &[]);
    let mut shares = Vec::new();
    for (i, claim) in claims.iter().enumerate() {
        for _ in &claim.replicas {
            let j = shares.len();
            shares.push(ShardShare {
                shard_id: claim.shard_id,
                quota: Some(quota),
                leader: Some(Rates { milli_requests_per_s: requests.0[i], bytes_per_s: bytes.0[i] }),
                follower: Some(Rates { milli_requests_per_s: requests.1[j], bytes_per_s: bytes.1[j] }),
                bytes_max: if room == 0 { 0 } else { claim.live_bytes + rooms[i] },
                is_full: quota.bytes > 0 && room == 0,
                table_bytes: if claim.live_bytes == 0 { table_bytes } else { 0 },
            });
        }
    }
    shares
}

/// Parts `total` among those who ask for so much. Each leader gets something, unless there is nothing.
fn divide(total: u64, leaders: &[u64], followers: &[u64]) -> (Vec<u64>, Vec<u64>) {
    let (asked, count) = (sum(leaders.iter().chain(followers).copied()), leaders.len().max(1) as u64);
    let spare = total.saturating_sub(asked.saturating_add(asked / 4)).max(total / IDLE_PART);
    // A power of two, so that shards that ask for nothing seldom get another share.
    let even = match asked {
        0 => total / count,
        _ => (spare / count).checked_ilog2().map_or(0, |bits| 1 << bits),
    };
    let by_demand = |own: &u64| part(total - even * count, *own, asked);
    let leaders = leaders.iter().map(|own| (even + by_demand(own)).max(total.min(1)));
    (leaders.collect(), followers.iter().map(by_demand).collect())
}

/// True when a replica has nothing to gain from the share that it should have.
fn will_do(claim: &Claim, holder: &Holder, wanted: &ShardShare) -> bool {
    let Some(held) = holder.share.filter(|held| (held.quota, held.is_full) == (wanted.quota, wanted.is_full))
    else {
        return false;
    };
    let is_enough = |held: u64, wanted: u64, asked: u64| {
        held >= wanted / 2 && held >= asked.saturating_add(asked / 8).min(part(wanted, 97, 100))
    };
    let are_enough = |held: Option<Rates>, wanted: Option<Rates>, asked: Rates| {
        let (held, wanted) = (held.unwrap_or_default(), wanted.unwrap_or_default());
        is_enough(held.milli_requests_per_s, wanted.milli_requests_per_s, asked.milli_requests_per_s)
            && is_enough(held.bytes_per_s, wanted.bytes_per_s, asked.bytes_per_s)
    };
    let room = |share: &ShardShare| share.bytes_max.saturating_sub(claim.live_bytes);
    let table_room = wanted.quota.map_or(0, |quota| quota.bytes) - wanted.table_bytes;
    let knows_table = held.table_bytes.abs_diff(wanted.table_bytes) <= table_room / UNTOLD_PART;
    (claim.live_bytes > 0 || knows_table)
        && are_enough(held.leader, wanted.leader, claim.asked)
        && are_enough(held.follower, wanted.follower, holder.asked)
        && room(&held) >= room(wanted).div_ceil(2)
        // A bulk load needs all that it asks for at once.
        && room(&held) >= claim.asked_write_bytes_per_s.min(part(room(wanted), 97, 100))
}

/// True when the shares that are held add up to no more than the quota, whichever replicas lead.
fn is_within(quota: Quota, claims: &[Claim]) -> bool {
    let of_leaders = |of: &dyn Fn(&Claim, &ShardShare) -> u64| {
        let most =
            |claim: &Claim| claim.replicas.iter().flat_map(|h| &h.share).map(|share| of(claim, share)).max();
        sum(claims.iter().filter_map(most))
    };
    let rate = |of: fn(Rates) -> u64| {
        let following = holders(claims).filter_map(|(_, holder)| holder.share?.follower).map(of);
        of_leaders(&|_, share| share.leader.map_or(0, of)).saturating_add(sum(following))
    };
    let room = quota.bytes.saturating_sub(sum(claims.iter().map(|claim| claim.live_bytes)));
    let fits = |held: u64, total: u64| held <= total.saturating_add(claims.len() as u64);
    fits(rate(|rates| rates.milli_requests_per_s), quota.requests_per_s.saturating_mul(MILLI))
        && fits(rate(|rates| rates.bytes_per_s), quota.bytes_per_s)
        && fits(of_leaders(&|claim, share| share.bytes_max.saturating_sub(claim.live_bytes)), room)
}

fn sum(numbers: impl Iterator<Item = u64>) -> u64 {
    numbers.fold(0, u64::saturating_add)
}

/// `own` in `all` of `total`.
fn part(total: u64, own: u64, all: u64) -> u64 {
    (u128::from(total) * u128::from(own.min(all))).checked_div(u128::from(all)).unwrap_or(0) as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    const REQUESTS: Quota = Quota { bytes: 0, requests_per_s: 900, bytes_per_s: 0 };

    /// Shards of three replicas that are asked so many requests a second.
    fn table(asked: &[u64]) -> Vec<Claim> {
        let holder = |store_id| Holder { store_id, ..Holder::default() };
        let claim = |(shard_id, asked): (u64, &u64)| Claim {
            shard_id,
            asked: Rates { milli_requests_per_s: asked * MILLI, bytes_per_s: 0 },
            replicas: (0..3).map(holder).collect(),
            ..Claim::default()
        };
        (0..).zip(asked).map(claim).collect()
    }

    /// Sends what is due; says how many orders that took.
    fn settle(quota: Option<Quota>, claims: &mut [Claim]) -> usize {
        let sent = orders(quota, claims);
        for (store_id, share) in &sent {
            claims[share.shard_id as usize].replicas[*store_id as usize].share = share.quota.map(|_| *share);
        }
        assert_eq!(orders(quota, claims), [], "once is enough");
        sent.len()
    }

    fn held(claims: &[Claim], of: impl Fn(ShardShare) -> u64) -> Vec<u64> {
        claims.iter().map(|claim| of(claim.replicas[0].share.expect("it has one"))).collect()
    }

    fn requests(claims: &[Claim]) -> Vec<u64> {
        held(claims, |share| share.leader.expect("rates").milli_requests_per_s / MILLI)
    }

    #[test]
    fn a_quota_that_is_asked_for_in_full_goes_by_demand() {
        let mut claims = table(&[2000, 1000, 0]);
        assert_eq!(settle(Some(REQUESTS), &mut claims), 9, "followers too: one of them leads next");
        assert_eq!(requests(&claims), [595, 300, 4]);
    }

    #[test]
    fn below_the_quota_each_shard_has_more_than_it_asks_for_and_an_idle_one_has_some() {
        for asked in [[0, 0, 0], [10, 0, 0], [500, 100, 0], [580, 290, 0]] {
            let mut claims = table(&asked);
            settle(Some(REQUESTS), &mut claims);
            let shares = requests(&claims);
            assert!(
                shares.iter().zip(asked).all(|(share, asked)| *share > asked),
                "{shares:?} for {asked:?}"
            );
            assert!(shares.iter().sum::<u64>() <= 900, "{shares:?}");
        }
    }

    #[test]
    fn noise_costs_no_orders_and_a_shift_leaves_most_idle_shards_alone() {
        let mut claims = table(&[&[200, 100][..], &[0; 98]].concat());
        settle(Some(REQUESTS), &mut claims);
        claims[0].asked.milli_requests_per_s = 220 * MILLI;
        assert_eq!(settle(Some(REQUESTS), &mut claims), 0);
        (claims[0].asked, claims[2].asked) = (Rates::default(), claims[0].asked);
        assert_eq!(settle(Some(REQUESTS), &mut claims), 9);
    }

    #[test]
    fn a_shard_that_is_new_takes_from_the_others() {
        let mut claims = table(&[0]);
        settle(Some(REQUESTS), &mut claims);
        claims.push(table(&[0, 0]).remove(1));
        settle(Some(REQUESTS), &mut claims);
        assert_eq!(requests(&claims), [450, 450]);
    }

    #[test]
    fn stale_reads_at_followers_come_out_of_the_same_quota() {
        let mut claims = table(&[1000]);
        claims[0].replicas[1].asked = claims[0].asked;
        settle(Some(REQUESTS), &mut claims);
        let following = |i: usize| claims[0].replicas[i].share.and_then(|s| s.follower).expect("rates");
        assert_eq!((requests(&claims)[0], following(1).milli_requests_per_s / MILLI), (458, 441));
        assert_eq!(following(2), Rates::default());
    }

    #[test]
    fn room_goes_to_who_writes_and_a_full_table_has_none_until_something_is_deleted() {
        let quota = Some(Quota { bytes: 10_000, ..Quota::default() });
        let mut claims = table(&[0, 0]);
        (claims[0].live_bytes, claims[1].asked_write_bytes_per_s) = (6000, 5000);
        settle(quota, &mut claims);
        assert_eq!(held(&claims, |share| share.bytes_max), [6032, 3968]);
        claims[1].live_bytes = 4001;
        settle(quota, &mut claims);
        assert_eq!(held(&claims, |share| share.is_full.into()), [1, 1]);
        claims[0].live_bytes = 0;
        settle(quota, &mut claims);
        assert!(held(&claims, |share| share.bytes_max)[1] > 9000);
    }

    #[test]
    fn an_empty_shard_is_told_what_its_table_holds_also_while_each_other_one_keeps_to_its_share() {
        let quota = Some(Quota { bytes: 10_000, ..Quota::default() });
        let mut claims = table(&[0, 0]);
        settle(quota, &mut claims);
        claims[0].live_bytes = 1000;
        settle(quota, &mut claims);
        assert_eq!(held(&claims, |share| share.table_bytes), [0, 1000]);
        claims[0].live_bytes = 1100;
        assert_eq!(settle(quota, &mut claims), 0, "a little costs no orders");
    }

    #[test]
    fn a_shard_with_half_of_the_room_gets_more_for_a_load_that_needs_it() {
        let quota = Some(Quota { bytes: 10_000, ..Quota::default() });
        let mut claims = table(&[0, 0]);
        settle(quota, &mut claims);
        claims[0].asked_write_bytes_per_s = 6000;
        settle(quota, &mut claims);
        assert!(held(&claims, |share| share.bytes_max)[0] >= 6000);
    }

    #[test]
    fn shares_go_with_their_quota_and_no_figure_is_too_large() {
        let mut claims = table(&[u64::MAX / MILLI; 3]);
        claims[0].live_bytes = u64::MAX / 2;
        settle(Some(Quota { bytes: u64::MAX, requests_per_s: u64::MAX, bytes_per_s: 1 }), &mut claims);
        assert_eq!(settle(None, &mut claims), 9);
        assert!(holders(&claims).all(|(_, holder)| holder.share.is_none()));
    }
}
