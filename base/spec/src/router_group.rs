//! RouterGroup: routing processes and proxies that serve some tenants, and nobody else's.
//!
//! Which group a tenant is in stands in `spec.tenants` and nowhere else. Who is in none is served by the group `default`.

use crate::kubernetes::is_default;
use crate::{ByteSize, Manifest, Violation};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

const ADDRESSES_MAX: usize = 64;
const ADDRESS_BYTES_MAX: usize = 260;
const TENANTS_MAX: usize = 10_000;
const SPREAD_SECONDS_MAX: u32 = 3600;
const MEMORY_BYTES_MIN: u64 = 1 << 20;

/// The object.
pub type RouterGroup = Manifest<RouterGroupSpec>;

impl RouterGroup {
    /// Its kind.
    pub const KIND: &'static str = "RouterGroup";
}

/// What is wanted of a group.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct RouterGroupSpec {
    /// HOST:PORT of its routing processes, as clients reach them. Those of `default` are a setting of access.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub routers: Vec<String>,
    /// HOST:PORT of its proxies: what a client is told that has come to another group's.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub proxies: Vec<String>,
    /// Whom it serves. One that another group has stays there, until that one names it no more.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tenants: Vec<String>,
    /// What each of them may take of each process.
    #[serde(default, skip_serializing_if = "is_default")]
    pub limits: TenantLimits,
    /// The SDK clients of a tenant that has left are sent on within so many seconds, each at a time of its own; unset: 30.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub spread_seconds: Option<u32>,
    /// A tenant that has left is refused so many seconds after its move, or after this was changed. Unset: it is served
    /// on, since its Redis, HTTP and Bolt clients may know no other proxies.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub grace_seconds: Option<u32>,
    /// Tenants come although none of `routers` answers cluster control: for addresses that only clients can reach.
    #[serde(default, skip_serializing_if = "is_default")]
    pub skip_probe: bool,
}

/// What one tenant may take of one routing process or proxy. Those of the group `default` hold at access too, for all.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct TenantLimits {
    /// Open connections. Default: 1000.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1))]
    pub connections: Option<u32>,
    /// Route subscriptions, calls and HTTP requests in progress. Default: 2000.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1))]
    pub streams: Option<u32>,
    /// Route lookups, discoveries and logins per second. A lookup counts once more for every 500 shards. Default:
    /// 1000.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1))]
    pub requests_per_second: Option<u32>,
    /// Redis commands and HTTP requests per second. Default: no limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1))]
    pub commands_per_second: Option<u32>,
    /// Memory for buffered commands, unread responses and subscribed names. At least 1Mi. Default: 128Mi.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub memory: Option<ByteSize>,
}

/// Its rules that do not hold, but for those of names.
pub(crate) fn violations(group: &RouterGroup) -> Vec<Violation> {
    let (spec, mut found) = (&group.spec, Vec::new());
    let mut require = |holds: bool, path: &str, message: &str| {
        if !holds {
            found.push(Violation { path: path.into(), message: message.into() });
        }
    };
    if group.name() == "default" {
        let message = "the group `default` serves all tenants that no other group lists; remove this field";
        require(spec.tenants.is_empty(), "spec.tenants", message);
        let message = "the routers of the group `default` come from the access service's `routers` setting; \
             remove this field";
        require(spec.routers.is_empty(), "spec.routers", message);
    } else {
        require(!spec.routers.is_empty(), "spec.routers", "list HOST:PORT of at least one routing process");
    }
    for (path, addresses) in [("spec.routers", &spec.routers), ("spec.proxies", &spec.proxies)] {
        let fit = addresses.len() <= ADDRESSES_MAX && addresses.iter().all(|address| is_address(address));
        require(fit, path, &format!("list up to {ADDRESSES_MAX} addresses, each as HOST:PORT"));
    }
    let message = format!("a group can have at most {TENANTS_MAX} tenants; create another group");
    require(spec.tenants.len() <= TENANTS_MAX, "spec.tenants", &message);
    let message = format!("must be at most {SPREAD_SECONDS_MAX}");
    require(spec.spread_seconds.unwrap_or(0) <= SPREAD_SECONDS_MAX, "spec.spreadSeconds", &message);
    let limits = &spec.limits;
    for (path, limit) in [
        ("spec.limits.connections", limits.connections),
        ("spec.limits.streams", limits.streams),
        ("spec.limits.requestsPerSecond", limits.requests_per_second),
        ("spec.limits.commandsPerSecond", limits.commands_per_second),
    ] {
        require(limit != Some(0), path, "0 would reject every client; use at least 1, or omit the field");
    }
    let has_room = limits.memory.is_none_or(|size| size.0 >= MEMORY_BYTES_MIN);
    require(has_room, "spec.limits.memory", "use at least 1Mi, or omit the field");
    found
}

fn is_address(text: &str) -> bool {
    let is_plain = text.len() <= ADDRESS_BYTES_MAX && text.bytes().all(|b| b.is_ascii_graphic() && b != b'/');
    is_plain
        && text.rsplit_once(':').is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok())
}

#[cfg(test)]
mod tests {
    use crate::{changes, parse_yaml};

    fn group(name: &str, spec: &str) -> Result<crate::Object, String> {
        let text = format!(
            "apiVersion: undb.io/v1alpha1\nkind: RouterGroup\nmetadata: {{name: {name}}}\nspec: {spec}"
        );
        parse_yaml(&text, "f").map(|mut parsed| parsed.remove(0).object).map_err(|error| error.to_string())
    }

    #[test]
    fn a_group_that_could_serve_nobody_is_refused_by_its_field() {
        for (name, spec, path) in [
            ("a", "{tenants: [shop]}", "spec.routers"),
            ("a", "{routers: [nowhere]}", "spec.routers"),
            ("a", "{routers: ['h:1'], tenants: [Shop]}", "spec.tenants"),
            ("a", "{routers: ['h:1'], limits: {connections: 0}}", "spec.limits.connections"),
            ("default", "{tenants: [shop]}", "spec.tenants"),
        ] {
            let refused = group(name, spec).expect_err(spec);
            assert!(refused.contains(path), "{refused}");
        }
        group("default", "{limits: {memory: 8Mi}}").expect("limits for everybody else");
    }

    #[test]
    fn every_field_is_a_change() {
        let old = group("a", "{routers: ['h:1']}").expect("valid");
        assert_eq!(changes(&old, &old), Ok(Vec::new()));
        let new = group("a", "{routers: ['h:1'], limits: {streams: 5}}").expect("valid");
        assert_eq!(changes(&old, &new).expect("allowed").len(), 1);
    }
}
