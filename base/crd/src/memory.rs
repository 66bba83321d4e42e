//! Refuses a memory limit with which no container can start. The usual cause is `512m`, which is about half a byte.

use super::rules::{Rule, rule};

/// To Kubernetes, a limit of 0 means no limit.
const RULE: &str = "!has(self.limits) || !('memory' in self.limits) || quantity(string(self.limits['memory'])).compareTo(quantity('4Mi')) >= 0 || quantity(string(self.limits['memory'])).compareTo(quantity('0')) == 0";
const MESSAGE: &str = "no container can start with this memory limit; use a unit such as Mi or Gi (the suffix m means thousandths of a byte)";

const fn limit(kind: &'static str, at: &'static str) -> Rule {
    rule(kind, at, RULE, MESSAGE)
}

pub(super) const RULES: &[Rule] = &[
    limit("Backup", "spec.resources"),
    limit("BackupSchedule", "spec.backup.resources"),
    limit("ControlPlane", "spec.access.resources"),
    limit("ControlPlane", "spec.control.resources"),
    limit("ControlPlane", "spec.link.resources"),
    limit("ControlPlane", "spec.metadata.resources"),
    limit("ControlPlane", "spec.planner.resources"),
    limit("Restore", "spec.resources"),
    limit("Router", "spec.graph.resources"),
    limit("Router", "spec.proxy.resources"),
    limit("Router", "spec.routing.resources"),
    limit("StoreCluster", "spec.resources"),
];
