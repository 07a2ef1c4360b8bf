# A cluster of three nodes. First create its key and the admin token that all pods share:
#   datad-gossip keygen --out cluster.key && datad-gossip keygen --out admin.token
#   kubectl create secret generic datad-gossip --from-file=cluster.key --from-file=admin.token
# Clients in the cluster use http://datad-gossip:8400.
apiVersion: v1
kind: Service
metadata:
  name: datad-gossip
  labels: { app: datad-gossip }
spec:
  selector: { app: datad-gossip }
  # Since Kubernetes 1.35, this sends clients to a pod in their own zone while one is ready:
  # trafficDistribution: PreferSameZone
  ports:
    - { name: http, port: 8400 }
---
# DNS names for the pods. They must resolve early, because a new node is ready only once it has found another.
apiVersion: v1
kind: Service
metadata:
  name: datad-gossip-nodes
  labels: { app: datad-gossip }
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: { app: datad-gossip }
  ports:
    - { name: nodes, port: 8400, protocol: UDP }
---
# Evict one pod at a time, so that every key keeps a replica.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: datad-gossip
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { app: datad-gossip }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: datad-gossip
  labels: { app: datad-gossip }
spec:
  replicas: 3
  serviceName: datad-gossip-nodes
  # Nodes wait for each other before they are ready.
  podManagementPolicy: Parallel
  selector:
    matchLabels: { app: datad-gossip }
  template:
    metadata:
      labels: { app: datad-gossip }
    spec:
      # Must cover preStop, --drain-timeout and twice --shutdown-timeout.
      terminationGracePeriodSeconds: 300
      # Preferences, so that pods also start where nodes have no zone. A zonal volume ties a pod to its first zone, so
      # use DoNotSchedule if you have zones, and a storage class with `volumeBindingMode: WaitForFirstConsumer`.
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: { app: datad-gossip }
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: { app: datad-gossip }
      securityContext:
        runAsNonRoot: true
        runAsUser: 8400
        fsGroup: 8400
        # Otherwise every mount changes the mode of every cached file.
        fsGroupChangePolicy: OnRootMismatch
      containers:
        - name: node
          image: datad-gossip
          args:
            - serve
            - --name=$(NAME)
            # These addresses work for both IPv4 and IPv6 pods.
            - --listen=[$(ADDRESS)]:8400
            - --advertise=[$(ADDRESS)]:8400
            - --http=[::]:8400
            - --seed=datad-gossip-0.datad-gossip-nodes:8400,datad-gossip-1.datad-gossip-nodes:8400
            - --host-name=datad-gossip,datad-gossip.$(NAMESPACE),datad-gossip.$(NAMESPACE).svc,datad-gossip.$(NAMESPACE).svc.cluster.local
            - --cluster-key-file=/secrets/cluster.key
            - --shutdown-timeout=2m
            # With credentials for an origin, which includes ssh and S3, the pods start only if --auth is set too.
            - --git=https://{key}.git
          env:
            - name: NAME
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - name: ADDRESS
              valueFrom: { fieldRef: { fieldPath: status.podIP } }
            - name: NAMESPACE
              valueFrom: { fieldRef: { fieldPath: metadata.namespace } }
            # Since 1.35, Kubernetes copies this label from the node to the pod (PodTopologyLabelsAdmission). Before that,
            # run one StatefulSet per zone, with a nodeSelector and this label. Without it, the cluster has no zones.
            - name: DATAD_ZONE
              valueFrom: { fieldRef: { fieldPath: "metadata.labels['topology.kubernetes.io/zone']" } }
            # A variable, so that commands run by `kubectl exec` find the token too.
            - name: DATAD_ADMIN_TOKEN_FILE
              value: /secrets/admin.token
          # The memory limit determines how many git processes run at once, and how much memory each may use.
          resources:
            requests: { cpu: "1", memory: 4Gi }
            limits: { memory: 4Gi }
          ports:
            - { name: http, containerPort: 8400 }
            # UDP 8400 works without an entry; `kubectl apply` would merge two entries with the same number.
          # Services and ingresses still send clients to a deleted pod for a few seconds.
          lifecycle:
            preStop:
              exec: { command: [sleep, "10"] }
          readinessProbe:
            httpGet: { path: /-/readyz, port: http }
            periodSeconds: 5
          livenessProbe:
            httpGet: { path: /-/healthz, port: http }
            initialDelaySeconds: 30
            timeoutSeconds: 10
            failureThreshold: 6
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: data, mountPath: /data }
            - { name: secrets, mountPath: /secrets, readOnly: true }
      volumes:
        - name: secrets
          secret: { secretName: datad-gossip, defaultMode: 0440 }
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: 100Gi }
