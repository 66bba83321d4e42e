//! What holds for every plan, on random sites. The rule is checked again here from the public forecasts alone.

use crate::support::*;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng, rngs::StdRng};
use std::collections::{BTreeMap, BTreeSet};
use undb_planner::*;

const NAMES: [&str; 4] = ["a", "b", "c", "d"];

/// The stores of one StoreCluster are equal, in one zone or in three.
fn random_site(random: &mut StdRng) -> Site {
    let (mut site, names) = (Site::new(), &NAMES[..random.random_range(1..=4)]);
    for name in names {
        let stores = random.random_range(3..14);
        site = site.cluster(name, stores).zones(name, if random.random() { 1 } else { 3 });
        let (disk, cores) =
            (DISK_BYTES * random.random_range(1..4) / 2, f64::from(random.random_range(2..12)));
        for store in site.stores(name) {
            (store.capacity_bytes, store.free_bytes, store.cpu_limit_cores) = (disk, disk, cores);
        }
        if random.random_bool(0.8) {
            let min = random.random_range(1..6);
            site = site.bounds(name, min, min + random.random_range(0..25), random.random_range(1.0..5.0));
        }
    }
    let (gib_max, cores_max) = (random.random_range(10..250), random.random_range(0.1..10.0));
    for name in (0..random.random_range(0..14)).map(|table| format!("t{table}")) {
        let allowed: Vec<&str> = names.iter().copied().filter(|_| random.random_bool(0.6)).collect();
        let (cluster, gib) = (names.choose(random).expect("a name"), random.random_range(1..gib_max));
        site = site
            .table(&name, cluster, gib, &allowed)
            .growth(&name, gib as f64 * random.random_range(-0.02..0.03));
        let busy = busy_from(random.random_range(0..24), random.random_range(0.0..cores_max));
        site = site.load(&name, |hour| {
            if random.random_bool(0.02) { f64::NAN } else { busy(hour) * random.random::<f64>() }
        });
        site.usage_of(&name).replication = if random.random_bool(0.2) { 1 } else { 3 };
        site.history_of(&name).moved_at_ms = random.random_bool(0.2).then_some(NOW_MS - DAY_MS);
    }
    site
}

/// The fractions of the disk and of the CPU in 14 days, with one store lost.
fn use_of(site: &Site, name: &str) -> (f64, f64) {
    let stores: Vec<_> = site.usage.stores.iter().filter(|store| store.store_cluster == name).collect();
    let (count, has_zones) = (stores.len(), stores.iter().any(|store| store.zone == "zone-2"));
    let (mut disk, mut loads) = (0.0, Vec::new());
    for table in site.usage.tables.iter().filter(|table| table.store_cluster == name) {
        let history = &site.history.tables[&table.id];
        let growth = forecast_growth(&history.live_bytes, NOW);
        let bytes =
            SizeForecast { live_bytes: table.live_bytes, growth, quota_bytes: None }.bytes_max_within(14.0);
        let survivors = if count > table.replication as usize { count - 1 } else { count };
        let disks =
            if has_zones && table.replication == 3 { survivors.min(count / 3 * 3) } else { survivors };
        assert!(count >= table.replication as usize, "{name} has too few stores");
        disk += disk_need_bytes(bytes, table.replication, 1.6) as f64
            / (disks as u64 * stores[0].capacity_bytes) as f64;
        loads.push(&history.cpu_cores);
    }
    let peak = forecast_peak(&Series::sum(loads), NOW).map_or(0.0, |peak| peak.value);
    (disk, peak / (stores[0].cpu_limit_cores * (count - 1).max(1) as f64))
}

fn is_within((disk, cpu): (f64, f64), disk_max: f64, cpu_max: f64) -> bool {
    disk <= disk_max + 1e-6 && cpu <= cpu_max + 1e-6
}

fn cost(site: &Site) -> f64 {
    let cost = |spec: &StoreClusterSpec| Some(spec.planning?.cost_per_store? * f64::from(spec.replicas));
    site.specs.store_clusters.values().filter_map(cost).sum()
}

/// Carries out a plan, and checks each step against the specs and against its stated effects.
fn carry_out(site: &mut Site, plan: &Plan, seed: u64) {
    let progress = Progress { approval: Approval::Approved, ..Progress::default() };
    let mut subjects = BTreeSet::new();
    assert!(plan.steps.len() <= STEPS_MAX);
    for (at, step) in plan.steps.iter().enumerate() {
        assert_eq!(site.next_step(plan, &progress), Decision::Start { step: at }, "seed {seed}");
        let (subject, burdened) = match &step.action {
            Action::Scale(Scale { store_cluster: name, from, to }) => {
                let bounds = site.spec(name).planning.expect("bounds");
                assert!(
                    (bounds.min_replicas..=bounds.max_replicas).contains(to) && from != to,
                    "seed {seed}"
                );
                (name, (to < from).then_some(name))
            }
            Action::Move(Move { table, from, to, .. }) => {
                assert!(site.specs.tables[table].store_clusters.contains(to) && from != to, "seed {seed}");
                (table, Some(to))
            }
        };
        assert!(subjects.insert(subject) && !step.reason.is_empty(), "seed {seed}: {step:?}");
        site.start(&step.action);
        site.finish(&step.action);
        assert!(burdened.is_none_or(|name| is_within(use_of(site, name), 0.8, 1.0)), "seed {seed}: {step:?}");
        for Effect { store_cluster, after, .. } in &step.effects {
            let (disk, cpu) = use_of(site, store_cluster);
            for (stated, found) in [(after.disk_percent, disk), (after.cpu_percent, cpu)] {
                assert!(
                    (f64::from(stated.expect("known")) - 100.0 * found).abs() < 1.001,
                    "seed {seed}: {step:?}"
                );
            }
        }
    }
    assert_eq!(site.next_step(plan, &progress), Decision::Done, "seed {seed}");
}

#[test]
fn every_plan_keeps_to_the_specs_and_meets_the_rule_or_reports_the_shortfall() {
    let mut seen: BTreeMap<&str, u32> = BTreeMap::new();
    for seed in 0..400 {
        let before = random_site(&mut StdRng::seed_from_u64(seed));
        let (plan, mut site) = (before.propose(), before.clone());
        assert!(plan.steps.is_empty() || site.review(&plan) == Review::Keep, "seed {seed}");
        carry_out(&mut site, &plan, seed);
        for (name, spec) in &site.specs.store_clusters {
            let shortfall = plan.shortfalls.iter().find(|shortfall| shortfall.store_cluster == *name);
            assert_eq!(
                is_within(use_of(&site, name), 0.8, 1.0),
                shortfall.is_none(),
                "seed {seed}: {name} {plan:?}"
            );
            let Some(shortfall) = shortfall else { continue };
            let allowed = spec.planning.map_or(0, |bounds| bounds.max_replicas);
            assert!(
                shortfall.stores_needed.is_none_or(|stores| stores > allowed),
                "seed {seed}: {shortfall:?}"
            );
            assert!(shortfall.disk_bytes + shortfall.cpu_millicores > 0, "seed {seed}");
        }
        let has = |kind| plan.steps.iter().any(|step| step.action.kind() == kind);
        if has(StepKind::ScaleIn) {
            assert!(cost(&site) < cost(&before), "seed {seed}");
            for effect in plan.steps.iter().flat_map(|step| &step.effects) {
                assert!(is_within(use_of(&site, &effect.store_cluster), 0.6, 0.7), "seed {seed}: {plan:?}");
            }
        }
        let kind = match (has(StepKind::ScaleIn), has(StepKind::Move), has(StepKind::ScaleOut)) {
            (true, true, _) => "saving move",
            (true, false, _) => "scale-in",
            (false, true, _) => "relieving move",
            (false, false, true) => "scale-out",
            (false, false, false) => "nothing",
        };
        *seen.entry(kind).or_default() += 1;
    }
    assert!(seen.len() == 5 && seen.values().all(|plans| *plans >= 10), "{seen:?}");
}

#[test]
fn a_retirement_empties_the_store_cluster_or_says_so() {
    for seed in 0..100 {
        let mut site = random_site(&mut StdRng::seed_from_u64(seed));
        let plan = site.retire("a").expect("a plan");
        carry_out(&mut site, &plan, seed);
        let is_empty = site.usage.tables.iter().all(|table| table.store_cluster != "a");
        assert_eq!(is_empty, plan.shortfalls.is_empty(), "seed {seed}");
    }
}

#[test]
fn the_order_of_the_input_does_not_matter() {
    for seed in 0..100 {
        let mut random = StdRng::seed_from_u64(seed);
        let mut site = random_site(&mut random);
        for store in &mut site.usage.stores {
            (store.free_bytes, store.cpu_cores) =
                (store.free_bytes / random.random_range(1..3), random.random());
        }
        site.usage.tables.iter_mut().for_each(|table| table.reads_per_s = random.random());
        site.history.tables.retain(|_, _| random.random_bool(0.9));
        let plans = (site.propose(), site.retire("a"));
        site.usage.tables.shuffle(&mut random);
        site.usage.stores.shuffle(&mut random);
        site.specs.tables.values_mut().for_each(|table| table.store_clusters.shuffle(&mut random));
        assert_eq!((site.propose(), site.retire("a")), plans, "seed {seed}");
    }
}

#[test]
fn nonsense_in_the_input_never_causes_a_panic_or_a_step_outside_the_bounds() {
    let (floats, sizes) = ([f64::NAN, f64::INFINITY, -1.0, 0.0, 1e300], [0, 1, u64::MAX]);
    for seed in 0..200 {
        let mut random = StdRng::seed_from_u64(seed);
        let mut site = random_site(&mut random);
        for _ in 0..6 {
            let (float, size) =
                (*floats.choose(&mut random).expect("one"), *sizes.choose(&mut random).expect("one"));
            let at = random.random_range(0..site.usage.stores.len());
            let (store, mut spare) = (&mut site.usage.stores[at], TableUsage::default());
            let table = site.usage.tables.get_mut(at % 4).unwrap_or(&mut spare);
            let spec = site.specs.store_clusters.get_mut(&store.store_cluster).expect("a spec");
            match random.random_range(0..8) {
                0 => (store.capacity_bytes, store.free_bytes, store.live_bytes) = (size, size, size),
                1 => (store.cpu_cores, store.cpu_limit_cores, store.disk_bytes) = (float, float, size),
                2 => (table.live_bytes, table.reads_per_s) = (size, float),
                3 => (table.replication, table.quota_bytes) = (size as u32, Some(size)),
                4 => spec.replicas = size as u32,
                5 => {
                    spec.planning = Some(Bounds {
                        min_replicas: 9,
                        max_replicas: size as u32,
                        cost_per_store: Some(float),
                    })
                }
                6 => table.store_cluster = "unknown".into(),
                _ => site.history.tables.entry(table.id).or_default().cpu_cores = month(|_| float),
            }
        }
        let now_ms = [NOW_MS, NOW_MS, 0, u64::MAX][seed as usize % 4];
        let plan = propose(&site.usage, &site.history, &site.specs, now_ms);
        let decision =
            site.next_step(&plan, &Progress { approval: Approval::Approved, ..Progress::default() });
        assert!(
            !matches!(decision, Decision::Stale { .. }) && plan.steps.len() <= STEPS_MAX,
            "seed {seed}: {decision:?}"
        );
        site.review(&plan);
        site.retire("a").expect("a plan");
    }
}
