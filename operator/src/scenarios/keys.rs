//! Stores that are encrypted.

use super::*;

/// The Secret, and its entry, that the first store finds where its configuration looks for keys.
fn key_source(world: &World) -> (Value, Value) {
    let maps = world.server.with(|c| c.all(&Key::new("configmaps", NS, "")));
    let config: Value =
        toml::from_str(maps[0].1["data"]["config.toml"].as_str().expect("text")).expect("TOML");
    let (dir, name) =
        config["encryption_key_file"].as_str().and_then(|path| path.rsplit_once('/')).expect("set");
    let find = |list: &Value, field: &str, value: &Value| {
        list.as_array()
            .expect("a list")
            .iter()
            .find(|item| item[field] == *value)
            .expect("it is there")
            .clone()
    };
    let pod = world.server.get("pods", NS, "main-0").expect("it is there")["spec"].clone();
    let mount = find(&pod["containers"][0]["volumeMounts"], "mountPath", &json!(dir));
    assert_eq!(mount["subPath"], Value::Null, "a change of the Secret would never arrive");
    assert!(
        pod["containers"][0]["args"].to_string().contains("--encrypted"),
        "an older image must not start"
    );
    let secret = find(&pod["volumes"], "name", &mount["name"])["secret"].clone();
    (secret["secretName"].clone(), find(&secret["items"], "path", &json!(name))["key"].clone())
}

#[tokio::test(start_paused = true)]
async fn stores_find_their_keys_in_the_secret_and_another_secret_is_a_roll() {
    let mut world = World::new();
    world.change_spec(|spec| spec["encryption"] = json!({"secretName": "ours"}));
    let operator = world.operator();
    world.until("started", |w| w.is_settled(3, "undb:1")).await;
    assert_eq!(key_source(&world), (json!("ours"), json!("keys")));
    world.change_spec(|spec| spec["encryption"]["secretName"] = json!("other"));
    world.until("rolled", |w| operator.evictions() == 3 && w.is_settled(3, "undb:1")).await;
    assert_eq!(key_source(&world).0, "other");
}
