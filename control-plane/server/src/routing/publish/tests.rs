//! What is served as metadata changes, also wrongly.

use super::*;

fn route(version: u64, starts: &[&'static str]) -> v1::TableRoute {
    let ends = starts.iter().skip(1).copied().chain(std::iter::once(""));
    let shards = starts.iter().zip(ends).zip(1..).map(|((start, end), shard_id)| v1::RouteShard {
        shard: Some(v1::Shard {
            shard_id,
            range: Some(v1::KeyRange { start: (*start).into(), end: end.into() }),
            ..Default::default()
        }),
        ..Default::default()
    });
    v1::TableRoute {
        shards: shards.collect(),
        version: Some(v1::RouteVersion { incarnation: 1, version }),
        ..Default::default()
    }
}

/// Tables `t1` to `t3`, each with the one shard of ten times its id.
fn publisher() -> (Publisher, Arc<State>) {
    let state = TableState::TableReady as i32;
    let table =
        |table_id| v1::TableRecord { table_id, name: format!("t{table_id}"), state, ..Default::default() };
    let shard = |table_id| v1::ShardRecord {
        shard: Some(v1::Shard {
            shard_id: 10 * table_id,
            table_id,
            range: Some(Default::default()),
            ..Default::default()
        }),
        ..Default::default()
    };
    let cluster = Some(v1::ClusterRecord {
        cluster_id: "c".into(),
        incarnation: 1,
        level: undb_types::LEVEL,
        ..Default::default()
    });
    let (tables, shards) = ((1..=3).map(table).collect(), (1..=3).map(shard).collect());
    let image = v1::MetaImage { format_version: 1, cluster, tables, shards, ..Default::default() };
    let (state, mut now) = (Arc::new(State::from_image(image).expect("whole")), Published::default());
    assert!(now.advance(state.clone(), IdMap::new(), true));
    (Publisher::new(Some(now)), state)
}

#[test]
fn only_routes_that_were_asked_for_are_held_and_only_those_that_change_are_made_again() {
    let (publisher, state) = publisher();
    ["t1", "t2", "none"].into_iter().for_each(|table| publisher.hold(table));
    let (before, mut now) = (publisher.now(), publisher.now());
    assert_eq!(now.routes.len(), 2);
    let led = |shard_id| (shard_id, v1::LeaderInfo { shard_id, term: 2, ..Default::default() });
    assert!(!now.advance(state.clone(), IdMap::from_iter([led(30)]), true), "nobody has asked for t3");
    assert!(now.advance(state.clone(), IdMap::from_iter([led(20), led(30)]), true));
    assert_eq!(now.routes.changed_since(&before.routes), [key("t2")]);
    assert_eq!(now.find("t3").expect("made when asked").shards[0].term, 2);
    let mut purged = State::clone(&state);
    purged.absorb(
        1,
        v1::MetaChange { deleted_tables: vec![1], deleted_shards: vec![10], ..Default::default() },
    );
    assert!(now.advance(Arc::new(purged), now.leaders.clone(), true));
    assert_eq!(now.find("t1").map_err(|e| e.code()), Err(ErrorCode::TableNotFound));
}

#[test]
fn a_route_that_nobody_asks_for_is_forgotten_but_not_while_metadata_is_away() {
    let (publisher, state) = publisher();
    publisher.hold("t1");
    let held_after = |time, following| {
        publisher.current.send_if_modified(|now| now.advance(state.clone(), IdMap::new(), following));
        publisher.forget_unasked(Instant::now() + time);
        publisher.now().routes.len()
    };
    assert_eq!(
        [held_after(UNASKED_MAX / 2, true), held_after(UNASKED_MAX, false), held_after(UNASKED_MAX, true)],
        [1, 1, 0]
    );
}

#[test]
fn a_route_that_is_older_or_has_a_hole_does_not_replace_the_last_good_one() {
    let (good, stops) = (Arc::new(route(5, &["", "m"])), Stops::default());
    let unchecked = chosen(None, route(6, &["a", "m"]), &stops);
    assert!(
        !is_whole(&unchecked),
        "the damage, with nothing to compare it with: keys before `a` have no shard"
    );
    let chosen = |new| chosen(Some(&good), new, &stops);
    assert!(Arc::ptr_eq(&chosen(route(4, &["", "k"])), &good), "older");
    assert!(Arc::ptr_eq(&chosen(route(6, &["a", "m"])), &good), "a hole at the start");
    assert!(Arc::ptr_eq(&chosen(route(6, &[])), &good), "emptied");
    assert_eq!(chosen(route(6, &["", "k"])).version.map(|v| v.version), Some(6));
    let counted: Vec<_> = stops.take().iter().map(|stopped| (stopped.rule(), stopped.count)).collect();
    assert_eq!(counted, [(Rule::GoesBack, 1), (Rule::Hole, 2)]);
}

#[test]
fn metadata_of_an_earlier_incarnation_is_not_followed() {
    let (publisher, state) = publisher();
    let mut ahead = Published { incarnation: 2, ..publisher.now() };
    assert!(!ahead.advance(state, IdMap::new(), true));
    let counted: Vec<_> = ahead.stops.take().iter().map(|stopped| stopped.rule()).collect();
    assert_eq!(counted, [Rule::GoesBack]);
}

/// Scenario 22: metadata was restored from before a table.
#[test]
fn a_table_that_is_merely_absent_keeps_its_route_until_its_stores_deny_it() {
    let (publisher, state) = publisher();
    publisher.hold("t1");
    let mut image = state.image();
    image.cluster = image.cluster.map(|cluster| v1::ClusterRecord { incarnation: 2, ..cluster });
    (image.tables, image.shards) = (Vec::new(), Vec::new());
    let restored = Arc::new(State::from_image(image).expect("whole"));
    publisher.current.send_if_modified(|now| now.advance(restored, IdMap::new(), true));
    let now = publisher.now();
    assert!(now.find("t1").is_ok());
    let unasked = now.find("t2").expect_err("without a last good route the table is lost to clients");
    assert_eq!((unasked.code(), unasked.rule()), (ErrorCode::TableNotFound, Rule::EmptiesTable));
    let pass = |rule: Rule, table: &str| v1::Pass {
        rule: rule as i32,
        route_of: table.into(),
        ..Default::default()
    };
    let let_through = |passes: &[v1::Pass]| now.let_through(passes.iter()).map(|(key, _)| key);
    assert_eq!(let_through(&[pass(Rule::TooLarge, "t1"), pass(Rule::EmptiesTable, "t2")]), None);
    assert_eq!(let_through(&[pass(Rule::EmptiesTable, "t1")]), Some(key("t1")));
    publisher.clear(key("t1"), &now.held[&key("t1")]);
    assert!(publisher.now().find("t1").is_err() && publisher.now().held.is_empty());
}

#[test]
fn a_route_that_was_borne_out_is_served_with_what_has_come_since() {
    let (known, probed) = (route(5, &["", "c", "f", "k"]), Arc::new(route(6, &[""])));
    let latest = Arc::new(route(7, &[""]));
    let held = |next| Held::of(&known, Some(next)).expect("three of four shards go");
    let publisher = Publisher::new(Some(Published {
        routes: IdMap::from_iter([(1, Arc::new(known.clone()))]),
        held: IdMap::from_iter([(1, Arc::new(held(&latest)))]),
        ..Published::default()
    }));
    publisher.clear(1, &held(&probed));
    assert!(Arc::ptr_eq(&publisher.now().routes[&1], &latest) && publisher.now().held.is_empty());
}

#[test]
fn an_update_that_is_held_keeps_back_no_address() {
    let store =
        |store_id, address: &str| v1::RouteStore { store_id, address: address.into(), zone: String::new() };
    let known =
        v1::TableRoute { stores: vec![store(1, "a:1"), store(2, "b:1")], ..route(5, &["", "c", "f", "k"]) };
    let stores = vec![store(1, "moved:1"), store(2, ""), store(3, "new:1")];
    let next = Arc::new(v1::TableRoute { stores, ..route(6, &[""]) });
    let mut now = Published::default();
    now.hold_back(1, &known, Held::of(&known, Some(&next)).expect("three of four shards go"));
    let served = &now.routes[&1];
    assert_eq!(served.stores, [store(1, "moved:1"), store(2, "b:1"), store(3, "new:1")]);
    assert_eq!((&served.shards, served.version), (&known.shards, known.version));
    assert!(served.digest != known.digest && now.held.contains_key(&1));
}

/// After kill -9 of `undb dev` this was held as `too_large`, or counted as `goes_back` while the terms outweighed the revision.
#[test]
fn a_router_that_starts_from_its_file_and_has_heard_of_no_leader_yet_holds_nothing() {
    let mut image = publisher().1.image();
    image.stores = vec![v1::StoreRecord { store_id: 1, address: "a:1".into(), ..Default::default() }];
    image.shards = undb_meta::plan::first_shards(1, 10, &["m".into()]);
    for shard in image.shards.iter_mut().filter_map(|record| record.shard.as_mut()) {
        shard.replicas =
            vec![v1::Replica { replica_id: shard.shard_id, store_id: 1, role: v1::Role::Voter as i32 }];
    }
    let led = |shard_id| (shard_id, v1::LeaderInfo { shard_id, replica_id: shard_id, term: 2, epoch: None });
    let state = |image: &v1::MetaImage| Arc::new(State::from_image(image.clone()).expect("whole"));
    let mut before = Published::default();
    before.advance(state(&image), IdMap::from_iter([led(10), led(11)]), true);
    let known = before.find("t1").expect("ready");
    for revision in [0, 100] {
        image.stores[0].revision = revision;
        let routes = IdMap::from_iter([(key("t1"), known.clone())]);
        let mut now = Published { cluster_id: "c".into(), incarnation: 1, routes, ..Published::default() };
        now.advance(state(&image), IdMap::new(), true);
        assert!(now.held.is_empty() && now.stops.take().is_empty(), "at revision {revision}");
        assert_eq!(now.find("t1").expect("kept").shards, known.shards);
    }
}
