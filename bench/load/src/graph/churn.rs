//! Writes that change what the questions read, and keep the network's size stable.
//!
//! The writes are divided into lanes. A lane is a fixed sequence of steps, and changes only its own persons and their
//! outgoing edges. Two servers therefore have equal graphs after the same number of steps in each lane, however the lanes
//! were interleaved.

use std::collections::HashMap;
use std::time::Duration;

use boltr::BoltValue;
use futures::future::try_join_all;
use tokio::sync::watch;
use tokio::time::Instant;
use undb_graph_model::VertexId;

use super::social::BORN;
use super::{Bolt, Social};
use crate::TargetError;

/// This many writes can be in flight, so that a slow write does not lower the rate.
const LANES: u32 = 8;
/// A lane deletes an edge after it has created this many newer ones.
const EDGES_KEPT: u64 = 4;
const ATTEMPTS_MAX: u32 = 50;
const RETRY_PAUSE: Duration = Duration::from_millis(10);
const CREATE: &str =
    "MATCH (a:Person {id: $from}), (b:Person {id: $to}) CREATE (a)-[:KNOWS {creationDate: 0}]->(b)";
const DELETE: &str = "MATCH (a:Person {id: $from})-[e:KNOWS]->(b:Person {id: $to}) DELETE e";
const SET: &str = "MATCH (a:Person {id: $id}) SET a.birthday = $born";

/// The writer of one server.
pub struct Churn {
    social: Social,
    bolt: Bolt,
    /// The number of acknowledged steps of each lane.
    steps: [u64; LANES as usize],
    /// The writes of all calls of [`Churn::beside`], and the time that those calls took.
    paced: (u64, Duration),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Write {
    Create { from: u64, to: u64 },
    Delete { from: u64, to: u64 },
    SetBirthday { id: u64, born: u64 },
}

impl Churn {
    /// The server must have the unchanged network, with at least eight persons.
    pub fn new(social: Social, bolt: Bolt) -> Churn {
        Churn { social, bolt, steps: Default::default(), paced: Default::default() }
    }

    /// Writes at a fixed rate until `work` has ended, and then waits for the writes in flight.
    pub async fn beside<T>(
        &mut self,
        per_second: u32,
        work: impl Future<Output = T>,
    ) -> Result<T, TargetError> {
        let (social, bolt, before) = (self.social, &self.bolt, self.steps.iter().sum::<u64>());
        let (began, gap) = (Instant::now(), Duration::from_secs(1) / per_second.max(1));
        let (end, ended) = watch::channel(false);
        let lanes = (0..LANES).zip(&mut self.steps).map(|(lane, steps)| {
            let mut ended = ended.clone();
            async move {
                let mut ticks = tokio::time::interval_at(began + gap * lane, gap * LANES);
                loop {
                    tokio::select! {
                        biased;
                        _ = ended.changed() => return Ok::<_, TargetError>(()),
                        _ = ticks.tick() => {}
                    }
                    Write::at(social, lane, *steps).send(bolt).await?;
                    *steps += 1;
                }
            }
        });
        let work = async {
            let result = work.await;
            end.send_replace(true);
            result
        };
        let (written, result) = tokio::join!(try_join_all(lanes), work);
        written?;
        self.paced.0 += self.steps.iter().sum::<u64>() - before;
        self.paced.1 += began.elapsed();
        Ok(result)
    }

    /// Returns the writes a second that [`Churn::beside`] has achieved since the last call.
    pub fn take_rate(&mut self) -> f64 {
        let (writes, took) = std::mem::take(&mut self.paced);
        writes as f64 / took.as_secs_f64().max(1e-9)
    }

    /// Returns the number of steps of the lane that is furthest ahead.
    pub fn steps(&self) -> u64 {
        self.steps.into_iter().max().unwrap_or(0)
    }

    /// Writes without pauses until each lane has made `target` steps.
    pub async fn advance_to(&mut self, target: u64) -> Result<(), TargetError> {
        let (social, bolt) = (self.social, &self.bolt);
        let lanes = (0..LANES).zip(&mut self.steps).map(|(lane, steps)| async move {
            while *steps < target {
                Write::at(social, lane, *steps).send(bolt).await?;
                *steps += 1;
            }
            Ok(())
        });
        try_join_all(lanes).await.map(drop)
    }
}

impl Write {
    /// A lane creates an edge, sets a birthday, and deletes an older edge, in turns.
    fn at(social: Social, lane: u32, step: u64) -> Write {
        let draw = |purpose, nth: u64| {
            let mut dice = social.dice(purpose, nth * u64::from(LANES) + u64::from(lane));
            (dice.below(social.persons / u64::from(LANES)) * u64::from(LANES) + u64::from(lane), dice)
        };
        // The ends have no edge in the generated network, so a deletion never removes one of its edges.
        let edge = |nth| {
            let (from, mut dice) = draw("churn edge", nth);
            let known = social.knows(from);
            loop {
                let to = dice.below(social.persons);
                if to != from && known.iter().all(|edge| edge.id.to != VertexId::Int(to as i64)) {
                    return (from, to);
                }
            }
        };
        match (step % 3, step / 3) {
            (0, cycle) => {
                let (from, to) = edge(cycle);
                Write::Create { from, to }
            }
            (2, cycle @ EDGES_KEPT..) => {
                let (from, to) = edge(cycle - EDGES_KEPT);
                Write::Delete { from, to }
            }
            _ => {
                let (id, mut dice) = draw("churn birthday", step);
                Write::SetBirthday { id, born: dice.within(BORN) }
            }
        }
    }

    /// Repeats the write after a transient error, which promises that it had no effect.
    async fn send(self, bolt: &Bolt) -> Result<(), TargetError> {
        let (text, values) = match self {
            Write::Create { from, to } => (CREATE, vec![("from", from), ("to", to)]),
            Write::Delete { from, to } => (DELETE, vec![("from", from), ("to", to)]),
            Write::SetBirthday { id, born } => (SET, vec![("id", id), ("born", born)]),
        };
        let parameters: HashMap<_, _> = values
            .into_iter()
            .map(|(name, value)| (name.to_owned(), BoltValue::Integer(value as i64)))
            .collect();
        let mut attempts = 1;
        while let Err(failure) = bolt.request(text, parameters.clone(), &mut |_| {}).await {
            if !failure.is_transient() || attempts == ATTEMPTS_MAX {
                return Err(TargetError(format!("{self:?} failed in attempt {attempts}: {failure}")));
            }
            attempts += 1;
            tokio::time::sleep(RETRY_PAUSE).await;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::graph::Mix;

    #[test]
    fn a_lane_changes_only_its_own_persons_and_keeps_the_size_stable() {
        for (persons, lane) in [(8, 7), (30, 0), (30, 5), (3000, 3)] {
            let social = Social { persons, mix: Mix::Data1, seed: 1 };
            let (mut added, mut deletions) = (Vec::new(), 0);
            for step in 0..300 {
                let owner = match Write::at(social, lane, step) {
                    Write::Create { from, to } => {
                        let is_new = social.knows(from).iter().all(|it| it.id.to != VertexId::Int(to as i64));
                        assert!(is_new && to != from && to < persons, "{from} knows {to}");
                        added.push((from, to));
                        from
                    }
                    Write::Delete { from, to } => {
                        assert_eq!(added.remove(0), (from, to));
                        deletions += 1;
                        from
                    }
                    Write::SetBirthday { id, .. } => id,
                };
                assert!(owner < persons && owner % u64::from(LANES) == u64::from(lane), "{owner}");
            }
            assert_eq!((added.len() as u64, deletions), (EDGES_KEPT, 100 - EDGES_KEPT));
        }
    }
}
