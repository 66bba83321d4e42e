//! The power fails at every operation of the device, from its format on, and again while it is opened.

use rand::RngExt;

use super::*;

/// Names and files, each in every state since its last sync; the last is the present one.
struct Model {
    names: Vec<BTreeMap<PathBuf, usize>>,
    files: Vec<Vec<Vec<u8>>>,
    /// Of files that were synced with their names: so many of their states end with the next sync of the directory.
    outdated: BTreeMap<usize, usize>,
}

fn next<T: Clone>(states: &mut Vec<T>) -> &mut T {
    states.extend(states.last().cloned());
    states.last_mut().expect("never empty")
}

fn synced<T>(states: &mut Vec<T>) {
    states.drain(..states.len() - 1);
}

impl Model {
    /// The model changes first: what a crash interrupts may have happened.
    fn step(&mut self, fs: &DeviceFs, rng: &mut impl RngExt) -> io::Result<()> {
        // Long, so that batches of the journal take several blocks.
        let [name, other] = [(); 2].map(|()| rng.random_range(0..4).to_string().repeat(1500));
        let Some(&id) = self.names.last().and_then(|names| names.get(Path::new(&name))) else {
            next(&mut self.names).insert((&name).into(), self.files.len());
            self.files.push(vec![Vec::new()]);
            return fs.open(&at(&name), OpenHow::CreateNew).map(drop);
        };
        let (file, states) = (fs.open(&at(&name), OpenHow::Write)?, &mut self.files[id]);
        let [offset, len] = [(); 2].map(|()| rng.random_range(1..8000));
        match rng.random_range(0..18) {
            0..5 => {
                let (bytes, now) = (noise(rng.random(), len), next(states));
                now.resize(now.len().max(offset + len), 0);
                now[offset..][..len].copy_from_slice(&bytes);
                file.write_all_at(&bytes, offset as u64)
            }
            5 => {
                next(states).resize(len, 0);
                file.set_len(len as u64)
            }
            6 => {
                let now = next(states);
                now.resize(now.len().max(2 * len), 0);
                file.allocate(2 * len as u64)
            }
            7 => {
                next(&mut self.names).remove(Path::new(&name));
                fs.remove_file(&at(&name))
            }
            8 => {
                let now = next(&mut self.names);
                now.remove(Path::new(&name));
                now.insert((&other).into(), id);
                fs.rename(&at(&name), &at(&other))
            }
            9..11 => fs.sync_dir(&at("")).map(|()| {
                synced(&mut self.names);
                for (id, count) in std::mem::take(&mut self.outdated) {
                    self.files[id].drain(..count);
                }
            }),
            11..14 => {
                self.outdated.insert(id, states.len() - 1);
                file.sync_with_name()
            }
            _ => {
                self.outdated.remove(&id);
                file.sync_data().map(|()| synced(states))
            }
        }
    }

    /// Every byte must have stood at its place in its file: so none is of another file.
    fn allows(&self, found: &Contents) -> bool {
        let fits = |(id, bytes): (&usize, &Vec<u8>)| {
            let states = &self.files[*id];
            let stood = |(i, byte)| states.iter().any(|state| state.get::<usize>(i).unwrap_or(&0) == byte);
            states.contains(bytes)
                || (states.iter().any(|state| state.len() == bytes.len())
                    && bytes.iter().enumerate().all(stood))
        };
        let mut same_names = self.names.iter().filter(|names| names.keys().eq(found.keys()));
        same_names.any(|names| names.values().zip(found.values().flatten()).all(fits))
    }
}

/// False: the script was over before operation `op`.
fn crash_at(seed: u64, op: u64) -> bool {
    let (mut rig, mut rng) = (Rig::new(16), rand::rngs::StdRng::seed_from_u64(seed));
    let mut model = Model { names: vec![BTreeMap::new()], files: Vec::new(), outdated: BTreeMap::new() };
    rig.sim.crash_at(op);
    let fs = rig.try_open(DeviceAccess::FormatIfBlank);
    let outcome = fs.and_then(|fs| (0..120).try_for_each(|_| model.step(&fs, &mut rng)));
    assert_eq!(outcome.is_err(), rig.sim.crashed(), "{outcome:?}");
    // Or only the process dies, and the next one finds what was never flushed.
    if rng.random_bool(0.3) {
        rig.sim = rig.sim.kill()
    } else {
        rig.lose_power(seed << 32 | op)
    }
    rig.sim.crash_at(rng.random_range(0..6));
    let seen = rig.try_open(DeviceAccess::FormatIfBlank).map(|fs| contents(&fs, &at("")));
    rig.lose_power(rng.random());
    let fs = rig.open();
    let found = contents(&fs, &at(""));
    assert!(model.allows(&found), "seed {seed}, operation {op}");
    assert!(
        seen.ok().is_none_or(|seen| seen == found),
        "seed {seed}, operation {op}: what an open has shown is gone"
    );
    fs.remove_dir_all(&at("")).expect("removed");
    assert_eq!(free(&fs), 16 * BLOCK, "seed {seed}, operation {op}: extents are lost");
    outcome.is_err()
}

#[test]
fn what_was_synced_survives_and_no_byte_of_another_file_shows() {
    let seeds = std::env::var("UNDB_CRASH_SEEDS").map_or(4, |seeds| seeds.parse().expect("a number"));
    let points: usize = (0..seeds).map(|seed| (0..).take_while(|op| crash_at(seed, *op)).count()).sum();
    assert!(points > 100);
    println!("device: {points} crash points");
}

/// The first leaves a generation that can be read and is not durable; the second overwrites the one before it.
#[test]
fn an_open_that_is_killed_and_one_that_loses_power_lose_nothing() {
    for seed in 0..100 {
        let (mut rig, name) = (Rig::new(16), "n".repeat(9000));
        put(&rig.open(), &name, b"kept");
        rig.sim.crash_at(rig.sim.ops() + seed % 4);
        drop(rig.try_open(DeviceAccess::Existing));
        rig.sim = rig.sim.kill();
        rig.sim.crash_at(seed % 3);
        drop(rig.try_open(DeviceAccess::Existing));
        rig.lose_power(seed);
        assert_eq!(read_file(&rig.open(), &at(&name)).expect("read"), b"kept", "seed {seed}");
    }
}

#[test]
fn threads_that_share_journal_and_extents_lose_nothing_that_they_have_synced() {
    for seed in 0..40 {
        let mut rig = Rig::new(32);
        let fs = rig.open();
        let bytes = |thread: u64, round: u64| noise(round * 4 + thread, 5000);
        let replace = |thread: u64, round: u64| {
            let new = at(&format!("{thread}.new"));
            let file = fs.open(&new, OpenHow::CreateNew)?;
            file.write_parts_at(&[&bytes(thread, round), &[0xEE; 9000]], 0)
                .and_then(|()| file.sync_data())?;
            file.set_len(5000).and_then(|()| file.sync_data())?;
            fs.rename(&new, &at(&thread.to_string())).and_then(|()| fs.sync_dir(&at("")))
        };
        (0..4).for_each(|thread| replace(thread, 0).expect("the first"));
        rig.sim.crash_at(rig.sim.ops() + 100 + 13 * seed);
        let run = |thread| (1..).take_while(|round| replace(thread, *round).is_ok()).count() as u64;
        let done = std::thread::scope(|scope| {
            [0, 1, 2, 3].map(|thread| scope.spawn(move || run(thread))).map(|one| one.join().expect("ends"))
        });
        assert!(done.iter().sum::<u64>() > 0);
        rig.lose_power(seed);
        let fs = rig.open();
        for (thread, round) in (0..).zip(done) {
            let found = read_file(&fs, &at(&thread.to_string())).expect("there");
            assert!(found == bytes(thread, round) || found == bytes(thread, round + 1), "seed {seed}");
        }
    }
}
