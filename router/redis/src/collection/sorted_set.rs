//! A sorted set: one tree in the order of scores, and one that finds a member's score.
//!
//! ```text
//! by score   score | member  ->  nothing
//! by member  hash | member   ->  score     (as in `set`)
//! ```
//! A score is 8 bytes that sort as the numbers do.

use super::KIND_SORTED_SET;
use super::head::Head;
use super::node::Entry;
use super::set::{hashed, scan, unhashed};
use super::tree::Tree;
use crate::Failure;
use crate::command::Context;
use bytes::Bytes;
use std::collections::HashMap;
use std::ops::Range;

const SIGN: u64 = 1 << 63;

/// A member and its score, which is never NaN.
pub type Scored = (Bytes, f64);

fn sortable(score: f64) -> u64 {
    // The addition turns -0 into 0, which must sort as equal.
    let bits = (score + 0.0).to_bits();
    if bits & SIGN == 0 { bits | SIGN } else { !bits }
}

fn score_in(bytes: &[u8]) -> f64 {
    let sortable = bytes.first_chunk().copied().map_or(SIGN, u64::from_be_bytes);
    f64::from_bits(if sortable & SIGN == 0 { !sortable } else { sortable & !SIGN })
}

fn scored_key(member: &[u8], score: f64) -> Bytes {
    [&sortable(score).to_be_bytes()[..], member].concat().into()
}

pub(super) fn scored(entries: Vec<Entry>) -> Vec<Scored> {
    entries.iter().map(|(key, _)| (key.slice(key.len().min(8)..), score_in(key))).collect()
}

/// An open sorted set.
pub struct SortedSet {
    head: Head,
    by_score: Tree,
    by_member: Tree,
}

impl SortedSet {
    fn of((head, [by_score, by_member]): (Head, [Tree; 2])) -> Self {
        Self { head, by_score, by_member }
    }

    /// Begins an empty sorted set. Saving it replaces whatever the key holds.
    pub fn new(cx: &Context, key: &Bytes) -> Result<Self, Failure> {
        Head::new(cx, key, KIND_SORTED_SET).map(Self::of)
    }

    /// Opens the sorted set under a key, if there is one.
    pub async fn open(cx: &Context, key: &Bytes) -> Result<Option<Self>, Failure> {
        Ok(Head::open(cx, key, KIND_SORTED_SET).await?.map(Self::of))
    }

    /// Opens the sorted set under a key, or begins an empty one.
    pub async fn open_or_new(cx: &Context, key: &Bytes) -> Result<Self, Failure> {
        Self::open(cx, key).await?.map_or_else(|| Self::new(cx, key), Ok)
    }

    /// Returns the number of members.
    pub fn len(&self) -> u64 {
        self.by_score.len()
    }

    /// Returns the members at a range of ranks.
    pub async fn range(&mut self, ranks: Range<u64>) -> Result<Vec<Scored>, Failure> {
        Ok(scored(self.by_score.range(ranks).await?))
    }

    /// Returns the members at some positions of an arbitrary order.
    pub async fn at(&mut self, positions: &[u64]) -> Result<Vec<Scored>, Failure> {
        Ok(scored(self.by_score.sample(positions).await?))
    }

    /// Returns about `count` members from a cursor on, and the next cursor, which is 0 at the end.
    pub async fn scan(&mut self, cursor: u64, count: u64) -> Result<(Vec<Scored>, u64), Failure> {
        let (entries, next) = scan(&mut self.by_member, cursor, count).await?;
        Ok((entries.iter().map(|(key, score)| (unhashed(key), score_in(score))).collect(), next))
    }

    /// Returns the score of each member that exists.
    pub async fn scores(&mut self, members: &[Bytes]) -> Result<Vec<Option<f64>>, Failure> {
        let keys: Vec<Bytes> = members.iter().map(|member| hashed(member)).collect();
        Ok(self.by_member.get(&keys).await?.iter().map(|score| score.as_deref().map(score_in)).collect())
    }

    /// Returns the number of members that sort before this score and member.
    pub async fn rank(&mut self, member: &[u8], score: f64) -> Result<u64, Failure> {
        self.by_score.rank(&scored_key(member, score)).await
    }

    /// Returns the number of members with a lower score, or with `or_equal` also the same score.
    pub async fn count_below(&mut self, score: f64, or_equal: bool) -> Result<u64, Failure> {
        self.by_score.rank(&(sortable(score) + u64::from(or_equal)).to_be_bytes()).await
    }

    /// Returns the number of members that sort before a name. Their order by score must also be that of their names.
    pub async fn count_before(&mut self, name: &[u8]) -> Result<u64, Failure> {
        let (mut low, mut high) = (0, self.len());
        let ends = [self.range(0..1).await?, self.range(high.saturating_sub(1)..high).await?].concat();
        if let [(_, lowest), (_, highest)] = ends[..]
            && lowest == highest
        {
            return self.rank(name, lowest).await;
        }
        while low < high {
            let middle = low.midpoint(high);
            match self.range(middle..middle + 1).await?.pop() {
                Some((member, _)) if member[..] < *name => low = middle + 1,
                _ => high = middle,
            }
        }
        Ok(low)
    }

    /// Sets scores, and removes the members that get `None`. Of several changes of one member, the last one counts.
    pub async fn change(&mut self, changes: Vec<(Bytes, Option<f64>)>) -> Result<(), Failure> {
        let (members, scores): (Vec<Bytes>, Vec<Option<f64>>) =
            changes.into_iter().collect::<HashMap<_, _>>().into_iter().unzip();
        let old_scores = self.scores(&members).await?;
        let (mut by_score, mut by_member) = (Vec::new(), Vec::new());
        for ((member, new), old) in
            members.iter().zip(scores).zip(old_scores).filter(|((_, new), old)| new != old)
        {
            by_score.extend(old.map(|old| (scored_key(member, old), None)));
            by_score.extend(new.map(|new| (scored_key(member, new), Some(Bytes::new()))));
            by_member.push((hashed(member), new.map(|new| scored_key(&[], new))));
        }
        self.by_member.apply(by_member).await?;
        self.by_score.apply(by_score).await
    }

    /// Sets the scores of members.
    pub async fn add(&mut self, members: Vec<Scored>) -> Result<(), Failure> {
        self.change(members.into_iter().map(|(member, score)| (member, Some(score))).collect()).await
    }

    /// Removes the members at a range of ranks, and returns them.
    pub async fn remove(&mut self, ranks: Range<u64>) -> Result<Vec<Scored>, Failure> {
        let removed = self.range(ranks.clone()).await?;
        self.by_member.apply(removed.iter().map(|(member, _)| (hashed(member), None)).collect()).await?;
        self.by_score.remove(ranks).await?;
        Ok(removed)
    }

    /// Stages the changes. An empty sorted set is deleted.
    pub async fn save(self, cx: &Context) -> Result<(), Failure> {
        self.head.save(cx, [self.by_score, self.by_member]).await
    }
}
