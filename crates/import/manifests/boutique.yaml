# Small services that call each other by gRPC, like the demonstrations of service meshes.
apiVersion: apps/v1
kind: Deployment
metadata: {name: catalog}
spec:
  selector: {matchLabels: {app: catalog}}
  template:
    metadata: {labels: {app: catalog}}
    spec:
      terminationGracePeriodSeconds: 5
      securityContext: {runAsUser: 1000, runAsGroup: 1000, runAsNonRoot: true, fsGroup: 1000}
      containers:
      - name: server
        image: registry.example.com/boutique/catalog:v0.10
        securityContext: {readOnlyRootFilesystem: true, privileged: false, capabilities: {drop: [ALL]}}
        args: [--key=$(KEY)]
        ports: [{containerPort: 3550}]
        env: [{name: PORT_GRPC, value: "3550"}, {name: KEY, valueFrom: {secretKeyRef: {name: api, key: key}}}]
        readinessProbe: {grpc: {port: 3550}, periodSeconds: 5}
        livenessProbe: {grpc: {port: 3550}}
        resources: {requests: {cpu: 100m, memory: 64Mi}, limits: {cpu: 200m, memory: 128Mi}}
---
apiVersion: v1
kind: Service
metadata: {name: catalog}
spec: {selector: {app: catalog}, ports: [{name: grpc, port: 3550}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: checkout}
spec:
  selector: {matchLabels: {app: checkout}}
  template:
    metadata: {labels: {app: checkout}}
    spec:
      terminationGracePeriodSeconds: 5
      securityContext: {runAsUser: 1000, runAsGroup: 1000, runAsNonRoot: true, fsGroup: 1000}
      containers:
      - name: server
        image: registry.example.com/boutique/checkout:v0.10
        securityContext: {readOnlyRootFilesystem: true, privileged: false, capabilities: {drop: [ALL]}}
        ports: [{containerPort: 8080}]
        env: [{name: CATALOG_ADDR, value: "catalog:3550"}, {name: MAIL_ADDR, value: "mail.other.svc:5000"}]
        readinessProbe: {grpc: {port: 8080}, periodSeconds: 5}
        livenessProbe: {grpc: {port: 8080}}
        resources: {requests: {cpu: 100m, memory: 64Mi}, limits: {cpu: 200m, memory: 128Mi}}
      initContainers: [{name: wait, image: "busybox:1.37"}]
---
apiVersion: v1
kind: Service
metadata: {name: checkout}
spec: {selector: {app: checkout}, ports: [{name: grpc, port: 5050, targetPort: 8080}]}
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata: {name: checkout}
spec:
  scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: checkout}
  minReplicas: 2
  maxReplicas: 10
  metrics: [{type: Resource, resource: {name: cpu, target: {type: Utilization, averageUtilization: 70}}}]
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: deny-all}
spec: {podSelector: {}}
