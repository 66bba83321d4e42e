//! What `kubectl get` prints: how many, whether it is fine, and if not why. Also what can be scaled and
//! selected by.

use serde_json::{Value, json};

/// What a definition has besides its schema.
pub(super) struct Face {
    pub(super) columns: Vec<Value>,
    pub(super) selectable: &'static [&'static str],
    pub(super) scale: bool,
}

pub(super) fn column(name: &str, kind: &str, path: &str) -> Value {
    json!({"name": name, "type": kind, "jsonPath": path})
}

pub(super) fn wide(name: &str, kind: &str, path: &str) -> Value {
    json!({"name": name, "type": kind, "jsonPath": path, "priority": 1})
}

fn of_ready(field: &str) -> String {
    format!(".status.conditions[?(@.type==\"Ready\")].{field}")
}

pub(super) fn face(kind: &str) -> Face {
    let integer = |name, path| column(name, "integer", path);
    let (mut columns, more, selectable, scale): (Vec<Value>, Vec<Value>, &[&str], bool) = match kind {
        "Backup" | "BackupSchedule" | "Restore" => {
            let (columns, more) = super::backup::schema::columns(kind);
            (columns, more, &[], false)
        }
        "ControlPlane" => (
            vec![
                integer("Members", ".spec.metadata.replicas"),
                integer("Members-Ready", ".status.readyMembers"),
                column("Version", "string", ".status.version"),
                column("Degraded", "string", ".status.conditions[?(@.type==\"Degraded\")].status"),
            ],
            vec![
                wide("Mode", "string", ".status.mode"),
                wide("Upgrade", "string", ".status.upgrade.phase"),
                wide("Endpoint", "string", ".status.endpoint"),
                wide("Client-Secret", "string", ".status.clientSecret"),
                wide("Image", "string", ".status.image"),
            ],
            &[],
            false,
        ),
        "Router" => (
            vec![
                integer("Routing", ".status.routingReadyReplicas"),
                integer("Proxies", ".status.proxyReadyReplicas"),
                column("Endpoint", "string", ".status.endpoint"),
            ],
            vec![wide("Tenants", "string", ".spec.tenants"), wide("Image", "string", ".status.image")],
            &[".spec.controlPlaneRef.name"],
            true,
        ),
        "Tenant" => (
            vec![
                column("Tables", "string", ".spec.tables"),
                integer("Tables-Used", ".status.used.tables"),
                integer("Tables-Limit", ".spec.limits.tables"),
            ],
            vec![wide("Used", "string", ".status.used"), wide("Limits", "string", ".spec.limits")],
            &[".spec.controlPlaneRef.name"],
            false,
        ),
        "AccessPolicy" => (
            vec![column("Tenant", "string", ".spec.tenant"), column("Secret", "string", ".spec.secretName")],
            vec![wide("Subjects", "string", ".spec.subjects"), wide("Rules", "string", ".spec.rules")],
            &[".spec.tenant", ".spec.controlPlaneRef.name"],
            false,
        ),
        "StoreCluster" => (
            vec![
                integer("Stores", ".spec.replicas"),
                integer("Stores-Ready", ".status.readyReplicas"),
                integer("Updated", ".status.updatedReplicas"),
                integer("Shards", ".status.shards.total"),
                integer("Degraded", ".status.shards.degraded"),
            ],
            vec![
                wide("Blocked-By", "string", ".status.blockedBy[0].message"),
                wide("Image", "string", ".status.image"),
            ],
            &[".spec.controlPlaneRef.name"],
            true,
        ),
        "Store" => (
            vec![
                integer("Id", ".status.storeId"),
                column("Phase", "string", ".status.phase"),
                integer("Leaders", ".status.leaders"),
                integer("Shards", ".status.shards"),
                column("Node", "string", ".status.nodeName"),
            ],
            vec![
                wide("Offline", "boolean", ".spec.offline"),
                wide("Drained-%", "integer", ".status.drainProgressPercent"),
            ],
            &[".spec.storeCluster"],
            true,
        ),
        "Plan" => (
            vec![
                column("Phase", "string", ".status.phase"),
                integer("Started", ".status.stepsStarted"),
                column("Steps", "string", ".status.summary"),
            ],
            Vec::new(),
            &[".spec.controlPlaneRef.name"],
            false,
        ),
        "TableLink" => (
            vec![
                column("Table", "string", ".spec.table"),
                column("Role", "string", ".status.progress.role"),
                column("Phase", "string", ".status.progress.phase"),
                column("Primary", "string", ".status.progress.primary"),
                integer("Epoch", ".status.progress.epoch"),
                integer("Lag-Ms", ".status.progress.lagMs"),
            ],
            vec![wide("Conflicts", "integer", ".status.progress.conflicts")],
            &[".spec.table"],
            false,
        ),
        "TableMigration" => (
            vec![
                column("Table", "string", ".spec.table"),
                column("From", "string", ".status.progress.from"),
                column("To", "string", ".spec.to"),
                column("Phase", "string", ".status.phase"),
                integer("Percent", ".status.progress.percent"),
                integer("Seconds-Left", ".status.progress.secondsLeft"),
            ],
            vec![wide("Bytes-Per-Second", "integer", ".status.progress.bytesPerSecond")],
            &[".spec.table", ".spec.to"],
            false,
        ),
        _ => (
            vec![
                integer("Shards", ".status.shards.total"),
                integer("Available", ".status.shards.available"),
                integer("Copies", ".spec.replication.factor"),
                column("Stores", "string", ".spec.storeCluster"),
            ],
            vec![
                wide("Moved-%", "integer", ".status.migration.percent"),
                wide("Move-Seconds-Left", "integer", ".status.migration.secondsLeft"),
                wide("3-2-1", "string", ".status.conditions[?(@.type==\"ThreeTwoOne\")].reason"),
            ],
            &[".spec.storeCluster", ".spec.controlPlaneRef.name", ".spec.controlPlaneRef.namespace"],
            false,
        ),
    };
    columns.push(column("Ready", "string", &of_ready("status")));
    columns.push(column("Reason", "string", &of_ready("reason")));
    columns.push(column("Age", "date", ".metadata.creationTimestamp"));
    columns.extend(more);
    columns.push(wide("Message", "string", &of_ready("message")));
    Face { columns, selectable, scale }
}
