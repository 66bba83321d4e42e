//! Reads the ledger from snapshots, through every interface (`view.rs`).
//!
//! Each read enters the ledger's history as a transaction that reads all keys, between the call that opens the snapshot and its first
//! result. Some snapshots are then kept across faults, and must return the same records or none.

mod view;

use super::history::Call;
use super::intent::{Effects, Values, check_invariants};
use crate::case::Failure;
use crate::case::chaos::plan::rng_for;
use crate::case::chaos::site::Site;
use crate::case::chaos::tls::Tls;
use crate::case::chaos::workload::Subject;
use crate::case::chaos::workload::client::CallError;
use crate::case::chaos::workload::load::BACKOFF_MAX;
use crate::case::chaos::world::{LEDGER, World};
use crate::case::chaos::{Result, ensure, eventually};
use crate::case::sdks::processes::{SdkProcess, SdkPrograms};
use crate::harness::roles::{self, Addresses};
use crate::harness::{Role, binary};
use futures::FutureExt;
use futures::future::try_join_all;
use rand::RngExt;
use rand::rngs::StdRng;
use serde_json::json;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use tokio::time::sleep;
use view::{Method, ReadError, Steps, View};

pub const NAME: &str = "snapshots";
/// The average time between the reads of one client.
const PACE: Duration = Duration::from_secs(2);
const KEPT_MAX: Duration = Duration::from_secs(60);
/// The chance that a kept snapshot is closed after it has been read following a fault.
const CLOSE_CHANCE: f64 = 0.2;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Interface {
    /// `Client::read`, which begins with marked reads. All other interfaces pin.
    RustRead,
    /// `Client::snapshot`.
    RustSnapshot,
    /// `Client::snapshot` through the gateway.
    Gateway,
    /// One proxy opens the snapshot, and another reads it.
    Http,
    Go,
    Python,
    /// `undb export --snapshot`.
    Export,
}

const INTERFACES: [Interface; 7] = [
    Interface::RustRead,
    Interface::RustSnapshot,
    Interface::Gateway,
    Interface::Http,
    Interface::Go,
    Interface::Python,
    Interface::Export,
];

/// What one interface has done.
#[derive(Default)]
struct Tally {
    /// The snapshots that have entered a history.
    snapshots: u64,
    /// The reads of kept snapshots that have returned the same records after a fault.
    equal_after_fault: u64,
    kept_until_expired: u64,
    unsupported: u64,
    last_error: String,
}

/// The processes through which one site is read, in addition to its own.
struct SiteClients {
    /// The HTTP address of a second proxy. It runs the new build, and suffers no fault.
    second_proxy: String,
    go: SdkProcess,
    python: SdkProcess,
}

/// The clients that read snapshots. The default has none.
#[derive(Default)]
pub struct SnapshotReaders {
    sites: Vec<SiteClients>,
    tallies: RefCell<BTreeMap<Interface, Tally>>,
    is_over: Cell<bool>,
}

/// One client. It reads at the primary site.
struct Reader<'a> {
    world: &'a World,
    interface: Interface,
    /// It reads each snapshot again and again, instead of closing it at once.
    keeps: bool,
}

impl SiteClients {
    async fn start(site: &Site, tls: Option<&Tls>, programs: &SdkPrograms) -> Result<Self> {
        let to = Addresses { access: site.endpoint().into(), ..Addresses::pick(0)? };
        let mut proxy = Role { name: "second-proxy".into(), program: Some(binary()?), ..roles::proxy(&to)? };
        proxy.config += &format!("tables = [{LEDGER:?}]\n");
        if let Some(tls) = tls {
            tls.add_to(&mut proxy);
        }
        site.cluster.lock().await.add(&proxy).await?;
        // A client that has not connected before the first fault might never connect.
        let go = eventually("the Go client to connect", async || {
            let go = programs.start_go(site.endpoint(), site.client_token(), tls.map(Tls::ca_file))?;
            let response = go.ask(LEDGER, json!({"op": "get", "key": "absent", "stale_ms": -1})).await;
            ensure(!matches!(response["error"].as_str(), Some("UNAVAILABLE" | "ADAPTER")), || {
                response.to_string()
            })?;
            Ok::<_, Failure>(go)
        })
        .await?;
        let python = programs.start_python(&site.gateway, site.client_token())?;
        Ok(Self { second_proxy: to.http, go, python })
    }
}

impl SnapshotReaders {
    /// Starts the processes that the clients need.
    pub async fn start(sites: &[Site], tls: Option<&Tls>, programs: &SdkPrograms) -> Result<Self> {
        let sites = try_join_all(sites.iter().map(|site| SiteClients::start(site, tls, programs))).await?;
        Ok(Self { sites, ..Self::default() })
    }

    /// Ends only with a finding.
    pub async fn run(&self, world: &World) -> Failure {
        let ledger = world.load.subjects.iter().find(|subject| subject.key == LEDGER);
        if let Some(ledger) = ledger.filter(|_| !self.sites.is_empty()) {
            let keepable =
                INTERFACES.into_iter().filter(|it| ![Interface::RustRead, Interface::Export].contains(it));
            let readers = INTERFACES.into_iter().map(|it| (it, false)).chain(keepable.map(|it| (it, true)));
            let run = |(interface, keeps)| Reader { world, interface, keeps }.run(ledger).boxed_local();
            if let Err(failure) = try_join_all(readers.map(run)).await {
                return failure;
            }
        }
        std::future::pending().await
    }

    /// Waits, without faults, until every interface has read a snapshot, and then stops the clients. A primary with the engine sled
    /// cannot pin, so its refusal suffices.
    pub async fn conclude(&self, world: &World) -> Result {
        if self.sites.is_empty() {
            return Ok(());
        }
        let is_sled = world.plan.sites[world.primary.get()].engine == "sled";
        for interface in INTERFACES {
            let may_refuse = is_sled && interface != Interface::RustRead;
            eventually(&format!("a snapshot through the interface {interface:?}"), async || {
                self.with_tally(interface, |tally| {
                    let is_done = tally.snapshots > 0 || (may_refuse && tally.unsupported > 0);
                    if is_done { Ok(()) } else { Err(tally.last_error.clone()) }
                })
            })
            .await?;
        }
        self.is_over.set(true);
        Ok(())
    }

    /// Returns the counts as a clause of the run's last line, or nothing if no snapshot was tried.
    pub fn report(&self) -> String {
        let tallies = self.tallies.borrow();
        if tallies.is_empty() {
            return String::new();
        }
        let each: Vec<String> =
            tallies.iter().map(|(it, tally)| format!("{it:?} {}", tally.snapshots)).collect();
        let sum = |field: fn(&Tally) -> u64| tallies.values().map(field).sum::<u64>();
        format!(
            "; snapshots: {}; {} equal reads after a fault, {} kept until they expired, {} refused by sled or an old build",
            each.join(", "),
            sum(|tally| tally.equal_after_fault),
            sum(|tally| tally.kept_until_expired),
            sum(|tally| tally.unsupported)
        )
    }

    fn with_tally<T>(&self, interface: Interface, work: impl FnOnce(&mut Tally) -> T) -> T {
        work(self.tallies.borrow_mut().entry(interface).or_default())
    }
}

impl<'a> Reader<'a> {
    /// Pauses with the clients of `ledger`, so that each read lies within one history.
    async fn run(self, ledger: &Subject) -> Result {
        let world = self.world;
        let rng = &mut rng_for(world.plan.seed, &format!("{NAME} {:?} {}", self.interface, self.keeps));
        let mut latency = Duration::ZERO;
        loop {
            // A slow machine gets less load.
            sleep((PACE + BACKOFF_MAX.min(4 * latency)).mul_f64(rng.random_range(0.0..2.0))).await;
            if world.snapshots.is_over.get() {
                return Ok(());
            }
            if ledger.pauses.get() > 0 || world.load.ledger.is_exempt.get() {
                continue;
            }
            let (began, may_be_unsupported, mut view) = (Instant::now(), self.may_be_unsupported(), None);
            ledger.in_flight.update(|count| count + 1);
            let read = self.read_new(Steps::choose(rng), &mut view).await;
            ledger.in_flight.update(|count| count - 1);
            latency = began.elapsed();
            match (read, &view) {
                (Ok(values), Some(view)) if self.keeps => self.keep(view, &values, rng).await?,
                (Ok(_), _) => {}
                (Err(error), _) => self.tolerate(error, may_be_unsupported)?,
            }
            if let Some(view) = view {
                view.close().await;
            }
        }
    }

    /// Returns true if a site has the engine sled. A call can be passed on to any site.
    fn may_be_unsupported(&self) -> bool {
        self.world.plan.sites.iter().any(|site| site.engine == "sled")
            && self.interface != Interface::RustRead
    }

    /// Reads a new snapshot, and adds it to the history. It leaves a snapshot that is still open in `opened`, also after an error.
    async fn read_new(&self, steps: Steps, opened: &mut Option<View<'a>>) -> Result<Values, ReadError> {
        let (world, site) = (self.world, self.world.primary.get());
        let label = format!("snapshot {:?} {:?}", self.interface, steps.method);
        let call = &Call::begin(label.clone());
        let (client, others) = (world.client(site, LEDGER), &world.snapshots.sites[site]);
        let name = if self.keeps { "kept" } else { "short" };
        let values = match self.interface {
            Interface::RustRead => view::read_repeatedly(client, steps, call).await?,
            Interface::Export => view::export(&world.sites[site], call).await?,
            Interface::RustSnapshot => {
                let view = View::open_sdk(&client.sdk, &client.primary).await?;
                opened.insert(view).read_in_steps(steps, call).await?
            }
            Interface::Gateway => {
                let (sdk, table) = client.gateway().await?;
                opened.insert(View::open_sdk(sdk, table).await?).read_in_steps(steps, call).await?
            }
            Interface::Http => {
                // A kept snapshot outlives the proxy that has opened it.
                let (faulty, second) = (world.sites[site].http.as_str(), others.second_proxy.as_str());
                let (opens_at, reads_at) = if self.keeps { (faulty, second) } else { (second, faulty) };
                opened
                    .insert(View::open_http(client, opens_at, reads_at).await?)
                    .read_in_steps(steps, call)
                    .await?
            }
            Interface::Go | Interface::Python => {
                let process = if self.interface == Interface::Go { &others.go } else { &others.python };
                opened.insert(View::open_in(process, name).await?).read_in_steps(steps, call).await?
            }
        };
        world.journal.call(format_args!("{label} at site {}: {values:?}", world.sites[site].name));
        call.propose(Effects::reading(values.clone()));
        let checked = world.load.ledger.with_current(|history| {
            history.calls.push(call.clone());
            check_invariants(&values, &history.initial)
        });
        checked.map_err(CallError::Wrong)?;
        world.snapshots.with_tally(self.interface, |tally| tally.snapshots += 1);
        Ok(values)
    }

    /// Reads a snapshot again and again, also while the other clients are paused.
    async fn keep(&self, view: &View<'_>, values: &Values, rng: &mut StdRng) -> Result {
        let (readers, journal, interface) = (&self.world.snapshots, &self.world.journal, self.interface);
        let (since, faults) = (Instant::now(), journal.ended_faults());
        while since.elapsed() < KEPT_MAX && !readers.is_over.get() {
            sleep(PACE).await;
            let (method, follows_fault) = (Method::choose(rng), journal.ended_faults() > faults);
            let may_be_unsupported = self.may_be_unsupported();
            match view.read(method).await {
                Ok(again) => {
                    ensure(again == *values, || {
                        let age = since.elapsed();
                        format!(
                            "a snapshot of {interface:?} had {values:?}, but {method:?} returns {again:?} {age:.1?} later"
                        )
                    })?;
                    readers
                        .with_tally(interface, |tally| tally.equal_after_fault += u64::from(follows_fault));
                    if follows_fault && rng.random_bool(CLOSE_CHANCE) {
                        break;
                    }
                }
                Err(error @ ReadError::Expired(_)) => {
                    readers.with_tally(interface, |tally| tally.kept_until_expired += 1);
                    return self.tolerate(error, false);
                }
                Err(error) => self.tolerate(error, may_be_unsupported)?,
            }
        }
        Ok(())
    }

    /// Records an error, and fails unless a fault, the engine or an old build explains it.
    fn tolerate(&self, error: ReadError, may_be_unsupported: bool) -> Result {
        let line = format!("snapshot {:?}: {error}", self.interface);
        self.world.journal.call(&line);
        let is_unsupported = matches!(error, ReadError::Unsupported(_));
        if matches!(error, ReadError::Call(CallError::Wrong(_))) || (is_unsupported && !may_be_unsupported) {
            return Err(Failure::Found(line));
        }
        self.world.snapshots.with_tally(self.interface, |tally| {
            tally.unsupported += u64::from(is_unsupported);
            tally.last_error = line;
        });
        Ok(())
    }
}
