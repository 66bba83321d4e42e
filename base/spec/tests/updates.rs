//! What a manifest or an assignment does to an object that exists.

use undb_spec::{Assignment, Change, Object, Parsed, assign, differences, parse_yaml};

const TABLE: &str = "{ttlSeconds: 60, quota: {bytes: 1Gi}, changes: {retentionSeconds: 7200}}";

fn parsed(kind: &str, spec: &str) -> Parsed {
    let text = format!("apiVersion: undb.io/v1alpha1\nkind: {kind}\nmetadata: {{name: t}}\nspec: {spec}\n");
    parse_yaml(&text, "t.yaml").unwrap_or_else(|error| panic!("{error}")).remove(0)
}

fn assigned(object: &Object, line: &str) -> Result<Object, String> {
    let assignments = line.split(' ').map(str::parse).collect::<Result<Vec<Assignment>, _>>()?;
    assign(object, &assignments).map(|parsed| parsed.object).map_err(|error| error.to_string())
}

#[test]
fn omitted_settings_are_found_and_the_advice_removes_exactly_them() {
    let group = "{routers: ['h:1'], tenants: [a], limits: {streams: 5}, graceSeconds: 0}";
    let placed = "{storeCluster: fast, replication: {factor: 5}, splitPolicy: Never}";
    let tenant = "{tables: [a], limits: {tables: 3, shards: 9}, defaultQuota: {bytes: 1Gi}}";
    let migration = "{table: a, to: b, bytesPerSecond: 1Mi, window: '22:00-06:00', paused: true}";
    for (kind, old, new, advice) in [
        ("Table", TABLE, "{}", "ttlSeconds=0 changes=null quota.bytes=null"),
        (
            "Table",
            TABLE,
            "{ttlSeconds: 60, quota: {}, changes: {}}",
            "changes.retentionSeconds=86400 quota.bytes=null",
        ),
        ("Table", TABLE, "\n  quota:\n  changes:\n  ttlSeconds: 60", "changes=null quota.bytes=null"),
        ("Table", placed, "{}", "storeCluster=default replication.factor=3 splitPolicy=UnlessHeld"),
        (
            "Tenant",
            tenant,
            "{tables: [a], limits: {tables: 3}}",
            "defaultQuota.bytes=null limits.shards=null",
        ),
        ("RouterGroup", group, "{routers: ['h:1']}", "graceSeconds=null limits.streams=null tenants=[]"),
        ("TableMigration", migration, "{table: a, to: b, paused: true}", "bytesPerSecond=null window=null"),
    ] {
        let (old, new) = (parsed(kind, old).object, parsed(kind, new));
        let omitted = new.omissions(&old);
        let forms =
            omitted.iter().map(Change::explicit_form).map(|(field, value)| format!("{field}={value}"));
        assert_eq!(forms.collect::<Vec<_>>().join(" "), advice);
        assert_eq!(differences(&assigned(&old, advice).expect(advice), &new.object), []);
    }
}

#[test]
fn stated_removals_and_harmless_defaults_are_no_omissions() {
    for (old, new) in [
        (TABLE, "{ttlSeconds: 0, quota: null, changes: ~}"),
        (TABLE, "{ttlSeconds: 9, quota: {bytes: null}, changes: {retentionSeconds: 3600}}"),
        ("{deletionPolicy: Delete, replication: {minAvailable: 2}}", "{changes: {}}"),
        ("{}", "{replication: {factor: 5}}"),
    ] {
        assert_eq!(parsed("Table", new).omissions(&parsed("Table", old).object), [], "{new}");
    }
}

#[test]
fn an_assignment_changes_only_its_field() {
    let changed = |spec: &str, line: &str| {
        let old = parsed("Table", spec).object;
        let new = assigned(&old, line)?;
        Ok::<_, String>(differences(&old, &new).iter().map(Change::to_string).collect::<Vec<_>>().join("; "))
    };
    for (spec, line, expected) in [
        (TABLE, "spec.ttlSeconds=5", "spec.ttlSeconds: 60 -> 5"),
        (TABLE, "ttlSeconds=null", "spec.ttlSeconds: 60 -> 0"),
        (TABLE, "quota.softBytes=1Mi changes={}", "spec.quota.softBytes: unset -> 1Mi"),
        (TABLE, "storeCluster=no", "spec.storeCluster: default -> no"),
        (TABLE, "storeCluster=007", "spec.storeCluster: default -> 007"),
        ("{}", "changes={}", "spec.changes.retentionSeconds: unset -> 86400"),
        ("{}", "changes.retentionSeconds=null", ""),
    ] {
        assert_eq!(changed(spec, line).as_deref(), Ok(expected));
    }
    for (line, cause) in [
        ("ttlSeconds", "FIELD=VALUE"),
        ("quota=", "the value is missing"),
        ("qouta=null", "spec.qouta: unknown field"),
        ("ttlSeconds=1h", "write seconds"),
        ("quota.softBytes=2Gi", "spec.quota.softBytes: softBytes must not exceed"),
    ] {
        let message = changed(TABLE, line).expect_err(line);
        assert!(message.contains(cause), "{message}");
    }
}
