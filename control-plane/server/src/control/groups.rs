//! RouterGroups as people apply and see them. No tenant is sent to a group of which no router answers.

use super::shared::Control;
use futures::future::join_all;
use futures::stream::{FuturesUnordered, StreamExt};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::Duration;
use undb_meta::State;
use undb_proto::v1::{self, ErrorCode, meta_command::Op, router_client::RouterClient};
use undb_proto::wire_error;
use undb_sdk::groups::named;
use undb_spec::{Object, RouterGroup};

const ANSWERS_WITHIN: Duration = Duration::from_secs(2);

impl Control {
    /// Says what was done.
    pub(super) async fn apply_router_group(
        &self,
        epoch: u64,
        object: &RouterGroup,
        dry_run: bool,
    ) -> Result<&'static str, v1::Error> {
        let state = self.0.meta.state();
        if !undb_spec::is_default(&object.spec.limits) {
            self.require_tokens("spec.limits of a RouterGroup")?;
        }
        let wanted = record(object);
        let known = state.router_groups().groups.iter().find(|group| group.name == wanted.name);
        let result = match known {
            None => "created",
            Some(known) if *known == wanted => return Ok("unchanged"),
            Some(_) => "configured",
        };
        let gaining = state.router_groups_gaining(&wanted);
        let troubles = join_all(gaining.iter().map(|group| self.trouble_of(group))).await;
        if let Some(trouble) = troubles.into_iter().flatten().next() {
            let message = format!(
                "no tenant was moved: {trouble}. Start the group's routers first, or correct spec.routers; \
                 if only clients can reach the routers, set spec.skipProbe"
            );
            return Err(wire_error(ErrorCode::Unavailable, message));
        }
        if !dry_run {
            let op = v1::PutRouterGroup { group: Some(wanted), delete: false };
            self.0.meta.propose(epoch, Op::PutRouterGroup(op)).await?;
        }
        Ok(result)
    }

    /// Takes `ready` from those of these shown groups that cannot serve their tenants now.
    pub(super) async fn probe_router_groups(&self, objects: &mut [Value]) {
        let state = self.0.meta.state();
        let (mut probes, roles) = (Vec::new(), self.responding_roles());
        for object in objects {
            let name = object["metadata"]["name"].as_str().unwrap_or_default();
            let Some(group) = named(state.router_groups(), name) else { continue };
            let missing = missing_part(group, &state, &roles).filter(|_| object["status"]["ready"] == true);
            probes.push(async move {
                let trouble = self.trouble_of(group).await.map(|trouble| format!("NoRouter: {trouble}"));
                if let Some(reason) = trouble.or(missing) {
                    object["status"]["ready"] = false.into();
                    object["status"]["reason"] = reason.into();
                }
            });
        }
        join_all(probes).await;
    }

    /// None: one of its routers answers, or none is to be asked.
    async fn trouble_of(&self, group: &v1::RouterGroup) -> Option<String> {
        if group.skip_probe {
            return None;
        }
        let mut asked: FuturesUnordered<_> =
            group.routers.iter().map(|address| self.ask_router(address, &group.name)).collect();
        let mut last = None;
        while let Some(answer) = asked.next().await {
            last = Some(answer.err()?);
        }
        last.map(|why| format!("no router of the group {} answers ({why})", group.name))
    }

    async fn ask_router(&self, address: &str, group: &str) -> Result<(), String> {
        let says = |why: &str| format!("{address}: {why}");
        let channel = self.0.stores.channel(address).map_err(|error| says(&error.to_string()))?;
        let mut client = RouterClient::new(channel);
        let answer =
            tokio::time::timeout(ANSWERS_WITHIN, client.resolve(v1::ResolveRequest::default())).await;
        // Anything may listen at that address, and its words go to a terminal.
        let refused = |status: tonic::Status| {
            says(&format!("{:.200}", status.message().replace(char::is_control, " ")))
        };
        let answer = answer.map_err(|_| says("no answer in time"))?.map_err(refused)?;
        let v1::ResolveResponse { cluster_id, router_group, .. } = answer.into_inner();
        if cluster_id != self.0.meta.state().cluster().cluster_id {
            return Err(says("it is starting, or belongs to another cluster"));
        }
        // One of an older build does not say.
        if !router_group.is_empty() && router_group != group {
            return Err(says(&format!("it runs with group = {router_group:?}")));
        }
        Ok(())
    }

    pub(super) fn warn_of_router_group(&self, object: &RouterGroup, warnings: &mut Vec<String>) {
        let state = self.0.meta.state();
        let elsewhere = homes_elsewhere(state.router_groups(), object.name(), &object.spec.tenants);
        warnings.extend(elsewhere.take(10).map(|v1::TenantHome { tenant, group, .. }| {
            format!(
                "spec.tenants: {tenant} is in the group {group}, and moves here when that group no longer \
                 lists it"
            )
        }));
    }

    pub(super) async fn delete_router_group(&self, epoch: u64, name: &str) -> Result<String, v1::Error> {
        if !self.0.meta.state().router_groups().groups.iter().any(|group| group.name == name) {
            return Ok(format!("there is no routergroup {name}; there was nothing to do"));
        }
        let group = Some(v1::RouterGroup { name: name.into(), ..Default::default() });
        self.0.meta.propose(epoch, Op::PutRouterGroup(v1::PutRouterGroup { group, delete: true })).await?;
        Ok(format!(
            "routergroup {name} deleted; keep its routers running until its tenants' clients have \
             disconnected"
        ))
    }
}

/// Returns why a group is not ready although its routers answer. `roles` are those that respond, if all processes report.
fn missing_part(group: &v1::RouterGroup, state: &State, roles: &BTreeMap<String, u32>) -> Option<String> {
    let name = &group.name;
    let suffix = if name == undb_meta::DEFAULT_NAME { String::new() } else { format!("/{name}") };
    let has_proxy = ["proxy", "graph"].iter().any(|role| roles.contains_key(&format!("{role}{suffix}")));
    if !group.proxies.is_empty() && !has_proxy {
        return Some(format!("NoProxy: no proxy with group = {name:?} responds; start one"));
    }
    let tenant = group.tenants.iter().find(|tenant| state.tenants().get(tenant.as_str()).is_none())?;
    Some(format!("NoTenant: there is no tenant {tenant}; apply it, or correct spec.tenants"))
}

fn record(object: &RouterGroup) -> v1::RouterGroup {
    let (spec, limits) = (object.spec.clone(), object.spec.limits);
    v1::RouterGroup {
        name: object.name().into(),
        spec_json: Object::RouterGroup(RouterGroup { status: None, ..object.clone() }).to_json(),
        routers: spec.routers,
        proxies: spec.proxies,
        tenants: spec.tenants,
        limits: Some(v1::TenantLimits {
            connections: limits.connections,
            streams: limits.streams,
            requests_per_second: limits.requests_per_second,
            commands_per_second: limits.commands_per_second,
            memory_bytes: limits.memory.map(|size| size.0),
        }),
        spread_seconds: spec.spread_seconds,
        grace_seconds: spec.grace_seconds,
        skip_probe: spec.skip_probe,
    }
}

/// Of those of `tenants` that another group than this one names and has.
fn homes_elsewhere<'a>(
    all: &'a v1::RouterGroups,
    name: &'a str,
    tenants: &'a [String],
) -> impl Iterator<Item = &'a v1::TenantHome> {
    let home =
        move |tenant: &String| all.homes.get(all.homes.binary_search_by(|h| h.tenant.cmp(tenant)).ok()?);
    tenants
        .iter()
        .filter_map(home)
        .filter(move |home| home.group != name && home.group != undb_meta::DEFAULT_NAME)
}

/// The group of this name; no name: all.
pub(super) fn objects(all: &v1::RouterGroups, name: &str, now_ms: u64) -> Vec<Value> {
    let asked = all.groups.iter().filter(|group| name.is_empty() || group.name == name);
    asked.map(|group| object(all, group, now_ms)).collect()
}

fn object(all: &v1::RouterGroups, group: &v1::RouterGroup, now_ms: u64) -> Value {
    let own = all.homes.iter().filter(|home| home.group == group.name);
    let tenants: Vec<&String> = own.map(|home| &home.tenant).collect();
    let elsewhere: Vec<_> = homes_elsewhere(all, &group.name, &group.tenants).collect();
    let waiting: Vec<&String> = elsewhere.iter().map(|home| &home.tenant).collect();
    let leaving = all.homes.iter().filter_map(|home| {
        let former =
            home.former.iter().find(|former| former.group == group.name && former.until_ms > now_ms)?;
        let seconds_left = (former.until_ms < u64::MAX).then(|| (former.until_ms - now_ms).div_ceil(1000));
        Some(json!({"tenant": home.tenant, "to": home.group, "secondsLeft": seconds_left}))
    });
    let leaving: Vec<Value> = leaving.collect();
    let reason = elsewhere.first().map(|v1::TenantHome { tenant, group, .. }| {
        format!("TenantElsewhere: {tenant} moves here when the group {group} no longer lists it")
    });
    let mut object: Value = serde_json::from_str(&group.spec_json).unwrap_or_else(|_| json!({}));
    object["status"] = json!({
        "ready": reason.is_none(), "reason": reason.unwrap_or_default(),
        "tenants": tenants, "waiting": waiting, "leaving": leaving,
    });
    object
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_is_not_ready_without_its_proxies_or_its_tenants() {
        let reason = |proxies: &[&str], tenants: &[&str], role: &str| {
            let owned = |names: &[&str]| names.iter().map(ToString::to_string).collect();
            let (proxies, tenants) = (owned(proxies), owned(tenants));
            let group = v1::RouterGroup { name: "b".into(), proxies, tenants, ..Default::default() };
            let roles = BTreeMap::from([(role.to_owned(), 1)]);
            let reason = missing_part(&group, &State::default(), &roles).unwrap_or_default();
            reason.split(':').next().unwrap_or_default().to_owned()
        };
        assert_eq!(reason(&["p:1"], &[], "proxy/b"), "");
        assert_eq!(reason(&["p:1"], &[], "proxy"), "NoProxy");
        assert_eq!(reason(&[], &["shop"], "router/b"), "NoTenant");
    }
}
