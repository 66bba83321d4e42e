//! What the API server checks of the three kinds, and what `kubectl get` prints. `rules` says how these are written.

use crate::columns::{column, wide};
use crate::rules::{Rule, rule};
use serde_json::{Value, json};

const BK: &str = "Backup";
const BS: &str = "BackupSchedule";
const RS: &str = "Restore";

const NAME: &str =
    "self.metadata.name.size() <= 63 && self.metadata.name.matches('^[a-z0-9]([-a-z0-9]*[a-z0-9])?$')";
const NAME_MESSAGE: &str =
    "metadata.name must be 1 to 63 characters from a-z, 0-9 and -, with a letter or digit at both ends";
const ONE_PLACE: &str = "has(self.claimName) != has(self.url)";
const ONE_PLACE_MESSAGE: &str =
    "a backup location is a volume or an object store; set exactly one of claimName and url";
const URL: &str = "self.matches('^(s3|gs|az)://[-a-z0-9._]+(/[^ ?#$]*)?$')";
const URL_MESSAGE: &str = "use s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or az://CONTAINER/PREFIX; put \
    credentials in the Secret named by secretName";
const RATE: &str =
    "!has(self.bytesPerSecond) || quantity(string(self.bytesPerSecond)).compareTo(quantity('1')) >= 0";
const RATE_MESSAGE: &str = "0 would copy nothing; omit the field for no limit";

pub(crate) const RULES: &[Rule] = &[
    rule(BK, "", NAME, NAME_MESSAGE),
    rule(BK, "spec", "self == oldSelf", "a Backup cannot be changed; apply a new one with a different name"),
    rule(BK, "spec", RATE, RATE_MESSAGE).field(".bytesPerSecond"),
    rule(BK, "spec.to", ONE_PLACE, ONE_PLACE_MESSAGE),
    rule(BK, "spec.to.url", URL, URL_MESSAGE),
    //
    rule(
        BS,
        "",
        "self.metadata.name.size() <= 40 && self.metadata.name.matches('^[a-z0-9]([-a-z0-9]*[a-z0-9])?$')",
        "metadata.name must be 1 to 40 characters from a-z, 0-9 and -, with a letter or digit at \
         both ends; Backup names are derived from it",
    ),
    rule(
        BS,
        "spec.schedule",
        "self.matches('^(@(hourly|daily|weekly|monthly)|[^ ]+( +[^ ]+){4})$')",
        "use five cron fields, for example 30 2 * * *, or @hourly, @daily, @weekly or @monthly",
    ),
    rule(
        BS,
        "spec.keep",
        "(has(self.last) && self.last > 0) || (has(self.hourly) && self.hourly > 0) || (has(self.daily) && self.daily > 0) || (has(self.weekly) && self.weekly > 0)",
        "set last, hourly, daily or weekly; to keep only the newest backup, set last: 1",
    ),
    rule(BS, "spec.backup", RATE, RATE_MESSAGE).field(".bytesPerSecond"),
    rule(BS, "spec.backup.to", ONE_PLACE, ONE_PLACE_MESSAGE),
    rule(BS, "spec.backup.to.url", URL, URL_MESSAGE),
    //
    rule(RS, "", NAME, NAME_MESSAGE),
    rule(RS, "spec", "self == oldSelf", "a Restore cannot be changed; apply a new one with a different name"),
    rule(RS, "spec", RATE, RATE_MESSAGE).field(".bytesPerSecond"),
    rule(
        RS,
        "spec",
        "!has(self.newName) || !has(self.tables) || self.tables.size() <= 1",
        "newName applies to a single table; list only that table in tables",
    )
    .field(".newName"),
    rule(
        RS,
        "spec.replicationFactor",
        "self in [1, 3, 5, 7]",
        "use 1, 3, 5 or 7 (an even number tolerates no more failures than the odd number below it)",
    ),
    rule(
        RS,
        "spec.from",
        "has(self.time) ? !has(self.backup) && !has(self.id) && has(self.schedule) != has(self.place) : !has(self.schedule) && has(self.backup) != has(self.place) && has(self.place) == has(self.id)",
        "set either backup (the name of a Backup), or both place and id, or time with schedule or place",
    ),
    rule(
        RS,
        "spec.from.id",
        "self.matches('^[0-9]{8}-[0-9]{6}-[0-9a-f]{8}$')",
        "a backup id looks like 20270131-235959-0a1b2c3d; find it in status.backupId of a Backup, or \
         with `undb backup list PLACE`",
    ),
    rule(RS, "spec.from.place", ONE_PLACE, ONE_PLACE_MESSAGE),
    rule(RS, "spec.from.place.url", URL, URL_MESSAGE),
];

/// Kind, place, what to put there.
pub(crate) fn bounds() -> Vec<(&'static str, &'static str, Value)> {
    let text = |len_max: u32| json!({"minLength": 1, "maxLength": len_max});
    let table = json!({"maxLength": 63, "pattern": "^[a-z0-9]([-a-z0-9]*[a-z0-9])?$"});
    // An empty list would mean all, which is not what a template that found no table means.
    let tables = json!({"minItems": 1, "maxItems": 256, "x-kubernetes-list-type": "set"});
    // No part begins with a dot, so none leads out of the volume.
    let path = |len_max: u32| json!({"maxLength": len_max, "pattern": "^[A-Za-z0-9_][-A-Za-z0-9_.]*(/[A-Za-z0-9_][-A-Za-z0-9_.]*)*$"});
    let fresh = json!({"minimum": 1, "maximum": 315_576_000});
    vec![
        (BK, "spec.tables", tables.clone()),
        (BK, "spec.tables[]", table.clone()),
        (BK, "spec.freshForSeconds", fresh.clone()),
        (BK, "spec.to.claimName", text(253)),
        (BK, "spec.to.secretName", text(253)),
        (BK, "spec.to.encryption.secretName", text(253)),
        (BK, "spec.to.url", text(512)),
        // With room for what a schedule adds.
        (BK, "spec.to.path", path(512)),
        (BS, "spec.schedule", text(256)),
        (BS, "spec.backup.tables", tables.clone()),
        (BS, "spec.backup.tables[]", table.clone()),
        (BS, "spec.backup.freshForSeconds", fresh),
        (BS, "spec.backup.to.claimName", text(253)),
        (BS, "spec.backup.to.secretName", text(253)),
        (BS, "spec.backup.to.encryption.secretName", text(253)),
        (BS, "spec.backup.to.url", text(512)),
        (BS, "spec.backup.to.path", path(256)),
        (BS, "spec.backup.controlPlaneRef.name", text(40)),
        (RS, "spec.tables", tables),
        (RS, "spec.tables[]", table.clone()),
        (RS, "spec.newName", table),
        (RS, "spec.shards", json!({"minimum": 1, "maximum": 1024})),
        (RS, "spec.storeCluster", text(40)),
        (RS, "spec.from.backup", text(63)),
        (RS, "spec.from.id", text(64)),
        (RS, "spec.from.schedule", text(40)),
        (RS, "spec.from.place.claimName", text(253)),
        (RS, "spec.from.place.secretName", text(253)),
        (RS, "spec.from.place.encryption.secretName", text(253)),
        (RS, "spec.from.place.url", text(512)),
        (RS, "spec.from.place.path", path(512)),
    ]
}

/// Those that are always printed, and those of `-o wide`.
pub(crate) fn columns(kind: &str) -> (Vec<Value>, Vec<Value>) {
    let text = |name: &str, path: &str| column(name, "string", path);
    if kind == BS {
        let columns = vec![
            text("Schedule", ".spec.schedule"),
            column("Last-Whole", "date", ".status.lastSuccessfulTime"),
            text("Next", ".status.nextScheduleTime"),
            column("Kept", "integer", ".status.kept"),
        ];
        return (columns, vec![wide("Active", "string", ".status.active")]);
    }
    let mut columns = vec![
        text("Phase", ".status.phase"),
        column("Tables", "integer", ".status.tables"),
        text("Size", ".status.size"),
    ];
    columns.extend((kind == BK).then(|| text("Written", ".status.written")));
    columns.push(text("Speed", ".status.speed"));
    let more = vec![
        wide("Id", "string", ".status.backupId"),
        wide("Records", "integer", ".status.records"),
        wide("Attempts", "integer", ".status.attempts"),
    ];
    (columns, more)
}
