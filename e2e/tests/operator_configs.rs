//! What the operator writes for each role is what that role reads: parsed by its own types, and valid.

use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use undb_operator::config::{self, ClientTls, Place, StoreSettings, Tuning};
use undb_operator::workload::Role;
use undb_spec::{EngineSpec, ServerSettings};

/// What the Pod's environment would put there.
const ENVIRONMENT: [(&str, &str); 2] = [("${POD_NAME}", "undb-meta-0"), ("${POD_INDEX+1}", "1")];

fn places() -> [Place<'static>; 2] {
    [true, false].map(|has_tls| Place {
        namespace: "ns",
        control_plane: "undb",
        members: 3,
        has_tls,
        has_ipv6: has_tls,
        settings: None,
    })
}

fn read<T: DeserializeOwned>(role: &str, text: &str) -> T {
    let full = ENVIRONMENT.iter().fold(text.to_owned(), |text, (name, value)| text.replace(name, value));
    assert!(!full.contains("${"), "{role}: the environment has no such variable:\n{full}");
    undb_runtime::config::parse(&full, role).unwrap_or_else(|error| panic!("{role}: {error}\n{full}"))
}

#[test]
fn metadata_reads_what_the_operator_writes() {
    for place in places() {
        let found: undb_server::meta::Config = read("meta", &config::meta(&place, "cluster"));
        found.validate().expect("valid");
    }
}

#[test]
fn cluster_control_reads_what_the_operator_writes() {
    let tuned = Tuning {
        balance_replicas: Some(false),
        disconnected_seconds: Some(5),
        down_seconds: Some(60),
        shares_work: true,
        unsafe_gate_off: true,
    };
    for place in places() {
        for tuning in [Tuning::default(), tuned] {
            let found: undb_server::control::Config = read("control", &config::control(&place, &tuning));
            found.validate().expect("valid");
        }
    }
}

#[test]
fn access_and_routing_read_what_the_operator_writes() {
    for place in places() {
        for text in [config::access(&place), config::access_with_token_review(&place)] {
            let found: undb_server::access::Config = read("access", &text);
            found.validate().expect("valid");
        }
        for group in [None, Some("shop")] {
            let found: undb_server::routing::Config = read("router", &config::routing(&place, group));
            found.validate().expect("valid");
        }
    }
}

#[test]
fn a_store_reads_what_the_operator_writes() {
    let engine = EngineSpec::default();
    for place in places() {
        let (size, cache) = (json!({"size": "1Gi"}), json!({"size": "64Mi", "inMemory": true}));
        let tiers = json!({"size": "10Gi", "log": size, "values": size, "cache": cache});
        for (storage, memory_bytes) in
            [(json!({}), None), (tiers, Some(1 << 30)), (json!({"device": size}), None)]
        {
            let storage = &serde_json::from_value(storage).expect("a StorageSpec");
            let settings = StoreSettings {
                store_cluster: "main",
                engine: &engine,
                storage,
                memory_bytes,
                encryption: None,
            };
            let found: undb_store::Config = read("store", &config::store(&place, &settings));
            found.validate().expect("valid");
        }
    }
}

#[test]
fn a_store_accepts_the_lowest_and_the_highest_cap_of_a_store_cluster() {
    let ([place, _], storage) = (places(), &Default::default());
    for cap in [1.3, 3.0] {
        let engine = &EngineSpec { space_amplification_max: Some(cap), ..EngineSpec::default() };
        let settings =
            StoreSettings { store_cluster: "main", engine, storage, memory_bytes: None, encryption: None };
        let found: undb_store::Config = read("store", &config::store(&place, &settings));
        found.validate().expect("valid");
        assert_eq!(found.engine.space_amplification_max, cap);
    }
}

#[test]
fn a_link_process_and_proxies_with_other_sites_read_what_the_operator_writes() {
    let sites = json!([{"endpoint": "a:1", "secretName": "a"}, {"endpoint": "b:1", "secretName": "b", "plaintext": true}]);
    let sites = config::other_sites(&serde_json::from_value::<Vec<_>>(sites).expect("OtherSiteSpecs"));
    for place in places() {
        let link: undb_link::Config = read("link", &config::link(&place, &Default::default()));
        assert_eq!(link.advertise.as_deref(), Some("undb-link.ns.svc:7385"));
        let proxy: undb_proxy::Config =
            read("proxy", &(sites.clone() + &config::proxy(&place, &["a".into()], ClientTls::Plain, None)));
        assert_eq!(proxy.sites.iter().map(|site| site.ca_file.is_some()).collect::<Vec<_>>(), [true, false]);
    }
}

#[test]
fn a_proxy_reads_what_the_operator_writes() {
    for place in places() {
        for (client_tls, group) in [(ClientTls::Plain, None), (ClientTls::Required, Some("shop"))] {
            let text = config::proxy(&place, &["a".into(), "b".into()], client_tls, group);
            let _found: undb_proxy::Config = read("proxy", &text);
            let text = config::graph(&place, &["a".into()], client_tls, group);
            let _found: undb_graph_proxy::Config = read("graph", &text);
        }
    }
}

/// Parses and validates the file of a role with the types of its server.
fn check_by_server(role: Role, place: &Place<'_>) -> Result<(), String> {
    macro_rules! validated {
        ($config:ty, $text:expr) => {
            read::<$config>(role.argument(), &$text).validate().map_err(|error| error.to_string())?
        };
    }
    let (engine, storage) = (&EngineSpec::default(), &Default::default());
    let store =
        StoreSettings { store_cluster: "main", engine, storage, memory_bytes: None, encryption: None };
    match role {
        Role::Meta => validated!(undb_server::meta::Config, config::meta(place, "cluster")),
        Role::Control => validated!(undb_server::control::Config, config::control(place, &Tuning::default())),
        Role::Access => validated!(undb_server::access::Config, config::access(place)),
        Role::Routing | Role::GroupRouting => {
            validated!(undb_server::routing::Config, config::routing(place, None))
        }
        Role::Store => validated!(undb_store::Config, config::store(place, &store)),
        Role::Proxy => {
            _ = read::<undb_proxy::Config>("proxy", &config::proxy(place, &[], ClientTls::Plain, None))
        }
        Role::Graph => {
            _ = read::<undb_graph_proxy::Config>("graph", &config::graph(place, &[], ClientTls::Plain, None))
        }
        Role::Link => _ = read::<undb_link::Config>("link", &config::link(place, &Default::default())),
        Role::Planner => unreachable!("this crate does not link the planner"),
    }
    Ok(())
}

#[test]
fn the_servers_accept_every_setting_that_the_operator_accepts() {
    let numbers =
        [0, 1, 2, 29, 299, 999, 4095, 65_535, 600_001, (1 << 20) - 1, (1 << 32) - 1, 1 << 32, 1_u64 << 40];
    let others =
        [json!(true), json!(false), json!(""), json!("a"), json!("A b"), json!(-1), json!(0.5), json!([])];
    let probes: Vec<Value> = numbers.into_iter().map(Value::from).chain(others).collect();
    let mut refused = Vec::new();
    for role in [
        Role::Meta,
        Role::Control,
        Role::Access,
        Role::Routing,
        Role::Store,
        Role::Proxy,
        Role::Graph,
        Role::Link,
    ] {
        let mut accepted = 0;
        for (name, default) in config::settings::defaults(role) {
            for value in probes.iter().chain([&default]) {
                let settings = ServerSettings([(name.clone(), value.clone())].into_iter().collect());
                if config::settings::check(role, &settings).is_ok() {
                    accepted += 1;
                    let [place, _] = places();
                    let outcome = check_by_server(role, &Place { settings: Some(&settings), ..place });
                    refused.extend(outcome.err().map(|error| format!("{role:?} {name} = {value}: {error}")));
                }
            }
        }
        assert!(accepted > 0, "{role:?} has no setting");
    }
    assert!(refused.is_empty(), "add these rules to operator/src/config/settings.rs: {refused:#?}");
}
