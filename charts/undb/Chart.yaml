apiVersion: v2
name: undb
description: The UNDB operator, its custom resource definitions, and an optional initial database.
type: application
version: 0.1.2
appVersion: 0.1.2
kubeVersion: ">=1.33.0-0"
