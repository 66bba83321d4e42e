//! Whether a ResourceQuota has room for a Pod once the Pod that it replaces is gone. Pure.

use crate::workload;
use k8s_openapi::api::core::v1::{Container, PodSpec, ResourceQuota};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use kube::ResourceExt;
use std::collections::BTreeMap;

/// Thousandths of each resource, by its name in a quota, such as `limits.memory`.
type Usage = BTreeMap<String, u128>;

/// The API server's report that a Pod exceeds a quota.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Exceeded {
    quota: String,
    /// Unlike our own sum, this includes the defaults of a LimitRange and injected containers.
    requested: Usage,
}

impl Exceeded {
    /// The API server has no code for this refusal, so its message is parsed. Returns None for any other refusal.
    pub fn parse(message: &str) -> Option<Self> {
        let (quota, rest) = message.split_once("exceeded quota: ")?.1.split_once(", requested: ")?;
        let amount =
            |pair: &str| pair.split_once('=').map(|(name, value)| (canonical(name), thousandths(value)));
        let requested = rest.split_once(", used: ")?.0.split(',').filter_map(amount).collect();
        Some(Self { quota: quota.to_owned(), requested })
    }
}

/// One Pod that takes the place of another.
pub struct Exchange<'a> {
    pub old: &'a PodSpec,
    pub new: &'a PodSpec,
    /// What a dry run reported while the old Pod was still counted.
    pub exceeded: Option<&'a Exceeded>,
    /// The number of similar exchanges that are under way and take their share first.
    pub ahead: usize,
}

impl Exchange<'_> {
    /// Describes what this quota lacks, if anything.
    pub fn shortage(&self, quota: &ResourceQuota) -> Option<String> {
        let name = quota.name_any();
        if !applies(quota, self.new) && self.exceeded.is_none_or(|exceeded| exceeded.quota != name) {
            return None;
        }
        let mut needed = usage(self.new);
        needed.extend(self.exceeded.iter().flat_map(|exceeded| exceeded.requested.clone()));
        let freed = if applies(quota, self.old) { usage(self.old) } else { Usage::new() };
        let status = quota.status.as_ref()?;
        status.hard.iter().flatten().find_map(|(resource, hard)| {
            let key = canonical(resource);
            let new = *needed.get(&key).filter(|amount| **amount > 0)?;
            let old = freed.get(&key).copied().unwrap_or(0);
            let used = status.used.as_ref()?.get(resource)?;
            let after = thousandths(&used.0) + new + new.saturating_sub(old) * self.ahead as u128;
            (after.saturating_sub(old) > thousandths(&hard.0)).then(|| {
                format!(
                    "exceeded quota: {name} has too little {resource} (used: {}, limited: {}), even after the \
                     current Pod is gone",
                    used.0, hard.0
                )
            })
        })
    }
}

fn applies(quota: &ResourceQuota, pod: &PodSpec) -> bool {
    let Some(spec) = &quota.spec else { return true };
    let class = pod.priority_class_name.as_ref().filter(|class| !class.is_empty());
    let is_best_effort = !usage(pod).keys().any(|key| key.ends_with(".cpu") || key.ends_with(".memory"));
    let matches = |scope: &str, operator: &str, values: &[String]| match (scope, operator) {
        ("NotTerminating", _) => true,
        ("BestEffort", _) => is_best_effort,
        ("NotBestEffort", _) => !is_best_effort,
        ("PriorityClass", "Exists") => class.is_some(),
        ("PriorityClass", "DoesNotExist") => class.is_none(),
        ("PriorityClass", _) => class.is_some_and(|class| values.contains(class)) == (operator == "In"),
        _ => false,
    };
    let mut terms =
        spec.scope_selector.iter().flat_map(|selector| selector.match_expressions.iter().flatten());
    spec.scopes.iter().flatten().all(|scope| matches(scope, "Exists", &[]))
        && terms
            .all(|term| matches(&term.scope_name, &term.operator, term.values.as_deref().unwrap_or_default()))
}

/// Containers and sidecars add up. An init container runs only beside the sidecars that precede it.
fn usage(pod: &PodSpec) -> Usage {
    let (mut running, mut peaks) = (Usage::new(), Vec::new());
    for container in pod.init_containers.iter().flatten() {
        let with_it = sum(running.clone(), of_container(container));
        match container.restart_policy.as_deref() {
            Some("Always") => running = with_it,
            _ => peaks.push(with_it),
        }
    }
    let mut total = pod.containers.iter().map(of_container).fold(running, sum);
    for (key, amount) in peaks.into_iter().flatten() {
        let highest = total.entry(key).or_default();
        *highest = amount.max(*highest);
    }
    let overhead = pod.overhead.as_ref();
    total = sum(sum(total, amounts("requests", overhead)), amounts("limits", overhead));
    total.insert("pods".into(), 1000);
    total
}

fn of_container(container: &Container) -> Usage {
    let resources = container.resources.clone().unwrap_or_default();
    let (requests, limits) = (resources.requests.as_ref(), resources.limits.as_ref());
    // A request defaults to its limit.
    let all = [amounts("requests", limits), amounts("requests", requests), amounts("limits", limits)];
    all.into_iter().flatten().collect()
}

fn amounts(prefix: &str, of: Option<&BTreeMap<String, Quantity>>) -> Usage {
    of.into_iter()
        .flatten()
        .map(|(name, amount)| (format!("{prefix}.{name}"), thousandths(&amount.0)))
        .collect()
}

fn sum(mut total: Usage, more: Usage) -> Usage {
    more.into_iter().for_each(|(key, amount)| *total.entry(key).or_default() += amount);
    total
}

/// Quotas have several names for one resource.
fn canonical(resource: &str) -> String {
    match resource {
        "pods" | "count/pods" => "pods".into(),
        _ if resource.starts_with("requests.") || resource.starts_with("limits.") => resource.into(),
        _ => format!("requests.{resource}"),
    }
}

fn thousandths(quantity: &str) -> u128 {
    let (number, suffix) = quantity.split_at(quantity.trim_end_matches(char::is_alphabetic).len());
    let unit = match suffix {
        "m" => 1,
        _ => u128::from(workload::bytes(&Quantity(format!("1{suffix}"))).unwrap_or(0)) * 1000,
    };
    // Capped, so that sums cannot overflow.
    (number.parse::<f64>().unwrap_or(0.0) * unit as f64).round().min(1e30) as u128
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn pod(limits: Value) -> PodSpec {
        serde_json::from_value(json!({"containers": [{"name": "undb", "resources": {"limits": limits}}]}))
            .expect("a spec")
    }

    fn quota(resource: &str, used: &str, hard: &str, spec: Value) -> ResourceQuota {
        let status = json!({"used": {resource: used}, "hard": {resource: hard}});
        serde_json::from_value(json!({"metadata": {"name": "q"}, "spec": spec, "status": status}))
            .expect("a quota")
    }

    #[test]
    fn only_the_increase_needs_room() {
        let old = pod(json!({"memory": "2Gi", "cpu": "500m"}));
        let new = pod(json!({"memory": "3Gi", "cpu": "0.6"}));
        for (resource, used, hard, ahead, fits) in [
            ("pods", "3", "3", 5, true),
            ("count/pods", "3", "2", 0, false),
            ("limits.memory", "6Gi", "7Gi", 0, true),
            ("limits.memory", "6Gi", "7Gi", 1, false),
            ("memory", "6Gi", "7167Mi", 0, false),
            ("requests.cpu", "1500m", "1600m", 0, true),
            ("cpu", "1500m", "1599m", 0, false),
            ("requests.storage", "2Ti", "1Ti", 0, true),
        ] {
            let exchange = Exchange { old: &old, new: &new, exceeded: None, ahead };
            let shortage = exchange.shortage(&quota(resource, used, hard, json!({})));
            assert_eq!(shortage.is_none(), fits, "{resource} {used} of {hard}: {shortage:?}");
        }
    }

    #[test]
    fn a_pod_that_was_outside_the_scope_frees_nothing() {
        let old = pod(json!({}));
        let new = PodSpec { priority_class_name: Some("high".into()), ..old.clone() };
        let term = json!({"scopeName": "PriorityClass", "operator": "In", "values": ["high"]});
        let full = quota("pods", "1", "1", json!({"scopeSelector": {"matchExpressions": [term]}}));
        let fits = |old, new| Exchange { old, new, exceeded: None, ahead: 0 }.shortage(&full).is_none();
        assert_eq!([fits(&old, &new), fits(&new, &new), fits(&new, &old)], [false, true, true]);
    }

    #[test]
    fn what_admission_adds_to_the_pod_counts() {
        let message = "pods \"a\" is forbidden: exceeded quota: q, requested: limits.memory=4Gi,pods=1, \
                       used: limits.memory=6Gi,pods=3, limited: limits.memory=7Gi,pods=3";
        let (old, exceeded) = (pod(json!({"memory": "2Gi"})), Exceeded::parse(message));
        let exchange = Exchange { old: &old, new: &old, exceeded: exceeded.as_ref(), ahead: 0 };
        assert!(exchange.shortage(&quota("limits.memory", "6Gi", "7Gi", json!({}))).is_some());
        assert_eq!(Exceeded::parse("failed quota: q: must specify limits.cpu"), None);
    }

    #[test]
    fn sidecars_add_up_and_init_containers_do_not() {
        let container = |cpu: &str, policy: Option<&str>| json!({"name": "c", "restartPolicy": policy, "resources": {"requests": {"cpu": cpu}}});
        let cpu = |init: &str| {
            let spec = json!({
                "containers": [container("2", None)],
                "initContainers": [container("1", Some("Always")), container(init, None)],
            });
            usage(&serde_json::from_value(spec).expect("a spec"))["requests.cpu"]
        };
        assert_eq!([cpu("1"), cpu("5")], [3000, 6000]);
    }
}
