# Before lowering it, take the last nodes out with `watertable cluster remove`.
replicas: 3

image:
  repository: watertable
  # Empty: the version of the chart.
  tag: ""

storage:
  size: 50Gi
  # Empty: the default class.
  class: ""

resources:
  requests: { cpu: 500m, memory: 1Gi }

# Memory for cached items, MiB. 0: it follows the pod's memory limit, or else the whole machine's memory.
cacheMib: 128

# A Secret with WATERTABLE_CLUSTER_SECRET (at least 32 characters) and WATERTABLE_ACCESS_KEY (ID:SECRET). All its entries
# become variables: WATERTABLE_ENCRYPTION_KEY=env:MASTER_KEY and MASTER_KEY turn on encryption at rest.
# Empty: the chart makes one. Tools that only render charts, such as Argo CD, would make a new one each time: name your own.
existingSecret: ""

# A Secret of the type kubernetes.io/tls, for the names of the service and of the pods. Empty: no TLS.
tlsSecret: ""

# More options of `watertable serve`.
extraArgs: ["--function-deny=metadata"]
