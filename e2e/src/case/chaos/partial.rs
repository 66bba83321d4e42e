//! Partial failures: a store or a link is damaged, but every shard keeps a working majority. Two rules must hold while one lasts.
//!
//! - Everything is served within [`SERVED_WITHIN`].
//! - Within [`NAMED_WITHIN`], the status is not healthy and names the cause.

use super::operation::{settled_shards, stores_of};
use super::plan::{Fault, FaultKind, name};
use super::site::Site;
use super::world::{DATA, World};
use super::{POLL, Result, ensure, eventually, now_ms};
use crate::case::ask_until;
use crate::case::kill9::value::encode;
use crate::harness::{FlippedBit, HarnessError, LinkFault, Syncs};
use futures::future::try_join_all;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, IteratorRandom};
use std::time::{Duration, Instant};
use undb_sdk::{ChangesFrom, PutOptions, Span};

const SERVED_WITHIN: Duration = Duration::from_secs(15);
const NAMED_WITHIN: Duration = Duration::from_secs(30);
const SLOW_SYNC: Duration = Duration::from_millis(900);
const SLOW_LINK: LinkFault = LinkFault::Slow { delay: Duration::from_millis(20), bytes_per_s: 3_000_000 };
/// It needs longer than two election timeouts on a slow link. It expires, so that it does not slow down later rounds.
const LARGE_VALUE_BYTES: usize = 12 << 20;
const LARGE_VALUE_TTL: Duration = Duration::from_secs(20);

struct Store {
    name: String,
    id: u64,
}

/// One fault in progress.
struct Trial<'a> {
    world: &'a World,
    fault: &'a Fault,
    site: &'a Site,
    /// The leader and a follower of one shard, so that the fault affects something.
    leader: Store,
    follower: Store,
}

/// Causes a fault at a healthy site, checks the rules, and ends the fault.
pub async fn inject(world: &World, fault: &Fault, rng: &mut StdRng) -> Result {
    let site = &world.sites[fault.site];
    site.await_health().await?;
    let [leader, follower] = eventually("a leader", async || choose_stores(site, rng).await).await?;
    world.journal.note(format_args!("  fault: {fault} at {}, beside {}", leader.name, follower.name));
    let trial = Trial { world, fault, site, leader, follower };
    match fault.kind {
        FaultKind::BrokenLink | FaultKind::OneWayLink => trial.break_link(rng).await,
        FaultKind::ClientLink => trial.break_client_link(rng).await,
        FaultKind::MetaLink => trial.break_meta_link(rng).await,
        FaultKind::SlowLink => trial.slow_down_links().await,
        FaultKind::HungSyncs => trial.delay_syncs(Syncs::Hung, "DiskStalled").await,
        FaultKind::SlowSyncs => trial.delay_syncs(Syncs::Slow(SLOW_SYNC), "DiskSlow").await,
        FaultKind::FailingSyncs => trial.fail_syncs().await,
        FaultKind::OneFullDisk => trial.fill_disk().await,
        _ => trial.flip_bit(rng).await,
    }
}

async fn choose_stores(site: &Site, rng: &mut StdRng) -> Result<[Store; 2], String> {
    let shards = settled_shards(site, DATA).await?;
    let shard = shards.choose(rng).ok_or("there is no shard")?;
    let leader = shard["status"]["leader"]["store"].as_u64();
    let follower = stores_of(shard).into_iter().filter(|id| Some(*id) != leader).choose(rng);
    let store = |id: Option<u64>| {
        let name = site.processes("store").into_iter().find(|name| site.store_id(name) == id);
        name.zip(id).map(|(name, id)| Store { name, id }).ok_or_else(|| shard.to_string())
    };
    Ok([store(leader)?, store(follower)?])
}

fn names_store(line: &str, id: u64) -> bool {
    let words: Vec<&str> = line.split(|c: char| !c.is_alphanumeric()).collect();
    words.windows(2).any(|pair| pair[0] == "store" && pair[1] == id.to_string())
}

impl Trial<'_> {
    async fn damage_link(&self, caller: &str, called: &str, fault: LinkFault) {
        self.world.journal.detail(format_args!("  the link from {caller} to {called} is {fault:?}"));
        let id = self.site.process(caller).await.id().unwrap_or_default();
        self.site.network.damage_link(id, called, fault).await;
    }

    async fn break_link(&self, rng: &mut StdRng) -> Result {
        let (one, other) = (&self.leader.name, &self.follower.name);
        if self.fault.kind == FaultKind::BrokenLink {
            self.damage_link(one, other, LinkFault::Broken).await;
            self.damage_link(other, one, LinkFault::Broken).await;
        } else {
            let fault = if rng.random() { LinkFault::Broken } else { LinkFault::LosesResponses };
            self.damage_link(one, other, fault).await;
        }
        self.check(Some("LinkBroken")).await?;
        self.site.network.heal();
        Ok(())
    }

    /// Breaks the link from a proxy to a store, or from a store to cluster control.
    async fn break_client_link(&self, rng: &mut StdRng) -> Result {
        let words = if rng.random_bool(0.7) {
            for proxy in [self.site.processes("proxy"), self.site.processes("graph")].concat() {
                self.damage_link(&proxy, &self.leader.name, LinkFault::Broken).await;
            }
            "forwarding requests"
        } else {
            self.damage_link(&self.leader.name, "control", LinkFault::Broken).await;
            ""
        };
        // The proxies of another site than the primary may have no calls to make.
        let is_used = words.is_empty() || self.fault.site == self.world.primary.get();
        self.check(is_used.then_some(words)).await?;
        self.site.network.heal();
        Ok(())
    }

    /// Breaks the link from one process to the leader of the metadata. The other members remain reachable.
    async fn break_meta_link(&self, rng: &mut StdRng) -> Result {
        let leader = eventually("the leader of the metadata", async || {
            let status = self.site.admin.status().await.map_err(|error| error.to_string())?;
            status
                .meta
                .map(|meta| meta.leader_member_id)
                .filter(|id| *id != 0)
                .ok_or("there is none".to_owned())
        });
        let leader = leader.await?;
        let (called, follower) = (format!("meta-{leader}"), format!("meta-{}", leader % 3 + 1));
        let caller = *["control", "router", "access", &follower].choose(rng).unwrap_or(&"control");
        self.world.journal.note(format_args!("  {caller} cannot reach {called}"));
        self.damage_link(caller, &called, LinkFault::Broken).await;
        if caller == follower {
            self.damage_link(&called, caller, LinkFault::Broken).await;
        }
        let names_member = |line: &str| line.contains("metadata member");
        self.check_naming(if caller == follower { Some(&names_member) } else { None }).await?;
        // This needs the access service, a router and cluster control, which running clients can do without.
        let connect = async || {
            let client = undb_sdk::Client::connect(self.site.options.clone()).await?;
            client.table(DATA).await?.at_this_site().get("absent").await?;
            self.site.admin.status().await.map(drop)
        };
        self.in_time("a new client", connect).await?;
        self.site.network.heal();
        Ok(())
    }

    /// Every replica still acknowledges writes, so the site may be healthy.
    async fn slow_down_links(&self) -> Result {
        let stores = self.site.processes("store");
        for (caller, called) in stores.iter().flat_map(|one| stores.iter().map(move |other| (one, other))) {
            self.damage_link(caller, called, SLOW_LINK).await;
        }
        let table = &self.world.client(self.world.primary.get(), DATA).primary;
        let options = PutOptions::new().ttl(LARGE_VALUE_TTL);
        // The write may outlast its deadline, but it must not block its shard.
        let written = table.put_with("filler-large", encode(0, LARGE_VALUE_BYTES), options).await;
        self.world.journal.detail(format_args!("  the large write has returned {written:?}"));
        self.check(None).await?;
        self.site.network.heal();
        Ok(())
    }

    fn set_syncs(&self, syncs: Syncs) -> Result {
        Ok(self.site.machines()?.set_syncs(&self.leader.name, syncs)?)
    }

    async fn delay_syncs(&self, syncs: Syncs, words: &str) -> Result {
        self.set_syncs(syncs)?;
        self.check(Some(words)).await?;
        self.set_syncs(Syncs::Sound)
    }

    /// The store must exit, because it cannot know what its disk holds.
    async fn fail_syncs(&self) -> Result {
        let victim = std::slice::from_ref(&self.leader.name);
        self.site.allow_exit(victim);
        self.set_syncs(Syncs::Failing)?;
        self.check(Some("")).await?;
        let status = self.site.process(&self.leader.name).await.exit_status();
        ensure(status.is_some_and(|status| status.code().is_some_and(|code| code != 0)), || {
            format!("after a failed sync, {} has the exit status {status:?}", self.leader.name)
        })?;
        self.set_syncs(Syncs::Sound)?;
        self.site.revive(victim).await
    }

    async fn fill_disk(&self) -> Result {
        let disk = &self.site.disks[&self.leader.name];
        disk.fill(0)?;
        self.check(Some("DiskFull")).await?;
        Ok(disk.free()?)
    }

    /// Damages the newest log segment or an index file of a killed store. The bit may be in data that nobody reads, so the
    /// site may be healthy. It must become so without an administrator.
    async fn flip_bit(&self, rng: &mut StdRng) -> Result {
        let victim = std::slice::from_ref(&self.leader.name);
        self.site.kill(victim).await;
        let list = |dir: &str, extension: &str| {
            let files = std::fs::read_dir(self.site.dir.join(&self.leader.name).join(dir)).ok()?;
            let paths = files.flatten().map(|file| file.path());
            Some(Vec::from_iter(paths.filter(|path| path.extension().is_some_and(|it| it == extension))))
        };
        let index = list("engine/index", "tbl").filter(|paths| !paths.is_empty() && rng.random());
        let mut paths = index.or_else(|| list("log", "seg")).unwrap_or_default();
        paths.sort();
        let mut flipped = None;
        // The newest segments can be empty, because they are preallocated.
        while let Some(path) = paths.pop().filter(|_| flipped.is_none()) {
            flipped = FlippedBit::flip(&path, |bytes| {
                let at = rng.random_range(0..=bytes.iter().rposition(|byte| *byte != 0)?);
                self.world.journal.note(format_args!("  a bit flips at {at} in {}", path.display()));
                Some(at)
            })?;
        }
        let flipped = flipped.ok_or_else(|| HarnessError::Other("the store has no file to damage".into()))?;
        self.site.revive(victim).await?;
        self.check(None).await?;
        self.site.await_health().await?;
        // A later forced recovery must not depend on damage that nothing has found yet.
        Ok(flipped.undo()?)
    }

    /// Checks both rules. `cause` is a part of the problem that must name the leader's store.
    async fn check(&self, cause: Option<&str>) -> Result {
        let is_named =
            |line: &str| line.contains(cause.unwrap_or_default()) && names_store(line, self.leader.id);
        self.check_naming(if cause.is_some() { Some(&is_named) } else { None }).await
    }

    /// Checks both rules. `is_named` recognizes the problem that the status must have.
    async fn check_naming(&self, is_named: Option<&dyn Fn(&str) -> bool>) -> Result {
        let (began, kind) = (Instant::now(), name(&self.fault.kind));
        let timed = async |what: &str, result: Result| {
            result.map(|()| self.world.journal.note(format_args!("  {what} after {:.1?}", began.elapsed())))
        };
        let rules = async {
            let served = async { timed("served", self.await_service().await).await };
            let named = async {
                let Some(is_named) = is_named else { return Ok(()) };
                timed("named", self.await_problem(is_named).await).await
            };
            tokio::try_join!(served, named)?;
            // The first calls may have succeeded before the fault had any effect.
            timed("served again", self.await_service().await).await
        };
        self.world.journal.fault(&kind, rules).await
    }

    async fn await_problem(&self, is_named: &dyn Fn(&str) -> bool) -> Result {
        let what = format!("the status to name the cause during {}", self.fault);
        ask_until(&what, NAMED_WITHIN, POLL, async || {
            let status = self.site.admin.status().await.map_err(|error| error.to_string())?;
            let is_true = !status.healthy && status.problems.iter().any(|line| is_named(line));
            if is_true { Ok(()) } else { Err(format!("the problems are {:?}", status.problems)) }
        })
        .await
    }

    /// The workloads include transactions and graph statements.
    async fn await_service(&self) -> Result {
        let (world, number, began_ms) = (self.world, self.fault.site, now_ms());
        let tables = || world.tables.iter().map(|name| world.client(number, name));
        let reads = tables().map(async |client| {
            let scan = async || client.table.at_this_site().count(Span::All).await.map(drop);
            self.in_time(&format!("a scan of {}", client.table.name()), scan).await
        });
        let pins = world.plan.sites[number].engine != "sled" && number == world.primary.get();
        let snapshots = tables().filter(|_| pins).map(async |client| {
            let read = async || {
                let snapshot = client.sdk.snapshot(&[&client.table]).await?;
                snapshot.table(&client.table)?.count(Span::All).await?;
                snapshot.close().await
            };
            self.in_time(&format!("a snapshot of {}", client.table.name()), read).await
        });
        let follow = async || {
            let table = world.client(number, DATA).table.at_this_site();
            let mut stream = table.changes(Span::All, ChangesFrom::Now).await?;
            while stream.watermark_ms().is_none_or(|at_ms| at_ms <= began_ms) {
                stream.next().await?;
            }
            Ok(())
        };
        let during = format!("during {}", self.fault);
        tokio::try_join!(
            world.load.burst_within(&during, SERVED_WITHIN),
            try_join_all(reads),
            try_join_all(snapshots),
            self.in_time("the watermark of a change stream", follow),
        )
        .map(drop)
    }

    async fn in_time(&self, what: &str, call: impl AsyncFn() -> undb_sdk::Result<()>) -> Result {
        let deadline = tokio::time::Instant::now() + SERVED_WITHIN;
        ask_until(&format!("{what} during {}", self.fault), SERVED_WITHIN, POLL, async || {
            let result =
                tokio::time::timeout_at(deadline, call()).await.map_err(|_| "it has not returned")?;
            result.map_err(|error| error.to_string())
        })
        .await
    }
}
