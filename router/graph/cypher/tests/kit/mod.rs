//! Runs openCypher's Technology Compatibility Kit on any [`Backend`], and holds the outcome against `failures.txt`.
//!
//! The kit is a Maven package, which is fetched once into the user's cache. Without `mvn` a test says aloud that it is
//! skipped; where UNDB_REQUIRE_ALL is set (the gate) it fails instead. `UNDB_TCK='Match4 [2]'` runs only that.
//! The tests on real stores take this directory in by its path.

mod feature;
mod scenario;
mod shape;

use std::collections::BTreeMap;
use std::ops::Deref;
use std::panic::AssertUnwindSafe;
use std::path::{Path, PathBuf};
use std::process::Command;

use futures::FutureExt;
use undb_graph_model::{Changes, Graph};

pub use self::feature::Scenario;

const VERSION: &str = "1.0.0-M23";
const FAILURES: &str = include_str!("failures.txt");

pub trait Backend {
    /// For one statement.
    fn graph(&self) -> impl Deref<Target: Graph + Sized>;

    async fn commit(&mut self, changes: Changes) -> undb_graph_model::Result<()>;
}

/// A scenario, and why it failed.
pub type Outcome<'a> = (&'a Scenario, Result<(), String>);

/// With the examples of outlines filled in. `None`: skipped.
pub fn scenarios() -> Option<Vec<Scenario>> {
    let kit = fetched()?;
    let (mut all, mut open) = (Vec::new(), vec![kit.join("features")]);
    while let Some(path) = open.pop() {
        if path.is_dir() {
            let entries = path.read_dir().expect("the kit can be read");
            open.extend(entries.map(|entry| entry.expect("the kit can be read").path()));
            open.sort_by(|a, b| b.cmp(a));
        } else if path.extension().is_some_and(|extension| extension == "feature") {
            all.extend(feature::read(&kit, &path));
        }
    }
    let clauses = all.iter().filter(|scenario| scenario.is_of_clauses()).count();
    assert_eq!(clauses, 1251, "the kit in {} is not whole; delete it", kit.display());
    for (name, _) in excuses() {
        assert!(all.iter().any(|scenario| scenario.is_named_by(name)), "failures.txt: the kit has no {name}");
    }
    if let Ok(only) = std::env::var("UNDB_TCK") {
        all.retain(|scenario| scenario.is_named_by(&only) || scenario.area.starts_with(&only));
    }
    Some(all)
}

fn fetched() -> Option<PathBuf> {
    let home = || Path::new(&std::env::var_os("HOME").expect("HOME is set")).join(".cache");
    let cache = std::env::var_os("XDG_CACHE_HOME").map_or_else(home, PathBuf::from).join("undb-tck");
    let kit = cache.join(VERSION);
    if kit.exists() {
        return Some(kit);
    }
    // Only a whole kit gets the name, also if two tests fetch at once.
    let part = cache.join(format!("{}-{:?}", std::process::id(), std::thread::current().id()));
    std::fs::create_dir_all(&part).expect("a directory in the cache");
    let artifact = format!("-Dartifact=org.opencypher:tck:{VERSION}");
    let mut mvn = Command::new("mvn");
    mvn.args(["-B", "-q", "dependency:unpack", &artifact, "-DoutputDirectory=kit"]).current_dir(&part);
    let fetched = mvn.output().inspect(|output| {
        assert!(
            output.status.success(),
            "mvn did not fetch the TCK: {}",
            String::from_utf8_lossy(&output.stdout)
        );
        let moved = std::fs::rename(part.join("kit"), &kit);
        assert!(kit.exists(), "the TCK did not get to {}: {moved:?}", kit.display());
    });
    std::fs::remove_dir_all(&part).expect("what this test made");
    let Err(why) = fetched else { return Some(kit) };
    assert!(
        std::env::var_os("UNDB_REQUIRE_ALL").is_none(),
        "the gate wants the TCK, and mvn does not run: {why}"
    );
    eprintln!("SKIPPED: the TCK: mvn does not run ({why}); install Maven");
    None
}

/// One after the other, on a graph that is empty at first; what one leaves is deleted before the next.
pub async fn run<'a>(
    backend: &mut impl Backend,
    scenarios: impl Iterator<Item = &'a Scenario>,
) -> Vec<Outcome<'a>> {
    let (mut outcomes, mut contents) = (Vec::new(), scenario::Contents::default());
    for scenario in scenarios {
        let outcome = AssertUnwindSafe(scenario::run(backend, &mut contents, scenario)).catch_unwind().await;
        // No entry in the list excuses a panic.
        outcomes.push((scenario, outcome.unwrap_or_else(|_| panic!("{} has panicked", scenario.id))));
    }
    outcomes
}

/// Prints the counts as Markdown. Fails unless just those have failed that the list names.
pub fn judge(outcomes: &[Outcome]) {
    assert!(!outcomes.is_empty(), "no scenario was run");
    let (mut areas, mut reasons, mut surprises) = (BTreeMap::new(), BTreeMap::new(), Vec::new());
    for (scenario, outcome) in outcomes {
        let part = if scenario.is_of_clauses() { "clauses" } else { &scenario.area };
        let (passed, all) = areas.entry(part).or_insert((0, 0));
        (*passed, *all) = (*passed + usize::from(outcome.is_ok()), *all + 1);
        match (outcome, excuses().find(|(name, _)| scenario.is_named_by(name))) {
            (Ok(()), None) => {}
            (Ok(()), Some((name, _))) => {
                surprises.push(format!("{} passes: take {name} off the list", scenario.id))
            }
            (Err(why), None) => surprises.push(format!("{} {}: {why}", scenario.id, scenario.title)),
            (Err(_), Some((_, why))) => *reasons.entry((why, scenario.is_of_clauses())).or_insert(0) += 1,
        }
    }
    println!("| part | pass | of |\n|---|---:|---:|");
    areas.iter().for_each(|(area, (passed, all))| println!("| {area} | {passed} | {all} |"));
    println!("\n| why | among clauses | fail |\n|---|---|---:|");
    reasons.iter().for_each(|((why, of_clauses), count)| println!("| {why} | {of_clauses} | {count} |"));
    assert!(
        surprises.is_empty(),
        "{}\n{} are not as failures.txt says",
        surprises.join("\n"),
        surprises.len()
    );
}

/// The names in the list, each with its reason.
fn excuses() -> impl Iterator<Item = (&'static str, &'static str)> {
    let groups = FAILURES.split("\nwhy: ").skip(1).filter_map(|group| group.split_once('\n'));
    groups.flat_map(|(why, names)| {
        names.split([',', '\n']).map(str::trim).filter(|name| !name.is_empty()).map(move |name| (name, why))
    })
}
