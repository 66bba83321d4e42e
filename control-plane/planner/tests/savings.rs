//! Plans that save cost. After such a plan, each store but one may hold 60 GiB of live bytes and 3.5 cores.

use crate::support::*;
use undb_planner::*;

fn oversized() -> Site {
    Site::new().cluster("a", 10).bounds("a", 3, 20, 1.0).table("t", "a", 250, &[])
}

/// The table would cost less in `cheap`, which has to grow for it.
fn misplaced() -> Site {
    let site = Site::new()
        .cluster("fast", 9)
        .bounds("fast", 3, 20, 3.0)
        .cluster("cheap", 4)
        .bounds("cheap", 4, 20, 1.0);
    site.table("pinned", "fast", 150, &[]).table("t", "fast", 300, &["cheap"])
}

#[test]
fn stores_are_removed_down_to_the_lower_limits() {
    assert_eq!(actions(&oversized().propose()), ["scale a from 10 to 6 stores"]);
    assert_eq!(actions(&oversized().load("t", |_| 20.0).propose()), ["scale a from 10 to 7 stores"]);
    assert_eq!(actions(&oversized().bounds("a", 8, 20, 1.0).propose()), ["scale a from 10 to 8 stores"]);
    assert_eq!(actions(&oversized().zones("a", 4).propose()), ["scale a from 10 to 8 stores"]);
    let mut replicated = Site::new().cluster("a", 10).bounds("a", 1, 20, 1.0).table("t", "a", 1, &[]);
    replicated.usage_of("t").replication = 5;
    assert_eq!(actions(&replicated.propose()), ["scale a from 10 to 5 stores"]);
}

#[test]
fn less_than_a_tenth_of_the_cost_is_not_worth_a_step() {
    let site = |gib| Site::new().cluster("a", 20).bounds("a", 3, 20, 1.0).table("t", "a", gib, &[]);
    assert!(site(1050).propose().steps.is_empty());
    assert_eq!(actions(&site(1000).propose()), ["scale a from 20 to 18 stores"]);
}

#[test]
fn nothing_is_removed_from_a_store_cluster_that_is_changing_or_too_little_known() {
    fn counts(site: &mut Site) -> &mut Series {
        &mut site.history.store_clusters.get_mut("a").expect("history").stores
    }
    let obstacles: [fn(&mut Site); 9] = [
        |site| counts(site).set(NOW.minus(27 * 24), 9.0),
        |site| counts(site).drop_before(NOW.minus(27 * 24)),
        |site| site.history_of("t").cpu_cores.drop_before(NOW.minus(27 * 24)),
        |site| site.history_of("t").cpu_cores = month(|hour| if hour % 24 < 12 { 0.0 } else { f64::NAN }),
        |site| site.usage_of("t").is_moving = true,
        |site| site.usage.stores[0].state = StoreState::Down,
        |site| site.stores("a").for_each(|store| store.cpu_limit_cores = 0.0),
        |site| site.spec("a").paused = true,
        |site| site.spec("a").planning = None,
    ];
    for (case, obstacle) in obstacles.iter().enumerate() {
        let mut site = oversized();
        obstacle(&mut site);
        assert!(site.propose().steps.is_empty(), "case {case}");
    }
    let mut site = oversized().table("young", "a", 1, &[]);
    *site.history_of("young") = TableHistory::default();
    counts(&mut site).set(NOW.minus(29 * 24), 9.0);
    assert_eq!(site.propose().steps.len(), 1);
}

#[test]
fn a_table_moves_to_a_cheaper_store_cluster_if_that_frees_stores() {
    let expected =
        ["scale cheap from 4 to 6 stores", "move t from fast to cheap", "scale fast from 9 to 3 stores"];
    assert_eq!(actions(&misplaced().propose()), expected);
    assert_eq!(
        actions(&misplaced().table("tiny", "fast", 1, &["cheap"]).bounds("cheap", 4, 6, 1.0).propose()),
        expected
    );
}

#[test]
fn a_table_stays_if_moving_it_saves_nothing_or_it_has_just_moved() {
    let mut resting = misplaced();
    resting.history_of("t").moved_at_ms = Some(NOW_MS - DAY_MS);
    let same_price = misplaced().bounds("cheap", 4, 20, 3.0);
    let no_room = misplaced().bounds("cheap", 4, 5, 1.0);
    let no_store_freed = misplaced().bounds("fast", 9, 20, 3.0);
    for (case, site) in [resting, same_price, no_room, no_store_freed].iter().enumerate() {
        assert!(site.propose().steps.is_empty(), "case {case}");
    }
}

#[test]
fn savings_wait_for_necessary_steps_but_not_for_a_shortfall() {
    let site = oversized().cluster("b", 4).table("u", "b", 250, &[]);
    assert_eq!(actions(&site.propose()), ["scale a from 10 to 6 stores"]);
    assert_eq!(actions(&site.bounds("b", 4, 9, 1.0).propose()), ["scale b from 4 to 5 stores"]);
}
