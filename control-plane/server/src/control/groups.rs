//! RouterGroups as people apply and see them. No tenant is sent to a group of which no router answers.

use super::shared::Control;
use futures::future::join_all;
use futures::stream::{FuturesUnordered, StreamExt};
use serde_json::{Value, json};
use std::time::Duration;
use undb_meta::Feature;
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
        state.require(Feature::RouterGroups, "a RouterGroup")?;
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

    /// Takes `ready` from those of these shown groups of which no router answers now.
    pub(super) async fn probe_router_groups(&self, objects: &mut [Value]) {
        let state = self.0.meta.state();
        let mut probes = Vec::new();
        for object in objects {
            let name = object["metadata"]["name"].as_str().unwrap_or_default();
            let Some(group) = named(state.router_groups(), name) else { continue };
            probes.push(async move {
                if let Some(trouble) = self.trouble_of(group).await {
                    object["status"]["ready"] = false.into();
                    object["status"]["reason"] = format!("NoRouter: {trouble}").into();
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
        // Also keeps a command that it does not know from metadata of an older build.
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
