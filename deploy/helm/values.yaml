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
# After `watertable cluster rotate`, new pods also need a WATERTABLE_TOKEN in it: see docs/install.md.
# Empty: the chart makes one. Tools that only render charts, such as Argo CD, would make a new one each time: name your own.
existingSecret: ""

# A Secret of the type kubernetes.io/tls, for the names of the service and of the pods. Empty: no TLS.
tlsSecret: ""

# Where backups go. Without `location` or `claim`, the cluster can make no backups.
archive:
  # s3://BUCKET/PREFIX, or a directory of `extraVolumeMounts` that all pods share.
  location: ""
  # Instead of `location`: a PersistentVolumeClaim with the access mode ReadWriteMany.
  claim: ""
  # The source of the key that encrypts the archive, such as env:ARCHIVE_KEY with ARCHIVE_KEY in the Secret.
  key: ""
  s3:
    # Empty: AWS.
    endpoint: ""
    # Empty: us-east-1.
    region: ""
    # Empty: AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY in the Secret. `role`: the role of `serviceAccount`.
    credentials: ""

# `required`: no two pods run on one machine. `preferred` allows that, for trials.
antiAffinity: required

# Whether the pods must be spread evenly over three or more zones. From Kubernetes 1.35 on, each node also learns its zone,
# which a cluster of more than three nodes needs to spread the replicas of each partition.
zones: false

nodeSelector: {}
tolerations: []

serviceAccount:
  create: false
  # Empty: the name of the release if `create` is set, or else the namespace's default account.
  name: ""
  # For example eks.amazonaws.com/role-arn.
  annotations: {}

metrics:
  # Whether to make a PodMonitor for the Prometheus Operator. Its job is named "watertable", as deploy/alerts.yaml expects.
  podMonitor: false
  # A Secret whose `username` and `password` are the id and the secret of an access key that may read the metrics.
  keySecret: ""
  # The labels by which your Prometheus selects PodMonitors.
  labels: {}
  # With `tlsSecret`: how Prometheus verifies the nodes. Empty: by the ca.crt in that Secret, and the name of the service.
  tlsConfig: {}

podAnnotations: {}

# More volumes, their mounts, and more variables, as in a pod's specification.
extraVolumes: []
extraVolumeMounts: []
extraEnv: []

# More options of `watertable serve`.
extraArgs: []

# An upgrade is refused while a pod is not ready, because it would stop a second one. With this, it goes on but stops no pod:
# each pod gets the change when you delete it. Turn it off again once all pods are ready.
manualRestarts: false
