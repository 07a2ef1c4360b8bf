# Required: where you pushed the image from ops/release, such as registry.example/datad-gossip:VERSION.
image: ""
# Names of Secrets for that registry.
imagePullSecrets: []

# The Secret with cluster.key and admin.token. Default: the name of the release.
secret: ""
# Nodes with different cluster names never join each other, so do not change it later. Default: RELEASE.NAMESPACE.
cluster: ""

# Required: git, mirrors or both.
sources:
  # A URL template, such as https://github.com/{key}.git. If keys choose the host, as in https://{key}.git, set `allow`.
  git: ""
  # Values of --mirror, such as pypi=https://python.example or files=s3://bucket/path.
  mirrors: []
  # The keys that may be fetched, such as our-org/*. It applies to mirrors too, so add pypi/* for one. Default: all.
  allow: []
  # A Secret whose entry `credentials` is the file for --origin-credentials.
  credentialsSecret: ""

replicas:
  # At least 2, because a new node is ready only once it has met another.
  pods: 3
  perKey: 2

# The volume of each pod. Kubernetes rejects later changes.
storage:
  size: 100Gi
  # Default: the default storage class.
  className: ""

tokens:
  # A Secret with the files `rules` and `tokens`; see docs/security.md. Without it, anyone who can connect can read all data.
  secret: ""

tls:
  # A Secret with tls.crt and tls.key, to serve HTTPS. Traffic between nodes is always encrypted.
  secret: ""

monitoring:
  # Creates a PodMonitor for the Prometheus Operator. With TLS, the certificate must be valid for RELEASE.NAMESPACE.svc.
  enabled: false
  # The labels by which your Prometheus selects PodMonitors.
  labels: {}
  # With tokens: a Secret whose entry `token` has the right `monitor`.
  tokenSecret: ""
  # With TLS and a private CA: a Secret with ca.crt.
  caSecret: ""

# The memory limit determines how many git processes run at once, and how much memory each may use.
resources:
  requests: { cpu: "1", memory: 4Gi }
  limits: { memory: 4Gi }

# Other settings from docs/settings.md, such as --host-name=cache.example for an ingress.
extraArgs: []
# Environment variables, written as in a pod.
extraEnv: []
