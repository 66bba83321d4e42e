# A Prometheus configuration for the three machines of docs/operate/deploy-on-machines.md.
# On Kubernetes, use the chart's PodMonitor instead. See docs/operate/monitoring.md.
global:
  scrape_interval: 15s           # with a longer interval, an outage can take more than two minutes to page
rule_files: [rules.yaml]
scrape_configs:
  # The rules and dashboards need this job name. `namespace` and `control_plane` together identify one UNDB cluster,
  # so give each cluster its own pair. Any names will do.
  - job_name: undb
    static_configs:
      - labels: {namespace: production, control_plane: undb, component: meta}
        targets: ["10.0.0.1:9101", "10.0.0.2:9101", "10.0.0.3:9101"]
      - labels: {namespace: production, control_plane: undb, component: control}
        targets: ["10.0.0.1:9102", "10.0.0.2:9102", "10.0.0.3:9102"]
      - labels: {namespace: production, control_plane: undb, component: routing}
        targets: ["10.0.0.1:9103", "10.0.0.2:9103", "10.0.0.3:9103"]
      - labels: {namespace: production, control_plane: undb, component: access}
        targets: ["10.0.0.1:9104", "10.0.0.2:9104", "10.0.0.3:9104"]
      - labels: {namespace: production, control_plane: undb, component: store}
        targets: ["10.0.0.1:9105", "10.0.0.2:9105", "10.0.0.3:9105"]
      - labels: {namespace: production, control_plane: undb, component: proxy}
        targets: ["10.0.0.1:9106", "10.0.0.2:9106", "10.0.0.3:9106"]
