# The number of nodes. Run `narun node remove` for a node before you lower it.
replicas: 3

image:
  # Required: where you have pushed the image from packaging/container.
  repository: ""
  # The default is the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# Whether the first pod creates a cluster if it has neither data nor a ticket. Set it to false to join an existing
# cluster.
founder: true
# The Secret whose key `ticket` admits new nodes. The default is the name of the StatefulSet with `-ticket`.
ticketSecret: ""

# Further options of `narun start`, such as ["--label", "zone=a"].
extraArgs: []

# narun creates cgroups and namespaces for its instances.
securityContext:
  privileged: true

storage:
  size: 20Gi
  # The default is the cluster's default class.
  className: ""

# The time for instances to move and stop.
terminationGracePeriodSeconds: 120

resources: {}
nodeSelector: {}
tolerations: []
