//! A roll of all stores: its waves, and the gate's first question for each, with the calls that it makes for that.

use super::Size;
use super::metadata::Metadata;
use super::world::World;
use crate::Result;
use prost::Message;
use std::time::Duration;
use undb_meta::State;
use undb_meta::gate::{self, Call, Decision, Inquiry, Question, Roll, Step, Wave};
use undb_meta::plan::Now;
use undb_proto::v1::DisruptionKind;
use undb_runtime::thread_cpu_time;

/// `maxUnavailable` of a StoreCluster that says nothing.
const WAVE_PERCENT_MAX: u64 = 10;
/// Between the two rounds of calls, as in `undb-server`.
const APART_MS: u64 = 250;

pub struct Rolled {
    pub waves: usize,
    pub planning: Duration,
    /// The first wave, which is one store.
    pub one: Judged,
    pub largest: Judged,
}

/// What one question has cost cluster control.
#[derive(Clone, Copy, Debug, Default)]
pub struct Judged {
    pub stores: usize,
    pub shards: usize,
    pub calls: usize,
    pub reports: usize,
    pub cpu: Duration,
}

/// Fails if the gate refuses a wave.
pub fn play(size: Size) -> Result<Rolled> {
    let state = Metadata::new(size)?.state;
    let world = World::of(&state);
    let stores = state.stores().map(|store| (store.store_id, store.zone.clone())).collect();
    let roll =
        Roll { stores, wave_len_max: (size.stores * WAVE_PERCENT_MAX / 100) as usize, is_one_first: true };
    let mut planning = Duration::ZERO;
    let waves = measured(&mut planning, || gate::waves(&state, &roll)).waves;
    let judged = waves.iter().map(|wave| judge(&state, &world, wave)).collect::<Result<Vec<_>>>()?;
    let one = judged.first().copied().unwrap_or_default();
    let largest = judged.into_iter().max_by_key(|judged| judged.shards).unwrap_or_default();
    Ok(Rolled { waves: waves.len(), planning, one, largest })
}

fn judge(state: &State, world: &World, wave: &Wave) -> Result<Judged> {
    let stores = wave.stores.iter().copied().collect();
    let (question, settings) =
        (Question { kind: DisruptionKind::Restart, stores, step: Step::Acquire }, Default::default());
    let mut inquiry = Inquiry::new(&question, 0);
    let mut judged = Judged { stores: wave.stores.len(), shards: wave.shards, ..Judged::default() };
    let rounds: [fn(&Inquiry, &State) -> Vec<Call>; 2] = [Inquiry::first_calls, Inquiry::second_calls];
    for (round, asked_ms) in rounds.into_iter().zip([0, APART_MS]) {
        for call in measured(&mut judged.cpu, || round(&inquiry, state)) {
            let answer = world.listed(call.store_id, call.shards.as_ref());
            (judged.calls, judged.reports) = (judged.calls + 1, judged.reports + answer.replicas.len());
            let bytes = answer.encode_to_vec();
            let note = |answer| inquiry.note(state, &settings, &call, asked_ms, &answer);
            measured(&mut judged.cpu, || Message::decode(&bytes[..]).map(note))?;
        }
    }
    let now = Now { monotonic_ms: APART_MS, wall_ms: APART_MS };
    match measured(&mut judged.cpu, || gate::decide(state, inquiry.observations(), &settings, now, &question))
    {
        Decision::Granted(_) => Ok(judged),
        Decision::Denied(denial) => {
            Err(format!("the gate refuses the wave {:?}: {denial:?}", wave.stores).into())
        }
    }
}

fn measured<T>(cpu: &mut Duration, work: impl FnOnce() -> T) -> T {
    let before = thread_cpu_time();
    let outcome = work();
    *cpu += thread_cpu_time().saturating_sub(before);
    outcome
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ten_times_the_stores_restart_in_as_many_waves_and_one_of_them_costs_the_gate_as_many_reports() {
        let [few, many] = [50, 500].map(|stores| {
            play(Size { shards: 20 * stores, tables: 5 * stores, stores }).expect("the gate grants each wave")
        });
        assert_eq!((few.waves, many.waves), (11, 11));
        assert_eq!((few.one.stores, few.one.reports), (1, many.one.reports));
    }
}
