//! Each role's text: what is in it, and that only what is unused goes.

use super::*;

fn place() -> Place<'static> {
    Place {
        namespace: "ns",
        control_plane: "undb",
        members: 3,
        has_tls: true,
        has_ipv6: false,
        settings: None,
    }
}

fn parsed(text: &str) -> toml::Table {
    // The one value that is a number only after the environment is known.
    toml::from_str(&text.replace("${POD_INDEX+1}", "1")).expect("TOML")
}

#[test]
fn a_member_is_told_all_members_and_finds_itself_by_its_pod() {
    let config = parsed(&meta(&place(), "the-id"));
    assert_eq!(config["cluster_id"].as_str(), Some("the-id"));
    assert_eq!(config["advertise"].as_str(), Some("${POD_NAME}.undb-meta.ns.svc:7390"));
    let members = config["members"].as_array().expect("a list");
    assert_eq!(members.len(), 3);
    assert_eq!(members[2]["address"].as_str(), Some("undb-meta-2.undb-meta.ns.svc:7390"));
    assert_eq!(members[2]["id"].as_integer(), Some(3));
    assert_eq!(config["tls"]["ca_file"].as_str(), Some("/etc/undb/tls/ca.crt"));
}

#[test]
fn without_tls_there_is_no_table_of_it() {
    let place = Place { has_tls: false, ..place() };
    assert!(!parsed(&access(&place)).contains_key("tls"));
    assert!(!parsed(&proxy(&place, &[], ClientTls::Required, None)).contains_key("resp_tls"));
}

#[test]
fn the_console_asks_for_a_login_and_uses_tls_if_the_cluster_does() {
    for has_tls in [true, false] {
        let spec = serde_json::from_value(json!({"autoApprove": ["ScaleOut"]})).expect("a spec");
        let config = parsed(&planner(&Place { has_tls, ..place() }, &spec));
        assert_eq!(
            (config["auto_approve"][0].as_str(), config["executes_plans"].as_bool()),
            (Some("ScaleOut"), Some(false))
        );
        assert_eq!((config["console_tls"].as_bool(), config.contains_key("tls")), (Some(has_tls), has_tls));
        assert_eq!(config["admin_token_file"].as_str(), Some("/etc/undb/admin-token"));
        assert_eq!(config["endpoints"][0].as_str(), Some("undb-access.ns.svc:7380"));
    }
}

#[test]
fn control_gets_what_the_user_tuned_and_no_more() {
    let plain = parsed(&control(&place(), &Tuning::default()));
    assert!(plain["tuning"].get("down_ms").is_none() && plain["tuning"].get("unsafe_gate_off").is_none());
    let tuning = Tuning { down_seconds: Some(60), unsafe_gate_off: true, ..Tuning::default() };
    let tuned = parsed(&control(&place(), &tuning));
    assert_eq!(tuned["tuning"]["down_ms"].as_integer(), Some(60_000));
    assert_eq!(tuned["tuning"]["unsafe_gate_off"].as_bool(), Some(true));
}

#[test]
fn a_stores_memory_fits_its_container() {
    let engine = EngineSpec::default();
    for total in [256 << 20, 1 << 30, 64 << 30_u64] {
        let settings = StoreSettings {
            store_cluster: "a",
            engine: &engine,
            storage: &StorageSpec::default(),
            encryption: None,
            memory_bytes: Some(total),
        };
        let shares = memory(&settings);
        assert!(shares.engine + shares.requests + shares.log < total * 9 / 10, "{total}");
        let config = parsed(&store(&place(), &settings));
        assert_eq!(config["advertise"].as_str(), Some("${POD_NAME}.a-stores.ns.svc:7400"));
    }
}

#[test]
fn a_store_is_told_its_disk_budget_and_its_cache_mode() {
    let engine = serde_json::json!({"cache": "direct", "diskBytesPerSecond": "100Mi"});
    let (engine, storage) = (&serde_json::from_value(engine).expect("a spec"), &StorageSpec::default());
    let settings =
        StoreSettings { store_cluster: "a", engine, storage, encryption: None, memory_bytes: None };
    let config = parsed(&store(&place(), &settings));
    assert_eq!(config["engine"]["cache"].as_str(), Some("direct"));
    assert_eq!(config["engine"]["disk_bytes_per_s"].as_integer(), Some(100 << 20));
}

#[test]
fn a_text_has_one_name_and_another_text_another() {
    let instance = Instance { namespace: "ns".into(), name: "undb".into(), control_plane: "undb".into() };
    let name = |text: &str| config_map(&instance, Role::Access, text, None).metadata.name.expect("a name");
    assert_eq!(name("a"), name("a"));
    assert_ne!(name("a"), name("b"));
    assert!(name("a").starts_with("undb-access-config-"), "{}", name("a"));
}

#[test]
fn only_config_maps_that_nobody_uses_go() {
    let map = |name: &str| ConfigMap {
        metadata: ObjectMeta { name: Some(name.into()), ..ObjectMeta::default() },
        ..ConfigMap::default()
    };
    let spec: PodSpec = serde_json::from_value(json!({
        "containers": [],
        "volumes": [{"name": "files", "projected": {"sources": [{"configMap": {"name": "in-pod"}}]}}],
    }))
    .expect("a spec");
    let pod = Pod { spec: Some(spec), ..Pod::default() };
    let found = [map("current"), map("in-pod"), map("old")];
    assert_eq!(unused(&found, "current", &[pod], &[]), ["old"]);
}

#[test]
fn every_listener_takes_both_ip_families_where_there_is_ipv6() {
    let place = Place { has_ipv6: true, ..place() };
    let (engine, storage) = (&EngineSpec::default(), &StorageSpec::default());
    let of_store =
        StoreSettings { store_cluster: "a", engine, storage, encryption: None, memory_bytes: None };
    for text in [
        meta(&place, "id"),
        control(&place, &Tuning::default()),
        access(&place),
        routing(&place, None),
        proxy(&place, &[], ClientTls::Plain, None),
        graph(&place, &[], ClientTls::Plain, None),
        planner(&place, &Default::default()),
        link(&place, &Default::default()),
        store(&place, &of_store),
    ] {
        assert!(text.contains("\"[::]:7") && !text.contains("0.0.0.0"), "{text}");
    }
}
