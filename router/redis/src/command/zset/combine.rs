//! Unions, intersections and differences of sorted sets. A plain set counts as one whose scores are 1.

use super::{by_score, members_reply, replace};
use crate::Failure;
use crate::collection::{Scored, Set, SortedSet};
use crate::command::args::{float, integer, is, shown};
use crate::command::positions::number;
use crate::command::sets::{Operation, UnionSize, limit};
use crate::command::transaction::check_key_count;
use crate::command::{Context, Outcome};
use bytes::Bytes;
use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::ops::Range;

enum Members {
    Sorted(Box<SortedSet>),
    Plain(Box<Set>),
}

struct Source {
    members: Members,
    weight: f64,
}

/// Redis gives the score 0 to the results of `inf * 0` and `inf - inf`.
fn or_zero(score: f64) -> f64 {
    if score.is_nan() { 0.0 } else { score }
}

impl Source {
    async fn open(cx: &Context, key: &Bytes) -> Result<Self, Failure> {
        let members = match SortedSet::open_or_new(cx, key).await {
            Err(failure) if failure == Failure::WRONG_TYPE => {
                Members::Plain(Set::open_or_new(cx, key).await?.into())
            }
            sorted => Members::Sorted(sorted?.into()),
        };
        Ok(Self { members, weight: 1.0 })
    }

    fn len(&self) -> u64 {
        match &self.members {
            Members::Sorted(set) => set.len(),
            Members::Plain(set) => set.len(),
        }
    }

    async fn all(&mut self) -> Result<Vec<Scored>, Failure> {
        let members = match &mut self.members {
            Members::Sorted(set) => set.range(0..set.len()).await?,
            Members::Plain(set) => set.members().await?.into_iter().map(|member| (member, 1.0)).collect(),
        };
        Ok(members.into_iter().map(|(member, score)| (member, or_zero(score * self.weight))).collect())
    }

    /// Returns the members at some positions of the collection's own order.
    async fn names(&mut self, positions: Range<u64>) -> Result<Vec<Bytes>, Failure> {
        match &mut self.members {
            Members::Sorted(set) => {
                Ok(set.range(positions).await?.into_iter().map(|(name, _)| name).collect())
            }
            Members::Plain(set) => set.range(positions).await,
        }
    }

    async fn scores(&mut self, members: &[Bytes]) -> Result<Vec<Option<f64>>, Failure> {
        let scores = match &mut self.members {
            Members::Sorted(set) => set.scores(members).await?,
            Members::Plain(set) => {
                set.contains(members).await?.into_iter().map(|is_member| is_member.then_some(1.0)).collect()
            }
        };
        Ok(scores.into_iter().map(|score| Some(score? * self.weight)).collect())
    }
}

/// Opens the sources of `numkeys key [key ...]`, and returns them with the words that follow.
async fn sources<'a>(
    cx: &Context,
    name: &[u8],
    words: &'a [Bytes],
) -> Result<(Vec<Source>, &'a [Bytes]), Failure> {
    let count = integer(&words[0])?;
    if count < 1 {
        return Err(Failure::new(format!(
            "ERR at least 1 input key is needed for '{}' command",
            shown(name).to_lowercase()
        )));
    }
    let (keys, options) = words[1..].split_at_checked(count as usize).ok_or(Failure::SYNTAX)?;
    check_key_count(keys)?;
    let mut sources = Vec::with_capacity(keys.len());
    for key in keys {
        sources.push(Source::open(cx, key).await?);
    }
    Ok((sources, options))
}

type Aggregate = fn(f64, f64) -> f64;
const SUM: Aggregate = |a, b| or_zero(a + b);

async fn combined(
    operation: Operation,
    mut sources: Vec<Source>,
    aggregate: Aggregate,
) -> Result<Vec<Scored>, Failure> {
    // Redis adds scores in this order too, and rounding depends on it.
    if operation != Operation::Difference {
        sources.sort_by_key(Source::len);
    }
    if operation == Operation::Union {
        return union(sources, aggregate).await;
    }
    let mut members = sources.remove(0).all().await?;
    for mut source in sources {
        let names: Vec<Bytes> = members.iter().map(|(member, _)| member.clone()).collect();
        let keep = |((member, total), found): (Scored, Option<f64>)| match (operation, found) {
            (Operation::Intersection, Some(score)) => Some((member, aggregate(total, score))),
            (Operation::Difference, None) => Some((member, total)),
            _ => None,
        };
        let scores = source.scores(&names).await?;
        members = members.into_iter().zip(scores).filter_map(keep).collect();
        // Pages that are in memory never make the task wait, so other clients of this thread would not be served.
        tokio::task::yield_now().await;
    }
    Ok(members)
}

async fn union(sources: Vec<Source>, aggregate: Aggregate) -> Result<Vec<Scored>, Failure> {
    let (mut totals, mut size) = (HashMap::<Bytes, f64>::new(), UnionSize::default());
    for mut source in sources {
        for (member, score) in source.all().await? {
            match totals.entry(member) {
                Entry::Occupied(mut total) => *total.get_mut() = aggregate(*total.get(), score),
                Entry::Vacant(new) => {
                    size.add(new.key())?;
                    new.insert(score);
                }
            }
        }
        tokio::task::yield_now().await;
    }
    Ok(totals.into_iter().collect())
}

/// Runs `numkeys key [key ...] [options]`. Returns the members in any order, and whether scores were asked for.
async fn select(
    cx: &Context,
    name: &[u8],
    words: &[Bytes],
    is_store: bool,
) -> Result<(Vec<Scored>, bool), Failure> {
    let (operation, (mut sources, mut options)) = (Operation::of(name), sources(cx, name, words).await?);
    let (mut aggregate, mut with_scores, has_arithmetic) = (SUM, false, operation != Operation::Difference);
    while let [option, rest @ ..] = options {
        options = match rest {
            _ if has_arithmetic && is(option, "WEIGHTS") && rest.len() >= sources.len() => {
                for (source, weight) in sources.iter_mut().zip(rest) {
                    source.weight = float(weight).ok_or(Failure::new("ERR weight value is not a float"))?;
                }
                &rest[sources.len()..]
            }
            [function, rest @ ..] if has_arithmetic && is(option, "AGGREGATE") => {
                let functions: [(&str, Aggregate); 3] = [("SUM", SUM), ("MIN", f64::min), ("MAX", f64::max)];
                aggregate =
                    functions.into_iter().find(|(name, _)| is(function, name)).ok_or(Failure::SYNTAX)?.1;
                rest
            }
            _ if !is_store && is(option, "WITHSCORES") => {
                with_scores = true;
                rest
            }
            _ => return Err(Failure::SYNTAX),
        };
    }
    Ok((combined(operation, sources, aggregate).await?, with_scores))
}

/// ZUNION, ZINTER and ZDIFF numkeys key [key ...] [options]
pub async fn combine(cx: Context, args: Vec<Bytes>) -> Outcome {
    let (mut members, with_scores) = select(&cx, &args[0], &args[1..], false).await?;
    members.sort_by(by_score);
    Ok(members_reply(members, with_scores))
}

/// ZUNIONSTORE, ZINTERSTORE and ZDIFFSTORE destination numkeys key [key ...] [options]
pub async fn store(cx: Context, args: Vec<Bytes>) -> Outcome {
    let (members, _) = select(&cx, &args[0], &args[2..], true).await?;
    replace(&cx, &args[1], members).await
}

/// ZINTERCARD numkeys key [key ...] [LIMIT limit]
pub async fn zintercard(cx: Context, args: Vec<Bytes>) -> Outcome {
    let (sources, options) = sources(&cx, &args[0], &args[1..]).await?;
    count_common(sources, limit(options)?).await
}

/// Counts the members that all sets have, up to a limit.
pub async fn count_common_in_sets(sets: Vec<Set>, limit: u64) -> Outcome {
    let source = |set: Set| Source { members: Members::Plain(set.into()), weight: 1.0 };
    count_common(sets.into_iter().map(source).collect(), limit).await
}

/// Reads the smallest source in parts of doubling size, and stops at the limit.
async fn count_common(mut sources: Vec<Source>, limit: u64) -> Outcome {
    sources.sort_by_key(Source::len);
    let (mut smallest, mut read, mut count) = (sources.remove(0), 0, 0);
    while read < smallest.len() && count < limit {
        let end = smallest.len().min(limit.saturating_add(2 * read));
        let mut names = smallest.names(read..end).await?;
        for source in &mut sources {
            let mut scores = source.scores(&names).await?.into_iter();
            names.retain(|_| scores.next().flatten().is_some());
            tokio::task::yield_now().await;
        }
        (read, count) = (end, count + names.len() as u64);
    }
    Ok(number(count.min(limit)))
}
