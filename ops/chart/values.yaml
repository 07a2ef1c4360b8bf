# In labels, annotations and nodeSelector, and in the value of a variable or toleration, integers and booleans become strings.
# Quote anything that YAML would alter, such as "1.10", "007" or "yes". Values are not evaluated as templates.
#
# As a subchart, this accepts `enabled` for a dependency's `condition`. It accepts any `global` values but reads none, so set
# imagePullSecrets and storage.className here. Helm 4 drops a null in the parent's own values.yaml; pass it with --values.

# Required: where you pushed the image from ops/release, such as registry.example/datad-gossip:VERSION.
image: ""
# Always, IfNotPresent or Never. Default: Kubernetes chooses by the tag.
imagePullPolicy: ""
# Secrets for that registry, each as NAME or as { name: NAME }.
imagePullSecrets: []

# The name of the objects, for a subchart whose parent uses that of the release. Changing it creates a new, empty cluster.
fullnameOverride: ""

# The Secret with cluster.key and admin.token. Default: fullnameOverride, or else the name of the release.
secret: ""
# Nodes with different cluster names never join each other, so do not change it later. Default: NAME.NAMESPACE, with the
# name of the objects.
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
  # Default: the default storage class. "-" selects volumes without a class.
  className: ""
  # Of the volume claims.
  labels: {}
  annotations: {}

# The Service for clients. Its port also serves the admin API.
service:
  # ClusterIP, NodePort or LoadBalancer. Before you use the last two, set tokens.secret and tls.secret; see docs/kubernetes.md.
  type: ClusterIP
  port: 8400
  labels: {}
  annotations: {}
  # With NodePort or LoadBalancer. Default: Kubernetes picks one.
  nodePort: null
  # With NodePort or LoadBalancer: Cluster or Local. Local keeps the addresses of clients, for limits and logs.
  externalTrafficPolicy: ""
  # With LoadBalancer: the networks that may connect, such as 10.0.0.0/8. Default: all.
  loadBalancerSourceRanges: []
  loadBalancerClass: ""
  loadBalancerIP: ""

serviceAccount:
  create: false
  # The account to create, or an existing one. Default: the name of the objects with `create`, otherwise `default`.
  name: ""
  # Of the account that the chart creates.
  labels: {}
  annotations: {}
  # Mounts the account's API token. The program does not need it.
  automount: false

tokens:
  # A Secret with the files `rules` and `tokens`; see docs/security.md. Without it, anyone who can connect can read all data.
  # With credentials for an origin, which includes ssh and S3, the chart needs it, or --auth in extraArgs.
  secret: ""

tls:
  # A Secret with tls.crt and tls.key, to serve HTTPS. Traffic between nodes is always encrypted.
  secret: ""

monitoring:
  # Creates a PodMonitor for the Prometheus Operator. With TLS, the certificate must be valid for NAME.NAMESPACE.svc.
  enabled: false
  # The labels by which your Prometheus selects PodMonitors.
  labels: {}
  # With tokens: a Secret whose entry `token` has the right `monitor`.
  tokenSecret: ""
  # With TLS and a private CA: a Secret with ca.crt.
  caSecret: ""

# The memory limit determines how many git processes run at once, and how much memory each may use.
# Your values are merged over these, so set the request and the limit together.
resources:
  requests: { cpu: "1", memory: 4Gi }
  limits: { memory: 4Gi }

# Other settings from docs/settings.md, such as --host-name=cache.example for an ingress.
extraArgs: []
# Must cover 10 s, --drain-timeout and twice --shutdown-timeout, for which the chart's default is 2m.
terminationGracePeriodSeconds: 300
# Environment variables, written as in a pod.
extraEnv: []
# ConfigMaps and Secrets with variables, written as `envFrom` in a pod.
extraEnvFrom: []
# Written as in a pod. `volumes` and `volumeMounts`, the names in `helm create`, work too.
extraVolumes: []
extraVolumeMounts: []

# For all objects and pods, but not volume claims. No value replaces app.kubernetes.io/name or app.kubernetes.io/instance.
commonLabels: {}
# For all objects, but not pods and volume claims.
commonAnnotations: {}
podLabels: {}
podAnnotations: {}

# Scheduling, written as in a pod.
nodeSelector: {}
tolerations: []
affinity: {}
priorityClassName: ""
# Replaces the default, which prefers to spread over zones and machines. An entry without labelSelector selects these pods.
topologySpreadConstraints: []

# These are merged over the defaults, and null removes a default.
# Defaults: runAsNonRoot; 8400 as runAsUser, runAsGroup and fsGroup; fsGroupChangePolicy OnRootMismatch; seccomp RuntimeDefault.
podSecurityContext: {}
# Defaults: no privilege escalation, a read-only root file system, and no capabilities.
securityContext: {}
