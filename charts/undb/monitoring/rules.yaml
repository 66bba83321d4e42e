# Alerting rules for UNDB. Each has a runbook section in docs/operate/alerts.md and test cases in tests/rules.yaml.
#
# - `namespace` and `control_plane` identify a cluster, so every aggregation and join keeps both.
# - Only the holder of the control lease reports shards and stores. A former holder reports NaN, which `max` ignores.
# - Every selector has job="undb", job="undb-operator" or resource_namespace!="". The chart replaces exactly these
#   texts to limit the rules to the namespaces of its release.
groups:
  - name: undb-critical
    interval: 15s
    rules:
      # Nothing is reported while the control lease changes hands, which is likely during an outage. The last known value
      # fills such a gap, so that `for` does not start again.
      - alert: UndbShardUnavailable
        expr: |
          last_over_time(
            max by (namespace, control_plane, store_cluster) (undb_control_shards{job="undb", state="unavailable"} >= 0)[1m:5s]
          ) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.control_plane }}: StoreCluster {{ $labels.store_cluster }} has unavailable shards ({{ $value }})."
          runbook_url: docs/operate/alerts.md#undbshardunavailable

      # The second part catches a lease that is lost again before its holder can report. Releases without
      # undb_build_info never report.
      - alert: UndbNoControlLease
        expr: |
          (
            group by (namespace, control_plane) (up{job="undb"} == 1)
              unless on (namespace, control_plane) undb_control_lease_held{job="undb"} == 1
          ) or (
            group by (namespace, control_plane) (
              max_over_time(undb_control_lease_held{job="undb"}[2m]) == 1
                and on (namespace, control_plane, instance) undb_build_info{job="undb"}
            ) unless on (namespace, control_plane) max_over_time(undb_control_cluster_level{job="undb"}[2m]) >= 0
          )
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.control_plane }}: no process holds the control lease, so nothing is repaired."
          runbook_url: docs/operate/alerts.md#undbnocontrollease

      - alert: UndbRoleDown
        expr: |
          max by (namespace, control_plane, cause) (undb_control_problems{job="undb", cause=~"router|access|proxy|graph"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.control_plane }}: the role {{ $labels.cause }} does not serve, so clients cannot connect."
          runbook_url: docs/operate/alerts.md#undbroledown

      - alert: UndbReplicasDiffer
        expr: |
          sum by (namespace, control_plane, instance) (increase(undb_store_replica_differences_total{job="undb"}[1h])) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.control_plane }}: {{ $labels.instance }} found replicas with different data."
          runbook_url: docs/operate/alerts.md#undbreplicasdiffer

      - alert: UndbDiskFull
        expr: |
          last_over_time(
            max by (namespace, control_plane, store_cluster) (undb_control_disk_full_stores{job="undb"} >= 0)[1m:5s]
          ) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.control_plane }}: StoreCluster {{ $labels.store_cluster }} has stores that refuse writes because a disk is full ({{ $value }})."
          runbook_url: docs/operate/alerts.md#undbdiskfull

      - alert: UndbCertificateExpiring
        expr: |
          min by (namespace, control_plane) (undb_tls_certificate_expiry_seconds{job="undb"}) - time() < 7 * 86400
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.control_plane }}: a TLS certificate expires within 7 days, or has expired."
          runbook_url: docs/operate/alerts.md#undbcertificateexpiring

      # The first part remembers a cluster for an hour after its targets have left service discovery. The second part
      # catches a scrape configuration that selects nothing. An operator without any database is not such a case.
      - alert: UndbMetricsAbsent
        expr: |
          (
            group by (namespace, control_plane) (present_over_time(up{job="undb"}[1h]))
              unless on (namespace, control_plane) up{job="undb"} == 1
          ) or (
            absent_over_time(up{job="undb"}[1h]) unless on () up{job="undb-operator"}
          )
        for: 3m
        labels: {severity: critical}
        annotations:
          summary: "{{ with $labels.namespace }}{{ . }}/{{ $labels.control_plane }}{{ else }}UNDB{{ end }}: Prometheus cannot scrape any process."
          runbook_url: docs/operate/alerts.md#undbmetricsabsent

  - name: undb-warning
    interval: 1m
    rules:
      # A planned restart has the cause `maintenance`, and a table that is being created has `starting`.
      - alert: UndbUnhealthy
        expr: |
          max by (namespace, control_plane, cause) (undb_control_problems{job="undb", cause!~"maintenance|starting"}) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.control_plane }}: the cluster is not healthy, and the cause is {{ $labels.cause }}."
          runbook_url: docs/operate/alerts.md#undbunhealthy

      - alert: UndbHealthWarning
        expr: |
          max by (namespace, control_plane) (undb_control_warnings{job="undb"}) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.control_plane }}: `undb status` has warnings ({{ $value }})."
          runbook_url: docs/operate/alerts.md#undbhealthwarning

      - alert: UndbShardUnderReplicated
        expr: |
          max by (namespace, control_plane, store_cluster) (undb_control_under_replicated_shards{job="undb"}) > 0
            unless on (namespace, control_plane, store_cluster) undb_control_restarting_stores{job="undb"} > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.control_plane }}: StoreCluster {{ $labels.store_cluster }} has shards that lack a replica ({{ $value }})."
          runbook_url: docs/operate/alerts.md#undbshardunderreplicated

      - alert: UndbProcessDown
        expr: |
          max by (namespace, control_plane, instance) (up{job="undb"}) == 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.control_plane }}: Prometheus cannot scrape {{ $labels.instance }}."
          runbook_url: docs/operate/alerts.md#undbprocessdown

      - alert: UndbClusterFrozen
        expr: |
          max by (namespace, control_plane) (undb_control_mode{job="undb", mode="frozen"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.control_plane }}: the cluster is frozen, so drains, moves and splits wait."
          runbook_url: docs/operate/alerts.md#undbclusterfrozen

      - alert: UndbShardCannotSplit
        expr: |
          max by (namespace, control_plane, store_cluster) (undb_control_overdue_shards{job="undb"} >= 0) > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.control_plane }}: StoreCluster {{ $labels.store_cluster }} has large or busy shards whose tables do not split ({{ $value }})."
          runbook_url: docs/operate/alerts.md#undbshardcannotsplit

      - alert: UndbStoreClusterFillingUp
        expr: |
          min by (namespace, control_plane, store_cluster) (undb_planner_days_until_full{job="undb"}) < 14
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.control_plane }}: StoreCluster {{ $labels.store_cluster }} is forecast to be full in {{ $value | printf \"%.1f\" }} days."
          runbook_url: docs/operate/alerts.md#undbstoreclusterfillingup

      - alert: UndbDiskAlmostFull
        expr: |
          max by (namespace, control_plane, store_cluster) (undb_control_disk_usage_max_ratio{job="undb"}) > 0.85
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.control_plane }}: a disk of StoreCluster {{ $labels.store_cluster }} is {{ $value | humanizePercentage }} full."
          runbook_url: docs/operate/alerts.md#undbdiskalmostfull

      # The limit is lifted and imposed again as garbage collection works, so single samples would miss it.
      - alert: UndbWritesThrottled
        expr: |
          max by (namespace, control_plane, instance) (max_over_time(undb_store_gc_write_limit_bytes{job="undb"}[2m])) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.control_plane }}: {{ $labels.instance }} slows writes because garbage collection is behind."
          runbook_url: docs/operate/alerts.md#undbwritesthrottled

      - alert: UndbColdBackupLagging
        expr: |
          max by (namespace, control_plane) (undb_meta_cold_backup_lag_seconds{job="undb"}) > 30
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.control_plane }}: the SQL copy of the metadata is {{ $value | humanizeDuration }} behind."
          runbook_url: docs/operate/alerts.md#undbcoldbackuplagging

      - alert: UndbLinkStopped
        expr: |
          max by (namespace, control_plane, table, site) (undb_link_stopped{job="undb"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.control_plane }}: table {{ $labels.table }} receives no changes from site {{ $labels.site }}."
          runbook_url: docs/operate/alerts.md#undblinkstopped

      - alert: UndbLinkLagging
        expr: |
          max by (namespace, control_plane, table, site) (undb_link_lag_seconds{job="undb"}) > 60
            unless max by (namespace, control_plane, table, site) (undb_link_stopped{job="undb"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.control_plane }}: table {{ $labels.table }} is {{ $value | humanizeDuration }} behind site {{ $labels.site }}."
          runbook_url: docs/operate/alerts.md#undblinklagging

      # The operator keeps the gauges of a deleted schedule until it restarts. `unless` leaves them out.
      - alert: UndbBackupStale
        expr: |
          max by (namespace, schedule) (label_replace(
            undb_backup_fresh_until_timestamp_seconds{resource_namespace!=""} < time()
              unless undb_backup_schedule_seen_timestamp_seconds{resource_namespace!=""} < time() - 300,
            "namespace", "$1", "resource_namespace", "(.+)"
          ))
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.namespace }}: the backup schedule {{ $labels.schedule }} has no fresh backup."
          runbook_url: docs/operate/alerts.md#undbbackupstale

      # The gauge grows for as long as a step is blocked. It stops changing if the StoreCluster is deleted.
      - alert: UndbRollingUpdateBlocked
        expr: |
          max by (namespace, store_cluster) (label_replace(
            undb_operator_disruption_blocked_seconds{resource_namespace!=""} > 3600
              and changes(undb_operator_disruption_blocked_seconds{resource_namespace!=""}[10m]) > 0,
            "namespace", "$1", "resource_namespace", "(.+)"
          ))
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.namespace }}: StoreCluster {{ $labels.store_cluster }} has waited for over an hour to stop a store."
          runbook_url: docs/operate/alerts.md#undbrollingupdateblocked

      - alert: UndbOperatorDown
        expr: |
          group by (namespace) (present_over_time(up{job="undb-operator"}[1h]))
            unless on (namespace) undb_operator_lease_held{job="undb-operator"} == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.namespace }}: no replica of the UNDB operator is the leader."
          runbook_url: docs/operate/alerts.md#undboperatordown
