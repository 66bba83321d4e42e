apiVersion: v2
name: undb-crds
description: Upgrades the resource definitions of UNDB, which Helm does not do for those that the chart undb brings. Uninstalling it keeps them.
type: application
version: 0.1.2
appVersion: 0.1.2
kubeVersion: ">=1.33.0-0"
