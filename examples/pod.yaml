# The manifests for pod.rs. They need your image, and the Secret `shop`; see docs/pods.md.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: shop
spec:
  replicas: 3
  strategy:
    # A stopping pod always has a ready successor for its actors.
    rollingUpdate: { maxSurge: 1, maxUnavailable: 0 }
  selector:
    matchLabels: { app: shop }
  template:
    metadata:
      labels: { app: shop }
      annotations:
        prometheus.io/scrape: "true"
        prometheus.io/port: "9090"
        prometheus.io/path: /-/metrics
    spec:
      # 5 s for the routes, 10 s for running requests, and the rest for the handoff.
      terminationGracePeriodSeconds: 120
      containers:
        - name: shop
          image: registry.example/shop:1
          env:
            - name: NAMESPACE
              valueFrom: { fieldRef: { fieldPath: metadata.namespace } }
            - name: POD_IP
              valueFrom: { fieldRef: { fieldPath: status.podIP } }
            - { name: DATAD_CLUSTER, value: "shop-$(NAMESPACE)" }
            - { name: DATAD_SEED, value: "shop-peers.$(NAMESPACE).svc:8400" }
            # With IPv6: "[$(POD_IP)]:8400"
            - { name: DATAD_ADVERTISE, value: "$(POD_IP):8400" }
            - { name: DATAD_CLUSTER_KEY_FILE, value: "/etc/shop/key/cluster.key" }
            - { name: SHOP_PRICES, value: "/etc/shop/prices/prices.json" }
          ports:
            - { name: http, containerPort: 8080 }
            - { name: admin, containerPort: 9090 }
            - { name: peers, containerPort: 8400, protocol: UDP }
          startupProbe:
            httpGet: { path: /healthz, port: http }
            periodSeconds: 2
            failureThreshold: 60
          readinessProbe:
            httpGet: { path: /readyz, port: http }
            periodSeconds: 2
          livenessProbe:
            httpGet: { path: /healthz, port: http }
            timeoutSeconds: 5
          resources:
            requests: { cpu: 250m, memory: 256Mi }
          volumeMounts:
            - { name: key, mountPath: /etc/shop/key, readOnly: true }
            - { name: prices, mountPath: /etc/shop/prices, readOnly: true }
      volumes:
        - { name: key, secret: { secretName: shop } }
        - { name: prices, configMap: { name: shop-prices } }
---
# The seed: one name for the addresses of all pods.
apiVersion: v1
kind: Service
metadata:
  name: shop-peers
spec:
  clusterIP: None
  # A pod becomes ready only after it has found the others, or itself alone, under this name.
  publishNotReadyAddresses: true
  selector: { app: shop }
  ports:
    - { name: peers, port: 8400, protocol: UDP }
---
# Customers reach only the ready pods.
apiVersion: v1
kind: Service
metadata:
  name: shop
spec:
  selector: { app: shop }
  ports:
    - { name: http, port: 80, targetPort: http }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: shop
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { app: shop }
---
# Stands for a database.
apiVersion: v1
kind: ConfigMap
metadata:
  name: shop-prices
data:
  prices.json: '{"tea": 3}'
