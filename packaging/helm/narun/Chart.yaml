apiVersion: v2
name: narun
description: A cluster of narun nodes, which run services, jobs, schedules and workflows
type: application
version: 0.14.0
appVersion: "0.14.0"
kubeVersion: ">=1.25.0-0"
