//! What a seed chooses. `--without` filters the choices after they are made, so that it changes no other choice.
//!
//! The *occasional* choices are too slow for every run. Each is made by one of every few consecutive seeds, and is added to the
//! seed's other choices.

use super::workload::ledger::snapshots;
use super::workload::{WORKLOADS, msets};
use super::{Options, fast_path, large_commands, pipelines};
use clap::ValueEnum;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use std::fmt;
use std::time::Duration;

pub const SITE_NAMES: [&str; 3] = ["east", "west", "south"];
pub const MIRROR: &str = "mirror";
pub const TRANSACTIONS: &str = "transactions";
pub const REPLAY: &str = "replay";
/// Link processes have so little memory that they apply a catch-up in parts.
pub const SMALL_CATCH_UP: &str = "small-catch-up";
/// Some rounds begin with a burst of writes.
pub const OVERLOAD: &str = "overload";
/// Stands for all occasional choices in `--without`.
pub const OCCASIONAL: &str = "occasional";
/// Before a failover, one store of the primary dies under heavy load, and the rest of its site a moment later.
pub const STAGGERED_CRASH: &str = "staggered-crash";
/// The sites use TLS and tokens, and their certificate is renewed in every round.
const TLS: &str = "tls";
const FAULTS_PER_ROUND: usize = 3;
/// One of this many seeds makes each occasional choice.
const SEEDS_PER_OCCASION: u64 = 4;
/// An occasional choice recurs after this many rounds. A run of two minutes has at least as many.
const ROUNDS_PER_OCCASION: usize = 4;

/// The occasional faults that are checked while they last. They occur at the site with three replicas.
const PARTIAL_FAULTS: [FaultKind; 10] = [
    FaultKind::BrokenLink,
    FaultKind::OneWayLink,
    FaultKind::ClientLink,
    FaultKind::MetaLink,
    FaultKind::SlowLink,
    FaultKind::HungSyncs,
    FaultKind::SlowSyncs,
    FaultKind::FailingSyncs,
    FaultKind::OneFullDisk,
    FaultKind::FlippedBit,
];
/// The other occasional faults.
const DISASTERS: [FaultKind; 7] = [
    FaultKind::PowerCut,
    FaultKind::OldDisk,
    FaultKind::OldMetaDisk,
    FaultKind::ClonedStore,
    FaultKind::ClockJump,
    FaultKind::SiteClockJump,
    FaultKind::FullDisks,
];
/// The occasional operations. Each has an extra round.
const EXTRA_OPERATIONS: [Operation; 3] = [Operation::TableMove, Operation::Recreate, Operation::TenantLimits];

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Operation {
    Split,
    Merge,
    Move,
    Switchover,
    Verify,
    Failover,
    ShardRecovery,
    MetadataRecovery,
    Backup,
    RestoreAt,
    Upgrade,
    TableMove,
    Recreate,
    TenantLimits,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum FaultKind {
    /// One process gets SIGKILL.
    Kill,
    /// One process gets SIGSTOP.
    Pause,
    /// One process is cut off from the stores, cluster control and metadata.
    Partition,
    /// All processes of a site get SIGKILL.
    SiteCrash,
    /// A store returns with an empty directory.
    LostDisk,
    /// A site is cut off from the other sites.
    WanCut,
    /// A site misses many writes, and then catches up over a slow network.
    Backlog,
    /// A store returns with an older copy of its disk.
    OldDisk,
    /// A metadata member returns with an older copy of its disk.
    OldMetaDisk,
    /// A copy of a store starts at another address.
    ClonedStore,
    /// The wall clock of one process jumps, and is corrected.
    ClockJump,
    /// The wall clocks of all processes of a site jump, and are corrected.
    SiteClockJump,
    /// All stores of a site crash and restart while their disks are full.
    FullDisks,
    /// All stores of a site die, and their disks lose what has not been synced.
    PowerCut,
    /// Two stores cannot reach each other.
    BrokenLink,
    /// The calls of one store to another, or their responses, are lost.
    OneWayLink,
    /// The proxies cannot reach one store, or one store cannot reach cluster control.
    ClientLink,
    /// Cluster control, a router, an access process or another member cannot reach one metadata member.
    MetaLink,
    /// The links between the stores have a delay and a low bandwidth, and carry one large value.
    SlowLink,
    /// The syncs of one store never return.
    HungSyncs,
    /// The syncs of one store take almost a second.
    SlowSyncs,
    /// The syncs of one store return an error.
    FailingSyncs,
    /// Another file fills the disk of one store.
    OneFullDisk,
    /// One bit flips in the log or the index of one store.
    FlippedBit,
}

impl FaultKind {
    pub fn is_partial(self) -> bool {
        PARTIAL_FAULTS.contains(&self)
    }
}

fn occasional_faults() -> impl Iterator<Item = FaultKind> {
    PARTIAL_FAULTS.into_iter().chain(DISASTERS)
}

/// The partitioning of the table with the key-value and Redis workloads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Layout {
    /// It is never split, so scripts can use keys without a hash tag.
    OneShard,
    Range,
    Hash,
}

#[derive(Clone, Debug)]
pub struct SitePlan {
    pub members: u64,
    pub stores: u64,
    pub factor: u64,
    pub shards: usize,
    pub engine: &'static str,
    pub reads: &'static str,
    pub is_encrypted: bool,
    /// Small segments and a short log make garbage collection and snapshots common.
    pub has_small_log: bool,
}

pub struct Plan {
    pub seed: u64,
    pub options: Options,
    pub sites: Vec<SitePlan>,
    pub is_active: bool,
    pub layout: Layout,
    pub workloads: Vec<&'static str>,
    pub fault_kinds: Vec<FaultKind>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fault {
    pub kind: FaultKind,
    pub site: usize,
    pub process: String,
    pub delay: Duration,
    pub duration: Duration,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Round {
    pub number: usize,
    /// `None` if `--without` names it.
    pub operation: Option<Operation>,
    pub site: usize,
    /// The operation begins this long after the first fault, or else before it.
    pub fault_lead: Option<Duration>,
    pub faults: Vec<Fault>,
    /// These faults occur first, and the sites are healthy again before the operation begins.
    pub prelude: Vec<Fault>,
    pub has_staggered_crash: bool,
    /// The seed of the operation's own choices.
    pub seed: u64,
}

pub fn name(choice: &impl ValueEnum) -> String {
    choice.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
}

/// Returns everything that `--without` accepts.
pub fn names() -> Vec<&'static str> {
    let operations = Operation::value_variants().iter().map(name);
    let choices = operations.chain(FaultKind::value_variants().iter().map(name)).map(|name| &*name.leak());
    WORKLOADS
        .iter()
        .map(|workload| workload.name)
        .chain([
            MIRROR,
            TRANSACTIONS,
            snapshots::NAME,
            REPLAY,
            SMALL_CATCH_UP,
            OVERLOAD,
            pipelines::NAME,
            large_commands::NAME,
        ])
        .chain([OCCASIONAL, STAGGERED_CRASH, TLS])
        .chain(choices)
        .collect()
}

/// Returns everything that `--with` accepts.
pub fn occasional_names() -> Vec<&'static str> {
    let choices = occasional_faults().map(|kind| name(&kind)).chain(EXTRA_OPERATIONS.iter().map(name));
    choices.map(|name| &*name.leak()).chain([STAGGERED_CRASH, TLS]).collect()
}

fn pick<T: Clone>(rng: &mut StdRng, choices: &[T]) -> T {
    choices[rng.random_range(0..choices.len())].clone()
}

/// Each topic has its own random numbers, so that a new workload changes nothing else in an old seed.
pub fn rng_for(seed: u64, topic: &str) -> StdRng {
    StdRng::seed_from_u64(topic.bytes().fold(seed, |sum, byte| sum.wrapping_mul(1_000_003) ^ u64::from(byte)))
}

impl SitePlan {
    fn new(rng: &mut StdRng, is_replicated: bool, is_alone: bool) -> Self {
        let factor = if is_replicated { 3 } else { 1 };
        let engine = pick(rng, &["separated", "separated", "separated", "lsm", "sled"]);
        Self {
            members: if is_alone { pick(rng, &[1, 3]) } else { 1 },
            stores: factor + rng.random_range(0..2),
            factor,
            shards: rng.random_range(1..=3),
            engine,
            reads: pick(rng, &["lease", "lease", "read_index"]),
            is_encrypted: rng.random_bool(0.3) && engine != "sled",
            has_small_log: rng.random(),
        }
    }
}

impl Plan {
    pub fn new(seed: u64, options: Options) -> Self {
        let rng = &mut rng_for(seed, "configuration");
        let count = pick(rng, &[1, 2, 2, 2, 2, 3]);
        // Only one site has three replicas, which keeps the number of processes low.
        let replicated = rng.random_range(0..count);
        let sites = (0..count).map(|site| SitePlan::new(rng, site == replicated, count == 1)).collect();
        let is_active = rng.random_bool(0.35) && count > 1;
        let layout = pick(rng, &[Layout::OneShard, Layout::Range, Layout::Hash, Layout::Hash]);
        let is_chosen = |name: &str, share| rng_for(seed, name).random_bool(share);
        let workloads = WORKLOADS.iter().map(|workload| (workload.name, workload.share)).chain([
            (MIRROR, 0.6),
            (TRANSACTIONS, 1.0),
            (snapshots::NAME, 1.0),
        ]);
        let workloads = workloads
            .filter(|(name, share)| is_chosen(name, *share) && !options.without.iter().any(|it| it == name))
            .map(|(name, _)| name)
            // These workloads use the table of the transactions.
            .filter(|name| {
                !["locks", msets::NAME, snapshots::NAME].contains(name)
                    || !options.without.iter().any(|it| it == TRANSACTIONS)
            })
            .collect();
        let kinds = FaultKind::value_variants()
            .iter()
            .copied()
            .filter(|kind| occasional_faults().all(|it| it != *kind));
        let fault_kinds =
            kinds.filter(|kind| *kind == FaultKind::Kill || is_chosen(&name(kind), 0.7)).collect();
        Self { seed, options, sites, is_active, layout, workloads, fault_kinds }
    }

    fn is_forced(&self, name: &str) -> bool {
        self.options.with.iter().any(|with| with == name)
    }

    fn allows_occasional(&self, name: &str) -> bool {
        self.allows(name) && self.allows(OCCASIONAL)
    }

    fn has_occasional(&self, name: &str) -> bool {
        let turn = rng_for(self.seed / SEEDS_PER_OCCASION, name).random_range(0..SEEDS_PER_OCCASION);
        self.is_forced(name) || (self.allows_occasional(name) && self.seed % SEEDS_PER_OCCASION == turn)
    }

    /// Returns whether an occasional choice occurs in a round. None occurs before all sites are upgraded.
    fn is_due(&self, name: &str, round: usize) -> bool {
        let drawn = rng_for(self.seed, &format!("round of {name}")).random_range(0..ROUNDS_PER_OCCASION);
        let first = if self.is_forced(name) { 0 } else { drawn };
        self.has_occasional(name)
            && round.checked_sub(self.upgrade_rounds()).is_some_and(|nth| nth % ROUNDS_PER_OCCASION == first)
    }

    pub fn has_tls(&self) -> bool {
        self.has_occasional(TLS)
    }

    /// Returns true if the tables begin with hash tags, and are converted during the run.
    pub fn converts_keys(&self) -> bool {
        self.options.upgrade_from.is_some()
    }

    fn occasional_site(&self, name: &str) -> Option<usize> {
        let site = rng_for(self.seed, &format!("site of {name}")).random_range(0..self.sites.len());
        self.has_occasional(name).then_some(site)
    }

    /// Returns the site of an occasional fault, if the seed has that fault.
    pub fn disaster_site(&self, kind: FaultKind) -> Option<usize> {
        let site = self.occasional_site(&name(&kind))?;
        // An old disk must not have the only replica.
        if kind == FaultKind::OldDisk || kind.is_partial() {
            self.sites.iter().position(|site| site.factor > 1)
        } else {
            Some(site)
        }
    }

    /// Returns true if the seed has one of these occasional faults at a site.
    pub fn has_any_at(&self, site: usize, kinds: &[FaultKind]) -> bool {
        kinds.iter().any(|kind| self.disaster_site(*kind) == Some(site))
    }

    pub fn table_move_site(&self) -> Option<usize> {
        self.occasional_site(&name(&Operation::TableMove))
    }

    /// Returns the number of a site's metadata members. A fault of one member must leave a majority.
    pub fn members(&self, site: usize) -> u64 {
        let needs_three = self.has_any_at(site, &[FaultKind::OldMetaDisk, FaultKind::MetaLink]);
        if needs_three { 3 } else { self.sites[site].members }
    }

    pub fn has_small_catch_up(&self) -> bool {
        self.allows(SMALL_CATCH_UP) && rng_for(self.seed, SMALL_CATCH_UP).random_bool(0.3)
    }

    pub fn has_overload(&self, round: usize) -> bool {
        self.allows(OVERLOAD) && rng_for(self.seed, &format!("{OVERLOAD} {round}")).random_bool(0.3)
    }

    /// Returns true if a run ends with a step. Older releases fail these steps, so every site must have been upgraded.
    pub fn has_step(&self, step: &str) -> bool {
        self.allows(step) && (self.options.upgrade_from.is_none() || self.allows(&name(&Operation::Upgrade)))
    }

    pub fn allows(&self, name: &str) -> bool {
        !self.options.without.iter().any(|without| without == name)
    }

    /// Returns the names of a site's stores, including the spare ones.
    pub fn store_names(&self, site: usize) -> Vec<String> {
        let own = &self.sites[site];
        let spares = if self.table_move_site() == Some(site) { own.factor } else { 0 };
        let stores = (1..=own.stores).map(|nth| format!("store-{nth}"));
        stores.chain((1..=spares).map(|nth| format!("spare-{nth}"))).collect()
    }

    /// Returns a store's `engine.space_amplification_max`. It is unset in an upgrade, because older releases refuse the setting.
    pub fn space_cap(&self, site: usize, store: &str) -> Option<f64> {
        let rng = &mut rng_for(self.seed, &format!("space cap of {} {store}", SITE_NAMES[site]));
        pick(rng, &[None, Some(1.3), Some(3.0)]).filter(|_| self.options.upgrade_from.is_none())
    }

    /// The first rounds upgrade the sites, with a switchover between sites of different versions after each but the last.
    pub fn upgrade_rounds(&self) -> usize {
        if self.options.upgrade_from.is_some() { 2 * self.sites.len() - 1 } else { 0 }
    }

    pub fn round(&self, number: usize) -> Round {
        let mut primary = 0;
        for earlier in 0..number {
            let round = self.draw_round(earlier, primary);
            if matches!(round.operation, Some(Operation::Switchover | Operation::Failover)) {
                primary = round.site;
            }
        }
        let mut round = self.draw_round(number, primary);
        round.operation = round.operation.filter(|operation| self.allows(&name(operation)));
        round.faults.retain(|fault| self.allows(&name(&fault.kind)));
        round.has_staggered_crash = round.operation == Some(Operation::Failover)
            && (self.is_forced(STAGGERED_CRASH)
                || (self.allows_occasional(STAGGERED_CRASH)
                    && rng_for(self.seed, &format!("{STAGGERED_CRASH} {number}")).random_bool(0.65)));
        let due = occasional_faults().filter(|kind| self.is_due(&name(kind), number));
        round.prelude = due.filter_map(|kind| self.draw_disaster(kind, number)).collect();
        if let Some(disaster) =
            round.prelude.pop_if(|last| may_overlap(last.kind, round.operation, &round.faults))
        {
            round.fault_lead = round.fault_lead.map(|lead| lead.min(disaster.duration / 2));
            round.faults.insert(0, disaster);
        }
        round
    }

    /// Returns the rounds with occasional operations that follow a round.
    pub fn extra_rounds(&self, number: usize) -> Vec<Round> {
        let draw = |operation: Operation| {
            let site = self.occasional_site(&name(&operation))?;
            let rng = &mut rng_for(self.seed, &format!("{} {number}", name(&operation)));
            // Only faults that can be repeated are drawn, so the primary makes no difference.
            let mut faults: Vec<Fault> =
                (0..FAULTS_PER_ROUND).map(|_| self.draw_fault(rng, operation, site, site, false)).collect();
            faults[0].delay /= 10;
            for fault in
                faults.iter_mut().filter(|fault| fault.site == site && fault.process.starts_with("store"))
            {
                if operation == Operation::TableMove && rng.random() {
                    fault.process = "spare-1".into();
                }
            }
            faults.retain(|fault| self.allows(&name(&fault.kind)));
            Some(Round {
                number,
                operation: Some(operation),
                site,
                faults,
                seed: rng.random(),
                ..Round::default()
            })
        };
        let due = EXTRA_OPERATIONS.into_iter().filter(|operation| self.is_due(&name(operation), number));
        due.filter_map(draw).collect()
    }

    fn draw_disaster(&self, kind: FaultKind, round: usize) -> Option<Fault> {
        let (site, rng) =
            (self.disaster_site(kind)?, &mut rng_for(self.seed, &format!("{} {round}", name(&kind))));
        let member = format!("meta-{}", rng.random_range(1..=self.members(site)));
        let process = match kind {
            FaultKind::SiteClockJump | FaultKind::FullDisks | FaultKind::PowerCut => String::new(),
            // Its store is chosen among the leaders of that moment.
            _ if kind.is_partial() => String::new(),
            FaultKind::OldMetaDisk => member,
            FaultKind::ClockJump if rng.random_bool(0.4) => {
                let link = if self.sites.len() > 1 { "link" } else { "control" };
                pick(rng, &[&member, "control", "router", "access", "proxy", link]).into()
            }
            _ => format!("store-{}", rng.random_range(1..=self.sites[site].stores)),
        };
        // This is longer than an election.
        let duration = Duration::from_millis(rng.random_range(5000..9000));
        Some(Fault { kind, site, process, delay: Duration::ZERO, duration })
    }

    fn draw_round(&self, number: usize, primary: usize) -> Round {
        let (rng, count) = (&mut rng_for(self.seed, &format!("round {number}")), self.sites.len());
        let (operation, site) = if number >= self.upgrade_rounds() {
            let operations = Operation::value_variants().iter();
            let choices: Vec<_> = operations.flat_map(|it| (0..count).map(move |site| (*it, site))).collect();
            let chosen =
                choices.choose_weighted(rng, |(operation, site)| self.weight(*operation, *site, primary));
            *chosen.expect("a backup is always possible")
        } else if number.is_multiple_of(2) {
            (Operation::Upgrade, (number / 2 + self.seed as usize % count) % count)
        } else {
            (Operation::Switchover, (primary + 1) % count)
        };
        let faults: Vec<Fault> = (0..FAULTS_PER_ROUND)
            .map(|nth| self.draw_fault(rng, operation, site, primary, nth == 0))
            .collect();
        // A backlog takes longer to build up than most operations last.
        let fault_leads = rng.random_bool(0.5) || faults[0].kind == FaultKind::Backlog;
        let fault_lead = fault_leads.then(|| faults[0].duration.mul_f64(rng.random_range(0.0..0.7)));
        Round {
            number,
            operation: Some(operation),
            site,
            fault_lead,
            faults,
            seed: rng.random(),
            ..Round::default()
        }
    }

    fn weight(&self, operation: Operation, site: usize, primary: usize) -> u32 {
        let SitePlan { stores, factor, .. } = self.sites[site];
        match operation {
            Operation::Split | Operation::Merge if self.layout != Layout::OneShard => 1,
            Operation::Move if stores > factor => 2,
            Operation::Switchover if site != primary => 3,
            Operation::Verify if site != primary => 2,
            Operation::Failover if site != primary => 7,
            Operation::ShardRecovery if factor > 1 => 3,
            Operation::MetadataRecovery | Operation::Backup | Operation::RestoreAt => 1,
            _ => 0,
        }
    }

    fn draw_fault(
        &self,
        rng: &mut StdRng,
        during: Operation,
        at: usize,
        primary: usize,
        is_first: bool,
    ) -> Fault {
        let site = if rng.random_bool(0.7) { at } else { rng.random_range(0..self.sites.len()) };
        let SitePlan { members, stores, factor, .. } = self.sites[site];
        // A second loss during a recovery could destroy the last copy.
        let is_recovery = matches!(during, Operation::ShardRecovery | Operation::MetadataRecovery);
        let weight = |kind: &FaultKind| match kind {
            FaultKind::Kill => 3,
            FaultKind::Pause | FaultKind::Partition => 2,
            FaultKind::SiteCrash => 1,
            FaultKind::LostDisk if factor > 1 && is_first && !is_recovery => 3,
            FaultKind::WanCut if self.sites.len() > 1 => 2,
            FaultKind::Backlog if site != primary && is_first => 6,
            _ => 0,
        };
        let kind = *self.fault_kinds.choose_weighted(rng, weight).expect("a kill is always possible");
        let store = format!("store-{}", rng.random_range(1..=stores));
        let member = format!("meta-{}", rng.random_range(1..=members));
        let mut others = vec![&member, "control", "router", "access", "proxy"];
        others
            .extend(rng_for(self.seed, "graph").random_bool(super::workload::GRAPH_SHARE).then_some("graph"));
        others.extend(if self.sites.len() > 1 { &["link"; 3][..] } else { &[] });
        let process = match kind {
            FaultKind::SiteCrash | FaultKind::WanCut | FaultKind::Backlog => String::new(),
            _ if kind == FaultKind::LostDisk || rng.random_bool(0.4) => store,
            _ => pick(rng, &others).into(),
        };
        let delay_ms = rng.random_range(if is_first { 0..200 } else { 1000..6000 });
        let duration_ms =
            rng.random_range(if kind == FaultKind::Backlog { 10_000..16_000 } else { 500..6000 });
        let [delay, duration] = [delay_ms, duration_ms].map(Duration::from_millis);
        Fault { kind, site, process, delay, duration }
    }
}

/// Returns whether an occasional fault can be the first of a round's faults. Otherwise it precedes the round.
fn may_overlap(kind: FaultKind, operation: Option<Operation>, faults: &[Fault]) -> bool {
    // The rules for a partial failure assume that nothing else is down.
    if kind.is_partial() {
        return false;
    }
    // These two are safe only as the first fault.
    if faults.iter().any(|fault| matches!(fault.kind, FaultKind::LostDisk | FaultKind::Backlog)) {
        return false;
    }
    match operation {
        None | Some(Operation::Split | Operation::Merge | Operation::Move | Operation::Verify) => true,
        // These commands rightly fail on full disks.
        Some(Operation::Switchover | Operation::Backup | Operation::RestoreAt) => {
            kind != FaultKind::FullDisks
        }
        // The other operations stop the processes that could expose an old disk or a wrong clock.
        Some(_) => false,
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let link = match (self.sites.len(), self.is_active) {
            (1, _) => "no link",
            (_, true) => "active link",
            (_, false) => "standby link",
        };
        write!(
            f,
            "seed {}: {link}, layout {:?}, workloads {}",
            self.seed,
            self.layout,
            self.workloads.join(" ")
        )?;
        let settings = [(SMALL_CATCH_UP, self.has_small_catch_up()), (TLS, self.has_tls())];
        settings.iter().filter(|(_, is_on)| *is_on).try_for_each(|(name, _)| write!(f, ", {name}"))?;
        self.sites.iter().zip(SITE_NAMES).enumerate().try_for_each(|(number, (site, name))| {
            write!(f, "\n  {name}: {site:?}\n    fast path: {}", fast_path::describe(self, number))?;
            let show = |store: String| match self.space_cap(number, &store) {
                Some(cap) => format!("{store} {cap}"),
                None => format!("{store} unset"),
            };
            let caps: Vec<String> = self.store_names(number).into_iter().map(show).collect();
            write!(f, "\n    space amplification cap: {}", caps.join(", "))
        })
    }
}

impl fmt::Display for Round {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let operation = self.operation.as_ref().map_or("no operation".into(), name);
        let faults: Vec<String> = self.faults.iter().map(Fault::to_string).collect();
        self.prelude.iter().try_for_each(|fault| write!(f, "{fault}, then "))?;
        if self.has_staggered_crash {
            write!(f, "{STAGGERED_CRASH}, then ")?;
        }
        write!(f, "{operation} at {}, with [{}]", SITE_NAMES[self.site], faults.join(", "))
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(format!("{} {} {}", name(&self.kind), SITE_NAMES[self.site], self.process).trim_end())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    /// Returns the choices that are certain to occur in a run of two minutes.
    fn choices(plan: &Plan) -> BTreeSet<String> {
        let mut seen: BTreeSet<String> = plan.workloads.iter().map(|name| name.to_string()).collect();
        seen.extend(plan.has_small_catch_up().then(|| SMALL_CATCH_UP.into()));
        seen.extend(plan.has_overload(0).then(|| OVERLOAD.into()));
        seen.extend(plan.has_tls().then(|| TLS.into()));
        for round in
            (0..4).flat_map(|number| plan.extra_rounds(number).into_iter().chain([plan.round(number)]))
        {
            let faults = round.prelude.iter().chain(&round.faults[..1]);
            seen.extend(round.operation.iter().map(name).chain(faults.map(|fault| name(&fault.kind))));
            seen.extend(round.has_staggered_crash.then(|| STAGGERED_CRASH.into()));
        }
        seen
    }

    #[test]
    fn thirty_seeds_make_every_choice() {
        let mut seen =
            BTreeSet::from([REPLAY, OCCASIONAL, pipelines::NAME, large_commands::NAME].map(String::from));
        for seed in 0..30 {
            let upgrade_from = (seed == 0).then(Default::default);
            seen.extend(choices(&Plan::new(seed, Options { upgrade_from, ..Options::default() })));
        }
        assert_eq!(seen, names().into_iter().map(String::from).collect());
    }

    #[test]
    fn each_occasional_choice_occurs_in_five_of_any_thirty_consecutive_seeds() {
        let seeds: Vec<_> = (0..1000).map(|seed| choices(&Plan::new(seed, Options::default()))).collect();
        for name in occasional_names() {
            for (first, window) in seeds.windows(30).enumerate() {
                let count = window.iter().filter(|choices| choices.contains(name)).count();
                assert!(count >= 5, "{name} occurs in {count} of the 30 seeds from {first}");
            }
        }
    }

    #[test]
    fn occasional_choices_can_be_left_out_and_forced() {
        let occasional = |seed, with: &[&str]| {
            let (without, with) =
                (vec![OCCASIONAL.into()], with.iter().map(|name| name.to_string()).collect());
            let choices = choices(&Plan::new(seed, Options { without, with, ..Options::default() }));
            occasional_names().into_iter().filter(|name| choices.contains(*name)).collect::<Vec<_>>()
        };
        for seed in 0..30 {
            assert_eq!(occasional(seed, &[]), [""; 0]);
            for name in occasional_names().into_iter().filter(|name| *name != STAGGERED_CRASH) {
                assert_eq!(occasional(seed, &[name]), [name]);
            }
        }
    }

    #[test]
    fn leaving_out_a_choice_changes_no_other() {
        let without = [OCCASIONAL, "failover", "kill", "graph"].map(String::from).to_vec();
        for seed in 0..30 {
            let full = Plan::new(seed, Options { without: without[..1].into(), ..Options::default() });
            let reduced = Plan::new(seed, Options { without: without.clone(), ..Options::default() });
            assert!(full.workloads.iter().filter(|name| **name != "graph").eq(&reduced.workloads));
            let mut expected = full.round(3);
            expected.operation.take_if(|operation| *operation == Operation::Failover);
            expected.faults.retain(|fault| fault.kind != FaultKind::Kill);
            assert_eq!(reduced.round(3), expected);
        }
    }

    #[test]
    fn stores_get_every_space_cap_except_in_an_upgrade() {
        let caps = |upgrade_from: Option<std::path::PathBuf>| {
            let options = Options { upgrade_from, ..Options::default() };
            Vec::from_iter((0..100).map(|seed| Plan::new(seed, options.clone()).space_cap(0, "store-1")))
        };
        let chosen = caps(None);
        assert!([None, Some(1.3), Some(3.0)].iter().all(|cap| chosen.contains(cap)));
        assert!(caps(Some("undb".into())).iter().all(Option::is_none));
    }
}
