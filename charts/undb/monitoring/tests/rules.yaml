# Test cases for `promtool test rules`, which .ci/monitoring runs. Every alert has a firing and a quiet case.
# Series have one value per minute. The cluster a/undb has the fault, and a/other and b/undb share its Prometheus.
rule_files: [../rules.yaml]
evaluation_interval: 1m
tests:
  - name: An election is quiet, an outage pages, and a former holder of the lease hides nothing
    interval: 1m
    input_series:
      - series: 'undb_control_shards{job="undb", namespace="a", control_plane="undb", store_cluster="fast", state="unavailable", instance="new"}'
        values: 0 5 0 0 2 2 2 0
      - series: 'undb_control_shards{job="undb", namespace="a", control_plane="undb", store_cluster="fast", state="unavailable", instance="old"}'
        values: NaN NaN NaN NaN NaN NaN NaN NaN
      - series: 'undb_control_shards{job="undb", namespace="b", control_plane="undb", store_cluster="fast", state="unavailable"}'
        values: 0x7
      - series: 'undb_control_shards{job="undb", namespace="b", control_plane="undb", store_cluster="fast", state="creating"}'
        values: 4x7
    alert_rule_test:
      - {alertname: UndbShardUnavailable, eval_time: 1m, exp_alerts: []}
      - {alertname: UndbShardUnavailable, eval_time: 2m, exp_alerts: []}
      - alertname: UndbShardUnavailable
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: critical, namespace: a, control_plane: undb, store_cluster: fast}
            exp_annotations:
              summary: "a/undb: StoreCluster fast has unavailable shards (2)."
              runbook_url: docs/operate/alerts.md#undbshardunavailable
      - {alertname: UndbShardUnavailable, eval_time: 7m, exp_alerts: []}

  - name: A restart of the only router is quiet, its absence pages, and a missing planner does not
    interval: 1m
    input_series:
      - series: 'undb_control_problems{job="undb", namespace="a", control_plane="undb", cause="router", instance="new"}'
        values: 0 1 0 0 1 1 1 0
      - series: 'undb_control_problems{job="undb", namespace="a", control_plane="undb", cause="router", instance="old"}'
        values: NaN NaN NaN NaN NaN NaN NaN NaN
      - series: 'undb_control_problems{job="undb", namespace="a", control_plane="undb", cause="planner"}'
        values: 1x7
    alert_rule_test:
      - {alertname: UndbRoleDown, eval_time: 1m, exp_alerts: []}
      - {alertname: UndbRoleDown, eval_time: 3m, exp_alerts: []}
      - alertname: UndbRoleDown
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: critical, namespace: a, control_plane: undb, cause: router}
            exp_annotations:
              summary: "a/undb: the role router does not serve, so clients cannot connect."
              runbook_url: docs/operate/alerts.md#undbroledown
      - {alertname: UndbRoleDown, eval_time: 7m, exp_alerts: []}

  - name: A lasting problem warns, and a long rolling update does not
    interval: 1m
    input_series:
      - series: 'undb_control_problems{job="undb", namespace="a", control_plane="undb", cause="planner"}'
        values: 1x20
      - series: 'undb_control_problems{job="undb", namespace="a", control_plane="undb", cause="maintenance"}'
        values: 1x20
      - series: 'undb_control_problems{job="undb", namespace="a", control_plane="undb", cause="starting"}'
        values: 1x20
    alert_rule_test:
      - {alertname: UndbUnhealthy, eval_time: 14m, exp_alerts: []}
      - alertname: UndbUnhealthy
        eval_time: 16m
        exp_alerts:
          - exp_labels: {severity: warning, namespace: a, control_plane: undb, cause: planner}
            exp_annotations:
              summary: "a/undb: the cluster is not healthy, and the cause is planner."
              runbook_url: docs/operate/alerts.md#undbunhealthy

  - name: A lasting warning of the verdict fires, although a former holder reports NaN
    interval: 1m
    input_series:
      - series: 'undb_control_warnings{job="undb", namespace="a", control_plane="undb", instance="new"}'
        values: 2x35
      - series: 'undb_control_warnings{job="undb", namespace="a", control_plane="undb", instance="old"}'
        values: _x28 NaN NaN NaN NaN NaN
    alert_rule_test:
      - {alertname: UndbHealthWarning, eval_time: 29m, exp_alerts: []}
      - alertname: UndbHealthWarning
        eval_time: 31m
        exp_alerts:
          - exp_labels: {severity: warning, namespace: a, control_plane: undb}
            exp_annotations:
              summary: "a/undb: `undb status` has warnings (2)."
              runbook_url: docs/operate/alerts.md#undbhealthwarning

  - name: Another cluster's lease does not count, and neither does a dead holder
    interval: 1m
    input_series:
      - series: 'up{job="undb", namespace="a", control_plane="undb"}'
        values: 1x9
      - series: 'undb_control_lease_held{job="undb", namespace="a", control_plane="undb", instance="first"}'
        values: 1 0 0 0 0 0 0 0 0 0
      - series: 'undb_control_lease_held{job="undb", namespace="a", control_plane="undb", instance="second"}'
        values: 0 0 1 1 stale
      - series: 'up{job="undb", namespace="a", control_plane="other"}'
        values: 1x9
      - series: 'undb_control_lease_held{job="undb", namespace="a", control_plane="other"}'
        values: 1x9
      - series: 'up{job="undb", namespace="b", control_plane="undb"}'
        values: 1x9
      - series: 'undb_control_lease_held{job="undb", namespace="b", control_plane="undb"}'
        values: 1x9
    alert_rule_test:
      - {alertname: UndbNoControlLease, eval_time: 1m, exp_alerts: []}
      - {alertname: UndbNoControlLease, eval_time: 3m, exp_alerts: []}
      - alertname: UndbNoControlLease
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: critical, namespace: a, control_plane: undb}
            exp_annotations:
              summary: "a/undb: no process holds the control lease, so nothing is repaired."
              runbook_url: docs/operate/alerts.md#undbnocontrollease

  - name: A lease that is never held for long enough to report pages
    interval: 1m
    input_series:
      - series: 'up{job="undb", namespace="a", control_plane="undb"}'
        values: 1x9
      - series: 'undb_build_info{job="undb", namespace="a", control_plane="undb", level="1"}'
        values: 1x9
      - series: 'undb_control_lease_held{job="undb", namespace="a", control_plane="undb"}'
        values: 1 1 1 0 1 0 1 0 1 0
      - series: 'undb_control_cluster_level{job="undb", namespace="a", control_plane="undb"}'
        values: 1 1 1 NaN NaN NaN NaN NaN NaN NaN
    alert_rule_test:
      - {alertname: UndbNoControlLease, eval_time: 2m, exp_alerts: []}
      - {alertname: UndbNoControlLease, eval_time: 4m, exp_alerts: []}
      - alertname: UndbNoControlLease
        eval_time: 8m
        exp_alerts:
          - exp_labels: {severity: critical, namespace: a, control_plane: undb}
            exp_annotations:
              summary: "a/undb: no process holds the control lease, so nothing is repaired."
              runbook_url: docs/operate/alerts.md#undbnocontrollease

  - name: A change of the holder does not delay the page for an outage
    interval: 1m
    input_series:
      - series: 'undb_control_shards{job="undb", namespace="a", control_plane="undb", store_cluster="fast", state="unavailable", instance="old"}'
        values: 0 2 NaN NaN
      - series: 'undb_control_shards{job="undb", namespace="a", control_plane="undb", store_cluster="fast", state="unavailable", instance="new"}'
        values: _ _ _ 2
    alert_rule_test:
      - alertname: UndbShardUnavailable
        eval_time: 2m
        exp_alerts:
          - exp_labels: {severity: critical, namespace: a, control_plane: undb, store_cluster: fast}
            exp_annotations:
              summary: "a/undb: StoreCluster fast has unavailable shards (2)."
              runbook_url: docs/operate/alerts.md#undbshardunavailable

  - name: A difference pages for an hour
    interval: 1m
    input_series:
      - series: 'undb_store_replica_differences_total{job="undb", namespace="a", control_plane="undb", instance="s1"}'
        values: 0x4 1x70
      - series: 'undb_store_replica_differences_total{job="undb", namespace="b", control_plane="undb", instance="s1"}'
        values: 0x75
    alert_rule_test:
      - {alertname: UndbReplicasDiffer, eval_time: 4m, exp_alerts: []}
      - alertname: UndbReplicasDiffer
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: critical, namespace: a, control_plane: undb, instance: s1}
            exp_annotations:
              summary: "a/undb: s1 found replicas with different data."
              runbook_url: docs/operate/alerts.md#undbreplicasdiffer
      - {alertname: UndbReplicasDiffer, eval_time: 70m, exp_alerts: []}

  - name: A disk that stays full pages
    interval: 1m
    input_series:
      - series: 'undb_control_disk_full_stores{job="undb", namespace="a", control_plane="undb", store_cluster="fast"}'
        values: 0 1 0 1 1
      - series: 'undb_control_disk_full_stores{job="undb", namespace="b", control_plane="undb", store_cluster="fast"}'
        values: 0x4
    alert_rule_test:
      - {alertname: UndbDiskFull, eval_time: 2m, exp_alerts: []}
      - alertname: UndbDiskFull
        eval_time: 4m
        exp_alerts:
          - exp_labels: {severity: critical, namespace: a, control_plane: undb, store_cluster: fast}
            exp_annotations:
              summary: "a/undb: StoreCluster fast has stores that refuse writes because a disk is full (1)."
              runbook_url: docs/operate/alerts.md#undbdiskfull

  - name: A shard that may not split warns after an hour
    interval: 1m
    input_series:
      - series: 'undb_control_overdue_shards{job="undb", namespace="a", control_plane="undb", store_cluster="fast"}'
        values: 0 1x70
      - series: 'undb_control_overdue_shards{job="undb", namespace="b", control_plane="undb", store_cluster="fast"}'
        values: 1x30 0x40
    alert_rule_test:
      - {alertname: UndbShardCannotSplit, eval_time: 59m, exp_alerts: []}
      - alertname: UndbShardCannotSplit
        eval_time: 62m
        exp_alerts:
          - exp_labels: {severity: warning, namespace: a, control_plane: undb, store_cluster: fast}
            exp_annotations:
              summary: "a/undb: StoreCluster fast has large or busy shards whose tables do not split (1)."
              runbook_url: docs/operate/alerts.md#undbshardcannotsplit

  - name: The earliest certificate counts from 7 days before its expiry
    interval: 1m
    input_series:
      - series: 'undb_tls_certificate_expiry_seconds{job="undb", namespace="a", control_plane="undb", instance="s1"}'
        values: 605100x9
      - series: 'undb_tls_certificate_expiry_seconds{job="undb", namespace="a", control_plane="undb", instance="s2"}'
        values: 7000000x9
      - series: 'undb_tls_certificate_expiry_seconds{job="undb", namespace="b", control_plane="undb"}'
        values: 7000000x9
    alert_rule_test:
      - {alertname: UndbCertificateExpiring, eval_time: 4m, exp_alerts: []}
      - alertname: UndbCertificateExpiring
        eval_time: 8m
        exp_alerts:
          - exp_labels: {severity: critical, namespace: a, control_plane: undb}
            exp_annotations:
              summary: "a/undb: a TLS certificate expires within 7 days, or has expired."
              runbook_url: docs/operate/alerts.md#undbcertificateexpiring

  - name: A cluster fails its scrapes, and then leaves service discovery
    interval: 1m
    input_series:
      - series: 'up{job="undb", namespace="a", control_plane="undb", instance="s1"}'
        values: 0x19 stale
      - series: 'up{job="undb", namespace="a", control_plane="undb", instance="s2"}'
        values: 1x9 0x9 stale
      - series: 'up{job="undb", namespace="b", control_plane="undb"}'
        values: 1x90
    alert_rule_test:
      - {alertname: UndbMetricsAbsent, eval_time: 9m, exp_alerts: []}
      - alertname: UndbMetricsAbsent
        eval_time: 13m
        exp_alerts:
          - exp_labels: {severity: critical, namespace: a, control_plane: undb}
            exp_annotations:
              summary: "a/undb: Prometheus cannot scrape any process."
              runbook_url: docs/operate/alerts.md#undbmetricsabsent
      - alertname: UndbMetricsAbsent
        eval_time: 70m
        exp_alerts:
          - exp_labels: {severity: critical, namespace: a, control_plane: undb}
            exp_annotations:
              summary: "a/undb: Prometheus cannot scrape any process."
              runbook_url: docs/operate/alerts.md#undbmetricsabsent
      - {alertname: UndbMetricsAbsent, eval_time: 90m, exp_alerts: []}

  - name: Nothing has ever been scraped
    interval: 1m
    input_series:
      - series: 'up{job="node"}'
        values: 1x5
    alert_rule_test:
      - {alertname: UndbMetricsAbsent, eval_time: 2m, exp_alerts: []}
      - alertname: UndbMetricsAbsent
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: critical, job: undb}
            exp_annotations:
              summary: "UNDB: Prometheus cannot scrape any process."
              runbook_url: docs/operate/alerts.md#undbmetricsabsent

  - name: An operator has no database yet
    interval: 1m
    input_series:
      - series: 'up{job="undb-operator", namespace="ops"}'
        values: 1x10
    alert_rule_test:
      - {alertname: UndbMetricsAbsent, eval_time: 10m, exp_alerts: []}

  - name: Only a restart in the same StoreCluster excuses a missing replica
    interval: 1m
    input_series:
      - series: 'undb_control_under_replicated_shards{job="undb", namespace="a", control_plane="undb", store_cluster="fast"}'
        values: 3x50
      - series: 'undb_control_restarting_stores{job="undb", namespace="a", control_plane="undb", store_cluster="fast"}'
        values: 1x29 0x20
      - series: 'undb_control_restarting_stores{job="undb", namespace="a", control_plane="undb", store_cluster="slow"}'
        values: 1x50
      - series: 'undb_control_restarting_stores{job="undb", namespace="a", control_plane="other", store_cluster="fast"}'
        values: 1x50
      - series: 'undb_control_restarting_stores{job="undb", namespace="b", control_plane="undb", store_cluster="fast"}'
        values: 1x50
    alert_rule_test:
      - {alertname: UndbShardUnderReplicated, eval_time: 29m, exp_alerts: []}
      - {alertname: UndbShardUnderReplicated, eval_time: 44m, exp_alerts: []}
      - alertname: UndbShardUnderReplicated
        eval_time: 45m
        exp_alerts:
          - exp_labels: {severity: warning, namespace: a, control_plane: undb, store_cluster: fast}
            exp_annotations:
              summary: "a/undb: StoreCluster fast has shards that lack a replica (3)."
              runbook_url: docs/operate/alerts.md#undbshardunderreplicated

  - name: A restart is quiet, and a process that stays down warns
    interval: 1m
    input_series:
      - series: 'up{job="undb", namespace="a", control_plane="undb", instance="m1"}'
        values: 0x9 1 0x20
    alert_rule_test:
      - {alertname: UndbProcessDown, eval_time: 20m, exp_alerts: []}
      - alertname: UndbProcessDown
        eval_time: 26m
        exp_alerts:
          - exp_labels: {severity: warning, namespace: a, control_plane: undb, instance: m1}
            exp_annotations:
              summary: "a/undb: Prometheus cannot scrape m1."
              runbook_url: docs/operate/alerts.md#undbprocessdown

  - name: The mode steady is quiet, and frozen warns
    interval: 1m
    input_series:
      - series: 'undb_control_mode{job="undb", namespace="a", control_plane="undb", mode="steady"}'
        values: 1x9 0x9
      - series: 'undb_control_mode{job="undb", namespace="a", control_plane="undb", mode="frozen"}'
        values: 0x9 1x9
      - series: 'undb_control_mode{job="undb", namespace="b", control_plane="undb", mode="frozen"}'
        values: 0x19
    alert_rule_test:
      - {alertname: UndbClusterFrozen, eval_time: 9m, exp_alerts: []}
      - alertname: UndbClusterFrozen
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: warning, namespace: a, control_plane: undb}
            exp_annotations:
              summary: "a/undb: the cluster is frozen, so drains, moves and splits wait."
              runbook_url: docs/operate/alerts.md#undbclusterfrozen

  - name: No growth and no forecast are quiet, and a near date warns
    interval: 1m
    input_series:
      - series: 'undb_planner_days_until_full{job="undb", namespace="a", control_plane="undb", store_cluster="fast"}'
        values: 15x4 9.5x70
      - series: 'undb_planner_days_until_full{job="undb", namespace="a", control_plane="other", store_cluster="fast"}'
        values: Inf _ _ _ Inf _ _ _ Inf _ _ _ Inf _ _ _ Inf _ _ _ Inf _ _ _ Inf _ _ _ Inf _ _ _ Inf _ _ _ Inf _ _ _ Inf _ _ _ Inf _ _ _ Inf _ _ _ Inf _ _ _ Inf _ _ _ Inf _ _ _ Inf _ _ _ Inf _ _ _
      - series: 'undb_planner_days_until_full{job="undb", namespace="b", control_plane="undb", store_cluster="fast"}'
        values: NaN _ _ _ NaN _ _ _ NaN _ _ _ NaN _ _ _ NaN _ _ _ NaN _ _ _ NaN _ _ _ NaN _ _ _ NaN _ _ _ NaN _ _ _ NaN _ _ _ NaN _ _ _ NaN _ _ _ NaN _ _ _ NaN _ _ _ NaN _ _ _ NaN _ _ _ NaN _ _ _
    alert_rule_test:
      - {alertname: UndbStoreClusterFillingUp, eval_time: 64m, exp_alerts: []}
      - alertname: UndbStoreClusterFillingUp
        eval_time: 65m
        exp_alerts:
          - exp_labels: {severity: warning, namespace: a, control_plane: undb, store_cluster: fast}
            exp_annotations:
              summary: "a/undb: StoreCluster fast is forecast to be full in 9.5 days."
              runbook_url: docs/operate/alerts.md#undbstoreclusterfillingup

  - name: A peak before garbage collection is quiet, and lasting usage warns
    interval: 1m
    input_series:
      - series: 'undb_control_disk_usage_max_ratio{job="undb", namespace="a", control_plane="undb", store_cluster="fast"}'
        values: 0.9x9 0.7x9 0.88x20
    alert_rule_test:
      - {alertname: UndbDiskAlmostFull, eval_time: 19m, exp_alerts: []}
      - alertname: UndbDiskAlmostFull
        eval_time: 35m
        exp_alerts:
          - exp_labels: {severity: warning, namespace: a, control_plane: undb, store_cluster: fast}
            exp_annotations:
              summary: "a/undb: a disk of StoreCluster fast is 88% full."
              runbook_url: docs/operate/alerts.md#undbdiskalmostfull

  - name: A burst is quiet, and a limit that keeps returning warns
    interval: 1m
    input_series:
      - series: 'undb_store_gc_write_limit_bytes{job="undb", namespace="a", control_plane="undb", instance="s1"}'
        values: 1000x4 0x14 1000 0 1000 0 1000 0 1000 0 1000 0 1000 0 1000 0 1000 0 1000
    alert_rule_test:
      - {alertname: UndbWritesThrottled, eval_time: 19m, exp_alerts: []}
      - alertname: UndbWritesThrottled
        eval_time: 36m
        exp_alerts:
          - exp_labels: {severity: warning, namespace: a, control_plane: undb, instance: s1}
            exp_annotations:
              summary: "a/undb: s1 slows writes because garbage collection is behind."
              runbook_url: docs/operate/alerts.md#undbwritesthrottled

  - name: A slow write is quiet, and an unreachable database warns
    interval: 1m
    input_series:
      - series: 'undb_meta_cold_backup_lag_seconds{job="undb", namespace="a", control_plane="undb", instance="m1"}'
        values: 5x9 0+60x10
      - series: 'undb_meta_cold_backup_lag_seconds{job="undb", namespace="a", control_plane="undb", instance="m2"}'
        values: 0x20
    alert_rule_test:
      - {alertname: UndbColdBackupLagging, eval_time: 9m, exp_alerts: []}
      - alertname: UndbColdBackupLagging
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, namespace: a, control_plane: undb}
            exp_annotations:
              summary: "a/undb: the SQL copy of the metadata is 10m 0s behind."
              runbook_url: docs/operate/alerts.md#undbcoldbackuplagging

  - name: An idle link and a short interruption are quiet, and a stopped link does not also warn of its lag
    interval: 1m
    input_series:
      - series: 'undb_link_lag_seconds{job="undb", namespace="a", control_plane="undb", site="west", table="idle"}'
        values: 4x20
      - series: 'undb_link_stopped{job="undb", namespace="a", control_plane="undb", site="west", table="idle"}'
        values: 0x16 1 1 0 0
      - series: 'undb_link_lag_seconds{job="undb", namespace="a", control_plane="undb", site="west", table="slow"}'
        values: 0+30x20
      - series: 'undb_link_stopped{job="undb", namespace="a", control_plane="undb", site="west", table="slow"}'
        values: 0x20
      - series: 'undb_link_lag_seconds{job="undb", namespace="a", control_plane="undb", site="west", table="cut"}'
        values: 0+60x20
      - series: 'undb_link_stopped{job="undb", namespace="a", control_plane="undb", site="west", table="cut"}'
        values: 0 1x19
    alert_rule_test:
      - {alertname: UndbLinkStopped, eval_time: 4m, exp_alerts: []}
      - {alertname: UndbLinkLagging, eval_time: 4m, exp_alerts: []}
      - alertname: UndbLinkStopped
        eval_time: 18m
        exp_alerts:
          - exp_labels: {severity: warning, namespace: a, control_plane: undb, table: cut, site: west}
            exp_annotations:
              summary: "a/undb: table cut receives no changes from site west."
              runbook_url: docs/operate/alerts.md#undblinkstopped
      - alertname: UndbLinkLagging
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, namespace: a, control_plane: undb, table: slow, site: west}
            exp_annotations:
              summary: "a/undb: table slow is 10m 0s behind site west."
              runbook_url: docs/operate/alerts.md#undblinklagging

  - name: A stale schedule warns under its own namespace, and a deleted one does not
    interval: 1m
    input_series:
      - series: 'undb_backup_fresh_until_timestamp_seconds{job="undb-operator", namespace="ops", resource_namespace="a", schedule="nightly"}'
        values: 1200x40
      - series: 'undb_backup_schedule_seen_timestamp_seconds{job="undb-operator", namespace="ops", resource_namespace="a", schedule="nightly"}'
        values: 0+60x40
      - series: 'undb_backup_fresh_until_timestamp_seconds{job="undb-operator", namespace="ops", resource_namespace="b", schedule="nightly"}'
        values: 90000x40
      - series: 'undb_backup_schedule_seen_timestamp_seconds{job="undb-operator", namespace="ops", resource_namespace="b", schedule="nightly"}'
        values: 0+60x40
      - series: 'undb_backup_fresh_until_timestamp_seconds{job="undb-operator", namespace="ops", resource_namespace="a", schedule="deleted"}'
        values: 1200x40
      - series: 'undb_backup_schedule_seen_timestamp_seconds{job="undb-operator", namespace="ops", resource_namespace="a", schedule="deleted"}'
        values: 60x40
    alert_rule_test:
      - {alertname: UndbBackupStale, eval_time: 20m, exp_alerts: []}
      - alertname: UndbBackupStale
        eval_time: 40m
        exp_alerts:
          - exp_labels: {severity: warning, namespace: a, schedule: nightly}
            exp_annotations:
              summary: "a: the backup schedule nightly has no fresh backup."
              runbook_url: docs/operate/alerts.md#undbbackupstale

  - name: A backup script on a machine reports through a text file
    interval: 1m
    input_series:
      - series: 'undb_backup_fresh_until_timestamp_seconds{job="node", resource_namespace="a", schedule="cron"}'
        values: 1200x40
    alert_rule_test:
      - {alertname: UndbBackupStale, eval_time: 20m, exp_alerts: []}
      - alertname: UndbBackupStale
        eval_time: 40m
        exp_alerts:
          - exp_labels: {severity: warning, namespace: a, schedule: cron}
            exp_annotations:
              summary: "a: the backup schedule cron has no fresh backup."
              runbook_url: docs/operate/alerts.md#undbbackupstale

  - name: An hour of waiting warns, and a deleted StoreCluster does not
    interval: 1m
    input_series:
      - series: 'undb_operator_disruption_blocked_seconds{job="undb-operator", namespace="ops", resource_namespace="a", store_cluster="fast"}'
        values: 0+60x70
      - series: 'undb_operator_disruption_blocked_seconds{job="undb-operator", namespace="ops", resource_namespace="b", store_cluster="fast"}'
        values: 5000x70
    alert_rule_test:
      - {alertname: UndbRollingUpdateBlocked, eval_time: 59m, exp_alerts: []}
      - alertname: UndbRollingUpdateBlocked
        eval_time: 62m
        exp_alerts:
          - exp_labels: {severity: warning, namespace: a, store_cluster: fast}
            exp_annotations:
              summary: "a: StoreCluster fast has waited for over an hour to stop a store."
              runbook_url: docs/operate/alerts.md#undbrollingupdateblocked

  - name: An operator is scaled to zero while another release's operator runs
    interval: 1m
    input_series:
      - series: 'up{job="undb-operator", namespace="ops"}'
        values: 1x19 stale
      - series: 'undb_operator_lease_held{job="undb-operator", namespace="ops"}'
        values: 1x19 stale
      - series: 'up{job="undb-operator", namespace="other"}'
        values: 1x40
      - series: 'undb_operator_lease_held{job="undb-operator", namespace="other"}'
        values: 1x40
    alert_rule_test:
      - {alertname: UndbOperatorDown, eval_time: 19m, exp_alerts: []}
      - alertname: UndbOperatorDown
        eval_time: 31m
        exp_alerts:
          - exp_labels: {severity: warning, namespace: ops}
            exp_annotations:
              summary: "ops: no replica of the UNDB operator is the leader."
              runbook_url: docs/operate/alerts.md#undboperatordown
