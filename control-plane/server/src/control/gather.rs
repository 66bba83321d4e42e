//! With several workers the holder of the control lease hears only of its own partitions. Before it answers a person or
//! the operator it asks the others what has changed in theirs: one call to each. It also asks before it samples the metrics.

use super::health::problem::Cause;
use super::shared::Control;
use futures::future::{BoxFuture, join_all};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tonic::codegen::Service;
use tonic::server::NamedService;
use undb_meta::State;
use undb_meta::plan::{Gathered, Observations, Told};
use undb_proto::v1::{self, control_client::ControlClient};
use undb_runtime::Credentials;
use undb_runtime::rpc::{AuthChannel, MESSAGE_BYTES_MAX, auth_channel};

const CALL_TIMEOUT: Duration = Duration::from_secs(2);
/// The webhook of evictions has 2 s for all of its question. What is not there by then is for the next one.
const WAIT_MAX: Duration = Duration::from_millis(700);

/// Long enough for a worker's lease to expire, and for the stores to report to its successors.
const HANDOVER_MS_MAX: u64 = 20_000;

/// What all workers had heard when they last all answered.
struct CompleteView {
    /// The incarnation, and the epoch of the control lease.
    term: (u32, u64),
    workers_epoch: u64,
    seen: Observations,
    at_ms: u64,
    /// Whether it was last shown in place of the live observations.
    is_shown: bool,
}

type Clients = BTreeMap<String, ControlClient<AuthChannel>>;

pub(super) struct Gather {
    credentials: Credentials,
    /// By address. Held by who asks the workers.
    clients: Arc<tokio::sync::Mutex<Clients>>,
    // Leaf lock. With the incarnation, and the epochs of the control lease and of the deal, that it is of.
    gathered: Mutex<((u32, u64, u64), Gathered)>,
    // Leaf lock.
    pub told: Mutex<Told>,
    // Leaf lock.
    complete: Mutex<Option<CompleteView>>,
    // Leaf lock. By address: what rules have stopped at each worker, as it has last said.
    intercepted: Mutex<BTreeMap<String, Vec<v1::Intercepted>>>,
}

impl Gather {
    pub fn new(credentials: Credentials) -> Self {
        Self {
            credentials,
            clients: Arc::default(),
            gathered: Mutex::default(),
            told: Mutex::default(),
            complete: Mutex::default(),
            intercepted: Mutex::default(),
        }
    }

    /// What all workers have heard, of which `own` is this one's part.
    pub fn whole(&self, state: &State, own: Observations) -> Observations {
        if state.other_workers().next().is_none() {
            return own;
        }
        self.under(state, |gathered| gathered.with(&own)).unwrap_or(own)
    }

    /// Returns the observations to show, and their time. A worker that restarts takes its reports with it, although its
    /// shards serve. The last complete observations stand in until its successors have heard from the leaders.
    pub fn settled(&self, state: &State, live: Observations, now_ms: u64) -> (Observations, u64) {
        let (term, workers_epoch) =
            ((state.cluster().incarnation, state.control_lease().epoch), state.workers().epoch);
        if workers_epoch == 0 {
            return (live, now_ms);
        }
        let has_silent_worker = self.silent_workers(state).next().is_some();
        let is_led = |seen: &Observations, id: u64| seen.reports_of(id).any(|(_, report)| report.is_leader);
        let mut complete = self.complete.lock();
        if let Some(last) = complete.as_mut() {
            let is_recent = last.term == term && now_ms.saturating_sub(last.at_ms) < HANDOVER_MS_MAX;
            let is_lost = |id: u64| !is_led(&live, id) && is_led(&last.seen, id) && state.shard(id).is_some();
            let is_handover = has_silent_worker || last.workers_epoch != workers_epoch;
            let is_shown = is_recent && is_handover && last.seen.shard_ids().any(is_lost);
            last.is_shown = is_shown;
            if is_shown {
                return (last.seen.clone(), last.at_ms);
            }
        }
        if !has_silent_worker {
            *complete = Some(CompleteView {
                term,
                workers_epoch,
                seen: live.clone(),
                at_ms: now_ms,
                is_shown: false,
            });
        }
        (live, now_ms)
    }

    fn silent_workers<'a>(&'a self, state: &'a State) -> impl Iterator<Item = &'a v1::ControlWorker> {
        state.other_workers().filter(move |w| self.under(state, |all| all.number_of(&w.owner)) == Some(0))
    }

    /// For `undb status`, after [`Self::settled`]. Old observations are no evidence of health.
    pub fn problems(&self, state: &State) -> Vec<v1::HealthProblem> {
        let problem = |w: &v1::ControlWorker| {
            let (address, count) = (&w.address, w.partitions.count_ones());
            let message = format!(
                "cluster control at {address} does not answer, so the state of the shards of its {count} \
                 partitions is not current; if that process is down, the others take over its partitions \
                 within seconds"
            );
            Cause::Control.problem(format!("control {address}"), message)
        };
        let mut problems: Vec<v1::HealthProblem> = self.silent_workers(state).map(problem).collect();
        if problems.is_empty() && self.complete.lock().as_ref().is_some_and(|last| last.is_shown) {
            let message = "control partitions are changing hands, so the state of shards is not current; wait a few seconds";
            problems.push(Cause::Starting.problem("control partitions", message));
        }
        problems
    }

    /// Likewise: what rules have stopped at the other workers.
    pub fn intercepted(&self, state: &State) -> Vec<v1::Intercepted> {
        let known = self.intercepted.lock();
        state.other_workers().filter_map(|w| known.get(&w.address)).flatten().cloned().collect()
    }

    /// None: the partitions have changed hands since this state.
    fn under<T>(&self, state: &State, work: impl FnOnce(&mut Gathered) -> T) -> Option<T> {
        let (mut known, epochs) = (
            self.gathered.lock(),
            (state.cluster().incarnation, state.control_lease().epoch, state.workers().epoch),
        );
        if known.0 < epochs {
            *known = (epochs, Gathered::default());
        }
        (known.0 == epochs).then(|| work(&mut known.1))
    }

    async fn ask_all(&self, state: &State, clients: &mut Clients) {
        clients.retain(|address, _| state.other_workers().any(|w| w.address == *address));
        self.intercepted.lock().retain(|address, _| clients.contains_key(address));
        for worker in state.other_workers() {
            if !clients.contains_key(&worker.address)
                && let Ok(channel) = auth_channel(&worker.address, self.credentials.clone())
            {
                let client = ControlClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX);
                clients.insert(worker.address.clone(), client);
            }
        }
        let ask = |w| Some(self.ask(state, w, clients.get(&w.address)?.clone()));
        join_all(state.other_workers().filter_map(ask)).await;
    }

    async fn ask(&self, state: &State, worker: &v1::ControlWorker, mut client: ControlClient<AuthChannel>) {
        while let Some(since_number) = self.under(state, |all| all.number_of(&worker.owner)) {
            let request = v1::ListReportsRequest { since_number, partitions: worker.partitions };
            let answer = tokio::time::timeout(CALL_TIMEOUT, client.list_reports(request)).await;
            let answer = answer.ok().and_then(Result::ok).map(tonic::Response::into_inner);
            let Some(mut answer) = answer.filter(|answer| answer.error.is_none()) else {
                self.under(state, |all| all.forget(&worker.owner));
                return;
            };
            self.intercepted.lock().insert(worker.address.clone(), std::mem::take(&mut answer.intercepted));
            let has_more = answer.more;
            self.under(state, |all| all.take(&worker.owner, answer));
            if !has_more {
                return;
            }
        }
    }
}

impl Control {
    pub(super) async fn gather(&self) {
        let state = self.0.meta.state();
        if state.other_workers().next().is_none() || self.0.lease.held().is_none() {
            return;
        }
        let (control, (done, is_done)) = (self.clone(), tokio::sync::oneshot::channel());
        let asked = async move {
            let mut clients = control.0.gather.clients.clone().lock_owned().await;
            let tasks = control.0.tasks.clone();
            // It goes on when the caller has waited long enough: the first time there is much to fetch.
            tasks.spawn_until_end("control-gather", async move {
                control.0.gather.ask_all(&state, &mut clients).await;
                let _gone = done.send(());
            });
            is_done.await
        };
        let _late = tokio::time::timeout(WAIT_MAX, asked).await;
    }
}

/// A service each of whose calls begins so.
#[derive(Clone)]
pub(super) struct Gathering<S>(pub Control, pub S);

impl<S, Q> Service<Q> for Gathering<S>
where
    S: Service<Q, Future: Send> + Clone + Send + 'static,
    Q: Send + 'static,
{
    type Response = S::Response;
    type Error = S::Error;
    type Future = BoxFuture<'static, Result<S::Response, S::Error>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.1.poll_ready(context)
    }

    fn call(&mut self, request: Q) -> Self::Future {
        let Self(control, mut service) = std::mem::replace(self, self.clone());
        Box::pin(async move {
            control.gather().await;
            service.call(request).await
        })
    }
}

impl<S: NamedService> NamedService for Gathering<S> {
    const NAME: &'static str = S::NAME;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leaders_stay_known_for_a_while_when_partitions_change_hands() {
        let shard = v1::Shard { shard_id: 5, table_id: 4, ..Default::default() };
        let state = |epoch: u64| {
            let image = v1::MetaImage {
                format_version: 1,
                shards: vec![v1::ShardRecord { shard: Some(shard.clone()), ..Default::default() }],
                workers: Some(v1::ControlWorkers { epoch, ..Default::default() }),
                ..Default::default()
            };
            State::from_image(image).expect("a valid image")
        };
        let (nothing, mut led) = (Observations::new(0), Observations::new(0));
        let report = v1::ReplicaReport { shard: Some(shard.clone()), is_leader: true, ..Default::default() };
        led.note_report(1, 0, 20_000, vec![report]);
        let gather = Gather::new(Credentials::default());
        let shown = |epoch: u64, live: &Observations, now_ms: u64| {
            let (seen, _) = gather.settled(&state(epoch), live.clone(), now_ms);
            (seen.reports_of(5).count(), gather.problems(&state(epoch)).len())
        };
        assert_eq!(shown(1, &led, 0), (1, 0));
        assert_eq!(shown(2, &nothing, 1_000), (1, 1), "old reports are shown, but prove no health");
        assert_eq!(shown(2, &led, 2_000), (1, 0));
        assert_eq!(shown(2, &nothing, 3_000), (0, 0), "a leader that is lost without a handover");
        assert_eq!(shown(2, &led, 4_000), (1, 0));
        assert_eq!(shown(3, &nothing, 4_000 + HANDOVER_MS_MAX), (0, 0));
    }
}
