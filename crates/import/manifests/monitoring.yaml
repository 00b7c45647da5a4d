# A Prometheus with its configuration and permissions, and an exporter on every node.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: prometheus}
rules: [{apiGroups: [""], resources: [pods], verbs: [list]}]
---
apiVersion: v1
kind: ConfigMap
metadata: {name: prometheus, namespace: monitoring}
data:
  prometheus.yml: |
    scrape_configs:
      - job_name: "nodes"
        static_configs: [{targets: ["exporter.monitoring.svc:9100"]}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: prometheus, namespace: monitoring}
spec:
  selector: {matchLabels: {app: prometheus}}
  template:
    metadata: {labels: {app: prometheus}}
    spec:
      serviceAccountName: prometheus
      containers:
      - name: prometheus
        image: quay.io/prometheus/prometheus:v3.1.0
        args: [--config.file=/etc/prometheus/prometheus.yml, --storage.tsdb.retention.time=15d]
        ports: [{name: web, containerPort: 9090}]
        readinessProbe: {httpGet: {path: /-/ready, port: web}}
        startupProbe: {httpGet: {path: /-/ready, port: web}, periodSeconds: 15, failureThreshold: 60}
        volumeMounts: [{name: config, mountPath: /etc/prometheus}]
      volumes: [{name: config, configMap: {name: prometheus}}]
---
apiVersion: v1
kind: Service
metadata: {name: prometheus, namespace: monitoring}
spec: {selector: {app: prometheus}, ports: [{port: 9090, targetPort: web}]}
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: exporter, namespace: monitoring}
spec:
  selector: {matchLabels: {app: exporter}}
  template:
    metadata: {labels: {app: exporter}, annotations: {prometheus.io/scrape: "true", prometheus.io/port: "9100"}}
    spec:
      hostNetwork: true
      hostPID: true
      priorityClassName: system-node-critical
      nodeSelector: {kubernetes.io/os: linux}
      tolerations: [{operator: Exists}]
      containers:
      - name: exporter
        image: quay.io/prometheus/node-exporter:v1.8.2
        args: ["--path.rootfs=/host", "--collector.filesystem.mount-points-exclude=^/(dev|proc)($|/)"]
        ports: [{name: metrics, containerPort: 9100}]
        resources: {limits: {memory: 180Mi}}
        volumeMounts: [{name: root, mountPath: /host/proc, readOnly: true}]
      volumes: [{name: root, hostPath: {path: /proc}}]
---
apiVersion: v1
kind: Service
metadata: {name: exporter, namespace: monitoring}
spec: {clusterIP: None, selector: {app: exporter}, ports: [{port: 9100}]}
