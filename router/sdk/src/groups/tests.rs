//! A door, and tenants at their limits.

use super::*;

/// `loud` and `quiet` share the group a, and have left b: for ever, and long ago. `other` is in b.
fn door(host: Host) -> Arc<Door> {
    let limits = v1::TenantLimits {
        connections: Some(2),
        streams: Some(3),
        requests_per_second: Some(10),
        commands_per_second: None,
        memory_bytes: Some(100),
    };
    let group = |name: &str| v1::RouterGroup {
        name: name.into(),
        routers: vec![format!("router-{name}:1")],
        proxies: vec![format!("proxy-{name}:1")],
        limits: Some(limits),
        ..Default::default()
    };
    let home = |tenant: &str, group: &str, until_ms| v1::TenantHome {
        tenant: tenant.into(),
        group: group.into(),
        former: vec![v1::FormerGroup { group: "b".into(), until_ms }],
    };
    let homes = vec![home("loud", "a", u64::MAX), home("other", "b", 0), home("quiet", "a", 1)];
    let door = Door::new(host);
    door.follow(&Arc::new(v1::RouterGroups { revision: 1, groups: vec![group("a"), group("b")], homes }));
    door
}

#[test]
fn a_group_serves_its_own_and_those_in_their_grace_and_tells_others_where_to_go() {
    let b = door(Host::Proxy("b".into()));
    let place = |tenant: &str| b.take(tenant, Limit::Connections).map(|pass| pass.place());
    assert_eq!((place("other"), place("loud")), (Ok(Place::Here), Ok(Place::Leaving)));
    let refused = place("quiet").expect_err("its grace is over");
    assert!(refused.limit.is_none() && refused.message.ends_with("connect to proxy-a:1"), "{refused:?}");
    assert!(place("nameless").expect_err("of no group").message.contains("is in default"));
    assert_eq!(b.goaway("quiet").endpoints, ["router-a:1"]);
    door(Host::Router(DEFAULT_GROUP.into())).take("nameless", Limit::Streams).expect("of no other group");
    door(Host::Access).take("quiet", Limit::Streams).expect("access serves all");
}

#[test]
fn a_tenant_at_its_limits_takes_nothing_from_its_neighbour_and_gets_back_what_it_gives_up() {
    let door = door(Host::Router("a".into()));
    for (what, max) in [(Limit::Connections, 2), (Limit::Streams, 3)] {
        let mut leaked: Vec<Pass> = (0..100).filter_map(|_| door.take("loud", what).ok()).collect();
        assert_eq!(leaked.len(), max);
        leaked[0].hold(60).expect("room");
        assert_eq!(leaked[1].hold(60).expect_err("120 of 100").limit, Some(Limit::Memory));
        leaked[1].hold(50).expect("who gives back is never refused");
        door.take("quiet", what).expect("its own count").hold(100).expect("its own memory");
        drop(leaked);
        door.take("loud", what).expect("given back").hold(100).expect("given back");
    }
}

#[tokio::test(start_paused = true)]
async fn who_asks_in_a_loop_gets_its_rate_and_its_neighbour_does_not_wait() {
    let (door, began) = (door(Host::Router("a".into())), Instant::now());
    let mut answers = 0;
    while began.elapsed() < Duration::from_secs(10) && answers < 1000 {
        door.call(Some("loud"), None).await.expect("one at a time only waits");
        answers += 1;
    }
    assert!((110..=112).contains(&answers), "ten a second, and a second's worth at once: {answers}");
    door.take("loud", Limit::Streams).expect("room").charge(Limit::Requests, 1000);
    let refused = door.call(Some("loud"), None).await.expect_err("far behind");
    assert_eq!(refused.limit, Some(Limit::Requests));
    let before = Instant::now();
    door.call(Some("quiet"), None).await.expect("its own rate");
    door.call(None, None).await.expect("the cluster's token");
    assert_eq!(before.elapsed(), Duration::ZERO);
}
