//! Keys on which several clients race with reads, writes, deletes and compare-and-set. Their histories must be linearizable.

use super::client::{CallError, Client, Reply};
use super::records::id_of;
use super::{Model, Period, State, Subject};
use crate::case::chaos::now_ms;
use crate::case::chaos::plan::Plan;
use crate::case::kill9::value::encode;
use crate::linear::{Action, Operation, Register, Verdict, check};
use futures::FutureExt;
use futures::future::LocalBoxFuture;
use rand::RngExt;
use rand::rngs::StdRng;
use std::cell::{Cell, RefCell};
use undb_sdk::Expect;

const STEPS_MAX: u64 = 20_000_000;

pub fn subjects(_: &Plan) -> Vec<Subject> {
    let subject = |key: &str| {
        let model = ContendedKey { key: key.into(), ..ContendedKey::default() };
        model.restart(State::new());
        Subject { clients: 3, ..Subject::new(key, 600, model) }
    };
    vec![subject("a-register"), subject("z-register")]
}

#[derive(Default)]
struct ContendedKey {
    key: String,
    /// One history for each restart. Each begins with a write of the state at that time.
    histories: RefCell<Vec<Vec<Operation<Action>>>>,
    last_id: Cell<u64>,
}

/// Returns the value that an operation leaves, if it may have written one.
fn written(operation: &Operation<Action>) -> Option<Option<u64>> {
    match operation.op {
        Action::Write(id) | Action::Swap { new: id, swapped: true, .. } => Some(Some(id)),
        Action::Delete => Some(None),
        _ => None,
    }
}

impl ContendedKey {
    fn record(&self, called: u64, returned: Option<u64>, op: Action) {
        if let Some(history) = self.histories.borrow_mut().last_mut() {
            history.push(Operation { called, returned, op });
        }
    }

    async fn call(&self, client: &Client, rng: &mut StdRng, log: &mut String) -> Reply<bool> {
        let (table, called) = (&client.primary, now_ms());
        let record = table.get(&self.key).await?;
        let expect = record.as_ref().map(id_of).transpose()?;
        self.record(called, Some(now_ms()), Action::Read(expect));
        self.last_id.update(|id| id + 1);
        let (new, called) = (self.last_id.get(), now_ms());
        let value = encode(new, rng.random_range(0..3000));
        let (action, reply) = match rng.random_range(0..8) {
            0 => (Action::Delete, table.delete(&self.key).await.map(|_| true)),
            1..3 => (Action::Write(new), table.put(&self.key, value).await.map(|_| true)),
            _ => {
                let condition = record.map_or(Expect::Absent, |record| Expect::Version(record.version));
                let reply = table
                    .compare_and_set(&self.key, condition, value)
                    .await
                    .map(|outcome| outcome.is_applied());
                (Action::Swap { expect, new, swapped: !matches!(reply, Ok(false)) }, reply)
            }
        };
        *log += &format!("read {expect:?}, then {action:?}");
        let reply = reply.map_err(CallError::from);
        if !matches!(reply, Err(CallError::Refused(_))) {
            self.record(called, reply.is_ok().then(now_ms), action);
        }
        reply
    }
}

impl Model for ContendedKey {
    fn step<'a>(
        &'a self,
        client: &'a Client,
        rng: &'a mut StdRng,
        log: &'a mut String,
    ) -> LocalBoxFuture<'a, Reply<bool>> {
        self.call(client, rng, log).boxed_local()
    }

    fn read<'a>(&'a self, client: &'a Client) -> LocalBoxFuture<'a, Reply<State>> {
        async { client.primary.get(&self.key).await?.iter().map(id_of).collect() }.boxed_local()
    }

    /// A value can last from the call of its write until a later write is acknowledged.
    fn periods(&self, state: &State) -> Vec<Period> {
        let (histories, mut periods) = (self.histories.borrow(), Vec::new());
        for (nth, history) in histories.iter().enumerate() {
            let end_ms = histories.get(nth + 1).map_or(u64::MAX, |next| next[0].called);
            for write in history.iter().filter(|it| written(it) == Some(state.first().copied())) {
                let later = history
                    .iter()
                    .filter(|it| written(it).is_some() && it.called > write.returned.unwrap_or(u64::MAX));
                periods.push(Period {
                    from_ms: write.called,
                    to_ms: later.filter_map(|it| it.returned).min().unwrap_or(end_ms),
                });
            }
        }
        periods
    }

    fn conclude(&self, last: Option<&State>) -> Result<(), String> {
        if let Some(state) = last {
            self.record(now_ms(), Some(now_ms()), Action::Read(state.first().copied()));
        }
        let history = self.histories.borrow().last().cloned().unwrap_or_default();
        match check(&Register, &history, STEPS_MAX) {
            Verdict::Linearizable => Ok(()),
            Verdict::Undecided => Err(format!("{} operations have too many orders to check", history.len())),
            Verdict::NotLinearizable { stuck, .. } => {
                Err(format!("the history is not linearizable at {:?}", history[stuck]))
            }
        }
    }

    fn restart(&self, state: State) {
        self.histories.borrow_mut().push(Vec::new());
        self.record(now_ms(), Some(now_ms()), state.first().map_or(Action::Delete, |id| Action::Write(*id)));
    }
}
