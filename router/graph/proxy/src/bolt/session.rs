//! What a connection is between its messages.
//!
//! ```text
//! New ─HELLO─> Greeted ─LOGON─> Ready ─RUN─> results ─PULL, DISCARD─> Ready       a failure ─> all is dropped, and all
//!                 ^──LOGOFF──────┴─BEGIN─> work, results ─COMMIT, ROLLBACK─> Ready            is IGNORED until RESET
//! ```
//! A statement runs to its end at RUN, and outside a transaction is committed there too; PULL only hands out its records.

use super::inbox::{Inbox, Message, STRANGER_VALUES_MAX, VALUES_MAX};
use super::terms::{self, text};
use super::{Place, dict, values};
use crate::error::{Code, Failure, Result};
use crate::retry::Retries;
use crate::room::{Held, Seat};
use crate::service::{Caller, Service, count, end_span};
use crate::work::{Summary, Terms, Work};
use boltr::BoltValue;
use boltr::message::ClientMessage;
use boltr::types::BoltDict;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep};
use undb_cypher::Parameters;
use undb_runtime::listen::{Peer, Standing};
use undb_runtime::trace::{Span, TraceContext};
use undb_sdk::groups::{Limit, Pass};

/// Drivers before version 6 refuse a server whose name begins otherwise.
const SERVER: &str = concat!("Neo4j/5.13.0 compatible UNDB/", env!("CARGO_PKG_VERSION"));
const LOGIN_WITHIN: Duration = Duration::from_secs(10);
/// So long a transaction or a result is kept for a client that says nothing.
const IDLE_MAX: Duration = Duration::from_secs(300);
/// So long a statement may go on when the proxy ends.
const DRAIN: Duration = Duration::from_secs(5);
const RESULTS_MAX: usize = 1000;
/// What a result takes beside its records and the names of its columns.
const SUMMARY_BYTES: usize = 4 << 10;
/// Whoever has the password, as clients say it that must name somebody.
const ANYBODY: [&str; 3] = ["", "neo4j", "default"];

pub enum Reply {
    Success(BoltDict),
    /// As `values::render` wrote them.
    Records(Bytes, BoltDict),
    Failure(Failure),
    Ignored,
    Nothing,
}

#[derive(Clone, Debug, PartialEq)]
enum State {
    New,
    Greeted,
    Ready,
    /// The client hears of it with its next message.
    Expired(Failure),
    Failed,
    Over,
}

/// Records that are not yet taken, and what follows them.
struct Unpulled {
    records: Bytes,
    summary: BoltDict,
    _held: Held,
}

pub struct Session {
    service: Arc<Service>,
    peer: Peer,
    places: Arc<Semaphore>,
    id: u64,
    state: State,
    /// Until the login: since when it is waited for. Then: the last message.
    since: Instant,
    caller: Option<Caller>,
    place: Option<Place>,
    work: Option<Work>,
    results: BTreeMap<i64, Unpulled>,
    last_qid: i64,
    /// The trace context that the client sent with the current transaction.
    trace_parent: Option<TraceContext>,
}

impl Session {
    pub fn new(service: Arc<Service>, peer: Peer, places: Arc<Semaphore>, id: u64) -> Self {
        Self {
            service,
            peer,
            places,
            id,
            state: State::New,
            since: Instant::now(),
            caller: None,
            place: None,
            work: None,
            results: BTreeMap::new(),
            last_qid: -1,
            trace_parent: None,
        }
    }

    pub fn is_over(&self) -> bool {
        self.state == State::Over
    }

    pub fn caller(&self) -> Option<Caller> {
        self.caller.clone()
    }

    fn is_logged_in(&self) -> bool {
        self.caller.is_some()
    }

    /// When to call `expire`.
    pub fn due(&self) -> Instant {
        let idle = self.since + if self.is_logged_in() { IDLE_MAX } else { LOGIN_WITHIN };
        self.work.as_ref().and_then(|work| work.terms.deadline).map_or(idle, |deadline| deadline.min(idle))
    }

    pub fn expire(&mut self) {
        if !self.is_logged_in() {
            self.state = State::Over;
        } else if self.work.is_some() {
            let message =
                "the transaction was rolled back: its timeout has passed, or it was not used for 5 minutes";
            self.clear(State::Expired(Code::TIMED_OUT.says(message)));
        } else if !self.results.is_empty() {
            let message = "the records were dropped because none was fetched for 5 minutes; the \
                           statement's writes are committed";
            self.clear(State::Expired(Code::TIMED_OUT.says(message)));
        }
        self.since = Instant::now();
    }

    fn clear(&mut self, state: State) {
        (self.state, self.work, self.last_qid) = (state, None, -1);
        self.results.clear();
    }

    pub async fn take(&mut self, message: Result<Message>, inbox: &mut Inbox) -> Reply {
        let is_last = message.is_err();
        let reply = match message {
            Ok(message) => self.decode_and_answer(message, inbox).await,
            Err(failure) => Err(failure),
        };
        if self.is_logged_in() {
            self.since = Instant::now();
        }
        reply.unwrap_or_else(|failure| {
            self.clear(if is_last || !self.is_logged_in() { State::Over } else { State::Failed });
            Reply::Failure(failure)
        })
    }

    async fn decode_and_answer(&mut self, message: Message, inbox: &mut Inbox) -> Result<Reply> {
        let Some(caller) = self.caller.clone() else {
            let message = message.decode(STRANGER_VALUES_MAX, &mut Held::new(&self.service.room, None))?;
            return self.answer_stranger(message).await;
        };
        if message.is_reset() {
            self.clear(State::Ready);
            return Ok(Reply::Success(BoltDict::new()));
        }
        if self.state == State::Failed || inbox.is_interrupted() {
            return Ok(Reply::Ignored);
        }
        if let State::Expired(failure) = &self.state {
            return Err(failure.clone());
        }
        let mut held = self.service.share(&caller);
        let message = message.decode(VALUES_MAX, &mut held)?;
        self.answer(message, &caller, inbox).await
    }

    async fn answer_stranger(&mut self, message: ClientMessage) -> Result<Reply> {
        match (message, &self.state) {
            (ClientMessage::Hello { .. }, State::New) => {
                self.state = State::Greeted;
                Ok(Reply::Success(dict([
                    ("server", SERVER.into()),
                    ("connection_id", format!("bolt-{}", self.id).into()),
                ])))
            }
            (ClientMessage::Logon { auth }, State::Greeted) => {
                self.caller = Some(self.log_in(&auth).await?);
                self.state = State::Ready;
                Ok(Reply::Success(BoltDict::new()))
            }
            (ClientMessage::Goodbye, _) => {
                self.state = State::Over;
                Ok(Reply::Nothing)
            }
            _ => Err(Code::REQUEST.says("a connection must begin with HELLO and LOGON")),
        }
    }

    async fn log_in(&mut self, auth: &BoltDict) -> Result<Caller> {
        let (secret, name) = (text(auth, "credentials"), text(auth, "principal"));
        if !["none", "basic", "bearer"].contains(&text(auth, "scheme"))
            || secret.is_empty() && self.service.token.is_on()
        {
            return Err(Code::UNAUTHENTICATED.says("give the token as the password, or as a bearer token"));
        }
        let name = Some(name).filter(|name| !ANYBODY.contains(name));
        let mut caller = self.service.identify(name, secret, Some(self.peer.address.ip()), "bolt").await?;
        if let Some(user) = &caller.user {
            let pass = self.service.door.take(&user.tenant, Limit::Connections)?;
            // A login may have made us ask access.
            sleep(pass.charge(Limit::Requests, 1)).await;
            caller.seat = Some(Seat::new(pass));
        }
        if self.place.is_none() {
            self.peer.let_in(Standing::Client).map_err(|full| Code::BUSY.says(full))?;
            self.place = Some(Place::take(&self.places)?);
        }
        Ok(caller)
    }

    async fn answer(&mut self, message: ClientMessage, caller: &Caller, inbox: &mut Inbox) -> Result<Reply> {
        let is_idle = self.work.is_none() && self.results.is_empty();
        let began = Instant::now();
        let fields = match message {
            ClientMessage::Run { query, parameters, extra } if is_idle || self.work.is_some() => {
                if is_idle {
                    self.trace_parent = trace_parent(&extra);
                }
                let span = Span::request("bolt", "run", self.trace_parent);
                let ran = span.scope(self.run(query, parameters, &extra, caller, inbox)).await;
                end_span(&span, &ran);
                count("bolt", began, &ran);
                return ran;
            }
            ClientMessage::Pull { extra } => {
                return self.pull(&extra).map(|(records, end)| Reply::Records(records, end));
            }
            ClientMessage::Discard { extra } => self.pull(&extra)?.1,
            ClientMessage::Begin { extra } if is_idle => {
                let _pass = self.enter(caller).await?;
                self.work = Some(self.begin(&extra, caller, false).await?);
                self.trace_parent = trace_parent(&extra);
                BoltDict::new()
            }
            ClientMessage::Commit => {
                let mut work = self
                    .work
                    .take()
                    .ok_or_else(|| Code::REQUEST.says("there is no transaction to commit"))?;
                self.clear(State::Ready);
                let span = Span::request("bolt", "commit", self.trace_parent);
                let committed = span.scope(work.commit(&self.service, None)).await;
                end_span(&span, &committed);
                count("bolt", began, &committed);
                committed.map(|()| BoltDict::new())?
            }
            ClientMessage::Rollback if self.work.is_some() => {
                self.clear(State::Ready);
                BoltDict::new()
            }
            ClientMessage::Route { routing, extra, .. } if is_idle => {
                let database = Some(text(&extra, "db")).filter(|name| !name.is_empty());
                terms::routing_table(&routing, database.unwrap_or(self.service.config.first_table()))?
            }
            ClientMessage::Logoff if is_idle => {
                (self.caller, self.state, self.since) = (None, State::Greeted, began);
                BoltDict::new()
            }
            ClientMessage::Telemetry { .. } => BoltDict::new(),
            ClientMessage::Goodbye => {
                self.clear(State::Over);
                return Ok(Reply::Nothing);
            }
            _ => {
                return Err(Code::REQUEST
                    .says("this message is not valid in the connection's current state; send RESET"));
            }
        };
        Ok(Reply::Success(fields))
    }

    /// Waits for the turn of the caller's tenant.
    async fn enter(&self, caller: &Caller) -> Result<Option<Pass>> {
        let Some(user) = &caller.user else { return Ok(None) };
        Ok(Some(self.service.door.enter(&user.tenant, None, Limit::Commands).await?))
    }

    async fn begin(&self, extra: &BoltDict, caller: &Caller, is_auto_commit: bool) -> Result<Work> {
        let terms = terms::of_transaction(extra, Terms::new(self.service.config.budget), Instant::now())?;
        let opened = self.service.open(caller, text(extra, "db")).await?;
        Ok(Work::new(&self.service, caller, opened, terms, is_auto_commit))
    }

    async fn run(
        &mut self,
        query: String,
        parameters: BoltDict,
        extra: &BoltDict,
        caller: &Caller,
        inbox: &mut Inbox,
    ) -> Result<Reply> {
        if self.results.len() >= RESULTS_MAX {
            return Err(Code::REQUEST.says(format!("{RESULTS_MAX} results are open; fetch or discard some")));
        }
        let (began, service, _pass) = (Instant::now(), self.service.clone(), self.enter(caller).await?);
        let mut work = match self.work.take() {
            Some(work) => work,
            None => self.begin(extra, caller, true).await?,
        };
        let (parameters, mut retries) =
            (Arc::new(values::parameters(parameters)?), Retries::new(&work.terms));
        let ran = loop {
            match attempt(&service, caller, &mut work, &query, &parameters, &mut retries, inbox).await {
                Err(failure) if work.is_auto_commit => {
                    retries.after(&service.conflict_queues, failure).await?
                }
                ran => break ran?,
            }
            work.restart(&service);
        };
        let Some((summary, unpulled)) = ran else { return Ok(Reply::Ignored) };
        if !work.is_auto_commit {
            self.work = Some(work);
        }
        self.last_qid += 1;
        self.results.insert(self.last_qid, unpulled);
        Ok(Reply::Success(self.head(&summary, began)))
    }

    fn head(&self, summary: &Summary, began: Instant) -> BoltDict {
        let columns: Vec<BoltValue> = summary.columns.iter().map(|name| BoltValue::from(&**name)).collect();
        let mut fields =
            dict([("fields", columns.into()), ("t_first", (began.elapsed().as_millis() as i64).into())]);
        fields.extend(self.work.as_ref().map(|_| ("qid".to_owned(), self.last_qid.into())));
        fields
    }

    fn pull(&mut self, extra: &BoltDict) -> Result<(Bytes, BoltDict)> {
        let (count, qid) = terms::of_pull(extra)?;
        let qid = qid.unwrap_or(self.last_qid);
        let mut result =
            self.results.remove(&qid).ok_or_else(|| Code::REQUEST.says("there is no such result"))?;
        let all = result.records.clone();
        (0..count).map_while(|_| values::next_record(&mut result.records)).for_each(drop);
        let taken = all.slice(..all.len() - result.records.len());
        if result.records.is_empty() {
            return Ok((taken, result.summary));
        }
        self.results.insert(qid, result);
        Ok((taken, dict([("has_more", true.into())])))
    }
}

/// Runs a statement once, and commits it if it is a transaction of its own. Returns `None` if a RESET interrupted it.
async fn attempt(
    service: &Service,
    caller: &Caller,
    work: &mut Work,
    query: &str,
    parameters: &Arc<Parameters>,
    retries: &mut Retries,
    inbox: &mut Inbox,
) -> Result<Option<(Summary, Unpulled)>> {
    let ending = async {
        service.tasks.shutdown().begun().await;
        sleep(DRAIN).await;
    };
    let (summary, out) = tokio::select! {
        ran = work.run(service, query.to_owned(), parameters.clone(), values::render) => ran?,
        // The RESET is next but for what is ignored, and so nothing can commit.
        () = inbox.interrupted() => return Ok(None),
        () = ending => return Err(Code::UNAVAILABLE.says("this proxy is shutting down; nothing was \
                                                          written, try again")),
    };
    // The names are there twice while the answer to RUN is sent.
    let names = summary.columns.iter().map(|name| 2 * name.len() + size_of::<BoltValue>());
    let mut _held = service.share(caller);
    _held.set(SUMMARY_BYTES + names.sum::<usize>())?;
    let end = terms::of_summary(&summary, &work.opened.name);
    let unpulled = Unpulled { records: out.finish(), summary: end, _held };
    if work.is_auto_commit {
        work.commit(service, Some(retries)).await?;
    }
    Ok(Some((summary, unpulled)))
}

/// Reads `traceparent` from the transaction metadata of BEGIN, or of a RUN outside a transaction.
fn trace_parent(extra: &BoltDict) -> Option<TraceContext> {
    let Some(BoltValue::Dict(metadata)) = extra.get("tx_metadata") else { return None };
    TraceContext::parse(text(metadata, "traceparent"))
}
