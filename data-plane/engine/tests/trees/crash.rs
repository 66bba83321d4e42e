//! The power fails at every operation of a scripted run. After each: reopen, apply what the log holds behind P,
//! compare with a model, and let the engine check itself.
//!
//! The long form (`../README.md`) has other scripts and other losses of what was not synced.

use crate::trees::world::*;
use rand::{RngExt, SeedableRng};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use undb_engine::tree::{Applied, EngineKind, Item, Tree};
use undb_vfs::{DeviceFs, DeviceOptions, Fs, Loss, OpenHow, SimFs};

/// What a run promised.
#[derive(Default)]
pub struct Run {
    /// Chooses the changes of the script.
    pub seed: u64,
    /// The content of each shard after each index that was ever given to the log.
    pub models: BTreeMap<u64, BTreeMap<u64, Model>>,
    /// The last index acknowledged.
    pub acked: BTreeMap<u64, u64>,
    /// Shards whose creation was acknowledged, and whose removal was not begun.
    pub kept: Vec<u64>,
}

impl Run {
    pub fn model(&self, shard: u64) -> Model {
        self.models.get(&shard).and_then(|m| m.last_key_value()).map(|(_, m)| m.clone()).unwrap_or_default()
    }

    pub fn open(&mut self, world: &World, shard: u64, kind: EngineKind) -> Result<Arc<dyn Tree>, Failed> {
        self.models.entry(shard).or_default().insert(0, Model::new());
        let tree = world.engine.open_tree(group(shard), kind, THRESHOLD)?;
        self.kept.push(shard);
        Ok(tree)
    }

    pub fn commit(
        &mut self,
        world: &World,
        shard: u64,
        tree: &dyn Tree,
        changes: &[Change],
    ) -> Result<(), Failed> {
        let index = world.log.state(group(shard)).last.map_or(1, |id| id.index + 1);
        // Not the newest one: that may be of a write that failed.
        let mut model = self.models[&shard][&(index - 1)].clone();
        step_model(&mut model, index, changes);
        self.models.entry(shard).or_default().insert(index, model);
        assert_eq!(world.commit(shard, tree, changes)?, index);
        self.acked.insert(shard, index);
        Ok(())
    }

    /// A follower that was left behind: takes the content of `from` at an index far ahead.
    pub fn install(
        &mut self,
        world: &World,
        from: &dyn Tree,
        shard: u64,
        tree: &dyn Tree,
    ) -> Result<(), Failed> {
        let snapshot = from.flushed_snapshot()?;
        let index = world.log.state(group(shard)).last.map_or(0, |id| id.index) + 10;
        let model = self.model(1);
        self.models.entry(shard).or_default().insert(index, model);
        let applied = Applied { log_id: Some(log_id(index)), ..snapshot.applied() };
        let rows = snapshot.rows(None)?.map(|row| row.map(Item::Row));
        let system = snapshot.system(None, usize::MAX)?;
        tree.install(applied, &mut rows.chain(system.into_iter().map(|(k, v)| Ok(Item::System(k, v)))))?;
        self.acked.insert(shard, index);
        world.purge(shard, index)
    }

    fn drop_tree(&mut self, world: &World, shard: u64) -> Result<(), Failed> {
        self.kept.retain(|s| *s != shard);
        Ok(world.engine.drop_tree(group(shard))?)
    }
}

fn random_changes(rng: &mut impl RngExt) -> Vec<Change> {
    (0..rng.random_range(1..4))
        .map(|_| {
            let key = format!("k{:02}", rng.random_range(0..40));
            match rng.random_bool(0.2) {
                true => delete(&key),
                false => change(&key, noise(rng.random(), rng.random_range(0..2400))),
            }
        })
        .collect()
}

pub fn script(world: &World, run: &mut Run, kind: EngineKind) -> Result<(), Failed> {
    let mut rng = rand::rngs::StdRng::seed_from_u64(11 + run.seed);
    let first = run.open(world, 1, kind)?;
    let second = run.open(world, 2, kind)?;
    for step in 0..48u64 {
        run.commit(world, 1, &*first, &random_changes(&mut rng))?;
        if step % 3 == 0 && step < 40 {
            run.commit(world, 2, &*second, &random_changes(&mut rng))?;
        }
        if step % 8 == 5 {
            first.flush()?;
            world.purge_to_durable(1, &*first)?;
        }
        if step % 16 == 9 {
            if step < 40 {
                second.flush()?;
                world.purge_to_durable(2, &*second)?;
            }
            // Data files age and the log does not, so a job has several outputs.
            world.engine.gc_step(step * 1000)?;
        }
        match step {
            14 | 34 => drop(world.engine.maintain()?),
            20 => run.install(world, &*first, 2, &*second)?,
            40 => run.drop_tree(world, 2)?,
            44 => drop(run.open(world, 3, kind)?),
            _ => {}
        }
    }
    world.engine.gc_step(100_000)?;
    Ok(())
}

pub fn open_small(fs: &(impl Fs + Clone), root: &Path) -> Result<World, Failed> {
    let mut options = options();
    options.memtable_bytes = 12 << 10;
    options.space_amplification_max = 1.2;
    World::open_with(
        Arc::new(fs.clone()),
        root,
        options,
        undb_log::LogOptions { segment_bytes: 20 << 10, cold_bytes_min: 0, ..log_options() },
    )
}

/// Runs the script until the power fails at operation `n`; no loss: it was over before.
fn crash_at(root: &Path, kind: EngineKind, seed: u64, n: u64) -> (Run, Option<Loss>, Vec<String>) {
    let fs = SimFs::new(root);
    fs.crash_at(n);
    let mut run = Run { seed, ..Run::default() };
    let failed = open_small(&fs, root).and_then(|world| script(&world, &mut run, kind)).is_err();
    // The log's own thread works on for a moment: the power may also fail under it, after the last step.
    let crashed = fs.crashed();
    assert!(crashed || !failed, "op {n}: the script fails without a crash: {:?}", fs.history().last());
    let loss = fs.crash(n * 31 + 7 + (seed << 32));
    let history = fs.history();
    (run, crashed.then_some(loss), history)
}

pub fn verify(root: &Path, run: &Run, kind: EngineKind, n: u64) -> Result<(), Failed> {
    // The power may fail again while the store recovers.
    let fs = SimFs::new(root);
    fs.crash_at((n + run.seed) % 31);
    drop(open_small(&fs, root));
    fs.crash(n + 1);
    let world = open_small(&SimFs::new(root), root)?;
    if kind != EngineKind::Sled {
        let files = files_below(&root.join("engine/index"));
        let tables = files.iter().filter(|file| file.extension().is_some_and(|end| end == "tbl"));
        let bytes: u64 = tables.map(|table| bytes_below(table)).sum();
        assert_eq!(bytes, world.engine.stats().index_bytes, "a table is left that no list names");
    }
    verify_world(&world, run, kind)
}

fn verify_world(world: &World, run: &Run, kind: EngineKind) -> Result<(), Failed> {
    let groups = world.engine.groups();
    for shard in &run.kept {
        assert!(groups.contains(&group(*shard)), "shard {shard} is lost");
    }
    for shard in [1, 2, 3].into_iter().filter(|shard| groups.contains(&group(*shard))) {
        let tree = world.engine.open_tree(group(shard), kind, THRESHOLD)?;
        let index = world.replay(shard, &*tree)?;
        assert!(
            index >= run.acked.get(&shard).copied().unwrap_or(0),
            "shard {shard} lost what was acknowledged"
        );
        assert_holds(&*tree, &run.models[&shard][&index]);
    }
    world.check();
    for shard in [1, 2, 3].into_iter().filter(|shard| groups.contains(&group(*shard))) {
        let tree = world.engine.open_tree(group(shard), kind, THRESHOLD)?;
        tree.flush()?;
        world.purge_to_durable(shard, &*tree)?;
    }
    world.collect();
    world.check();
    Ok(())
}

/// At every `stride`-th operation, on all processors.
fn crash_everywhere(kind: EngineKind, stride: usize) {
    let threads = std::thread::available_parallelism().map_or(1, usize::from).min(8);
    let share = |nth: usize| -> Vec<Loss> {
        let points = |seed| {
            ((nth * stride) as u64..)
                .step_by(threads * stride)
                .map_while(move |n| crash_and_verify(kind, seed, n))
        };
        (0..seeds()).flat_map(points).collect()
    };
    let losses: Vec<Loss> = std::thread::scope(|scope| {
        let shares: Vec<_> = (0..threads).map(|nth| scope.spawn(move || share(nth))).collect();
        shares.into_iter().flat_map(|share| share.join().expect("see above")).collect()
    });
    let [whole, part, torn] =
        [Loss::Whole, Loss::Part, Loss::Torn].map(|loss| losses.iter().filter(|one| **one == loss).count());
    let (name, points) = (kind.name(), losses.len());
    println!(
        "{name}: {points} crash points; unsynced bytes lost wholly at {whole}, in part at {part}, torn at {torn}"
    );
    assert!(stride > 1 || whole.min(part).min(torn) > 0, "a kind of loss was never tried");
    assert!(points > 20, "only {points} crash points");
}

/// How many different runs a test makes.
pub fn seeds() -> u64 {
    std::env::var("UNDB_CRASH_SEEDS").map_or(1, |seeds| seeds.parse().expect("a number"))
}

fn crash_and_verify(kind: EngineKind, seed: u64, n: u64) -> Option<Loss> {
    let dir = fast_dir();
    let (run, loss, history) = crash_at(dir.path(), kind, seed, n);
    let _case = Case(format!("seed {seed}, a crash at {:?}", history.last()));
    verify(dir.path(), &run, kind, n).expect("recovers");
    loss
}

#[test]
fn the_script_reaches_every_part_of_the_engine() {
    let dir = fast_dir();
    let fs = SimFs::new(dir.path());
    let world = open_small(&fs, dir.path()).expect("open");
    script(&world, &mut Run::default(), EngineKind::Separated).expect("script");
    let history = fs.history().join("\n");
    for part in [
        ".data",
        ".spare",
        "log/0000010",
        "MANIFEST",
        "engine.flush.end",
        "engine.compact.end",
        "index/INDEX",
    ] {
        assert!(history.contains(part), "{part} is not reached:\n{history}");
    }
    world.check();
}

#[test]
fn separated_survives_a_crash_at_every_operation() {
    crash_everywhere(EngineKind::Separated, 1);
}

#[test]
fn lsm_survives_a_crash_at_any_operation() {
    crash_everywhere(EngineKind::Lsm, 3);
}

#[test]
fn sled_survives_a_crash_at_any_operation() {
    crash_everywhere(EngineKind::Sled, 5);
}

pub fn make_device(root: &Path, n: u64) {
    // So small that extents are used again, or so large that the log keeps spare files.
    let bytes = if n.is_multiple_of(2) { 512 << 10 } else { 2 << 20 };
    std::fs::File::create(root.join("device")).and_then(|file| file.set_len(bytes)).expect("made");
}

pub fn verify_on_device(root: &Path, run: &Run, kind: EngineKind, n: u64) -> Result<(), Failed> {
    let again = SimFs::new(root);
    again.crash_at(n % 41);
    drop(open_on_device(&again, root));
    again.crash(n + 1);
    verify_world(&open_on_device(&SimFs::new(root), root)?, run, kind)
}

pub fn open_on_device(sim: &SimFs, root: &Path) -> Result<World, Failed> {
    let path = root.join("device");
    let options = DeviceOptions { extent_bytes: 4096, ..DeviceOptions::default() };
    // No such directory exists: a file that went past the device would fail.
    let root = root.join("device/root");
    open_small(&DeviceFs::over(sim.open(&path, OpenHow::Write)?, &root, options)?, &root)
}

#[test]
fn separated_survives_a_crash_at_any_operation_of_a_device() {
    let kind = EngineKind::Separated;
    // A step of the engine is up to five of the device. The long form takes them all.
    let stride = if std::env::var_os("UNDB_CRASH_SEEDS").is_some() { 1 } else { 7 };
    for n in (0..).step_by(stride) {
        let (dir, mut run) = (fast_dir(), Run::default());
        make_device(dir.path(), n);
        let sim = SimFs::new(dir.path());
        sim.crash_at(n);
        let outcome = open_on_device(&sim, dir.path()).and_then(|world| script(&world, &mut run, kind));
        let crashed = sim.crashed();
        sim.crash(n);
        verify_on_device(dir.path(), &run, kind, n)
            .unwrap_or_else(|error| panic!("crash at operation {n}: {error}"));
        if !crashed {
            outcome.expect("the script ends");
            println!("device: {} crash points", n / stride as u64);
            break;
        }
    }
}

/// The process is killed at an operation, and the power fails under the next one. What that has found was relied upon.
#[test]
fn what_is_found_after_a_kill_survives_the_power_failure_that_follows() {
    let kind = EngineKind::Separated;
    for n in (0..).step_by(7) {
        let dir = fast_dir();
        let fs = SimFs::new(dir.path());
        fs.crash_at(n);
        let mut run = Run::default();
        let _cut_short = open_small(&fs, dir.path()).and_then(|world| script(&world, &mut run, kind));
        let crashed = fs.crashed();
        let killed = fs.kill();
        let world = open_small(&killed, dir.path()).expect("opens after a kill");
        for group in world.engine.groups() {
            let shard = group.shard.0;
            let tree = world.tree(shard, kind);
            run.acked.insert(shard, world.replay(shard, &*tree).expect("replay"));
            world.purge_to_durable(shard, &*tree).expect("purge");
        }
        killed.crash(n);
        drop(world);
        if let Err(error) = verify(dir.path(), &run, kind, n) {
            panic!("killed at operation {n}: {error}");
        }
        if !crashed {
            break;
        }
    }
}

#[test]
fn the_twenty_scripts_of_the_long_form_have_ten_thousand_crash_points() {
    let points = |seed| crash_at(fast_dir().path(), EngineKind::Separated, seed, u32::MAX.into()).2.len();
    let points: usize = (0..20).map(points).sum();
    println!("{points} crash points");
    assert!(points >= 10_000, "make the script longer");
}
