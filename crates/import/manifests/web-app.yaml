# An application with a web process, a worker, a migration and a nightly job, like those of Rails or Django.
apiVersion: v1
kind: ConfigMap
metadata: {name: crm}
data: {QUEUE_URL: "redis://queue:6379/0", CURRENCY: $, WORKERS: "4"}
---
apiVersion: v1
kind: Secret
metadata: {name: crm-keys}
stringData: {SECRET_KEY: hunter2}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: 4
  minReadySeconds: 10
  strategy: {rollingUpdate: {maxUnavailable: 0, maxSurge: 50%}}
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      imagePullSecrets: [{name: registry}]
      topologySpreadConstraints: [{topologyKey: topology.kubernetes.io/zone, maxSkew: 1, whenUnsatisfiable: ScheduleAnyway}]
      containers:
      - name: web
        image: registry.example.com/crm:2026.12
        envFrom: [{configMapRef: {name: crm}}, {secretRef: {name: crm-keys}}]
        command: [gunicorn, --workers=$(WORKERS)]
        ports: [{name: http, containerPort: 8000}]
        livenessProbe: {httpGet: {path: up, port: http, httpHeaders: [{name: Host, value: crm.example.com}]}}
        lifecycle: {preStop: {exec: {command: [sh, -c, sleep 15]}}}
        resources: {limits: {memory: 1Gi}}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {selector: {app: web}, ports: [{port: 80, targetPort: http}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: worker}
spec:
  replicas: 2
  selector: {matchLabels: {app: worker}}
  template:
    metadata: {labels: {app: worker}}
    spec:
      containers:
      - name: worker
        image: registry.example.com/crm:2026.12
        envFrom: [{configMapRef: {name: crm}}, {secretRef: {name: crm-keys}}]
        args: [celery, worker]
        env: [{name: WORKERS, value: "16"}]
        resources: {limits: {memory: 2Gi}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: queue}
spec:
  selector: {matchLabels: {app: queue}}
  template:
    metadata: {labels: {app: queue}}
    spec:
      containers: [{name: redis, image: "redis:7.4", resources: {limits: {memory: 256Mi}}}]
---
apiVersion: v1
kind: Service
metadata: {name: queue}
spec: {selector: {app: queue}, ports: [{port: 6379}]}
---
apiVersion: batch/v1
kind: Job
metadata: {name: migrate}
spec:
  backoffLimit: 2
  activeDeadlineSeconds: 600
  template:
    spec:
      restartPolicy: Never
      containers: [{name: migrate, image: "registry.example.com/crm:2026.12", args: [migrate], envFrom: [{configMapRef: {name: crm}}]}]
---
apiVersion: batch/v1
kind: CronJob
metadata: {name: report}
spec:
  schedule: "@daily"
  timeZone: Europe/Berlin
  jobTemplate:
    spec:
      template:
        spec:
          restartPolicy: OnFailure
          containers: [{name: report, image: "curlimages/curl:8.11.1", args: ["https://crm.example.com/report"]}]
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: crm}
spec:
  tls: [{secretName: crm-tls}]
  rules:
  - host: crm.example.com
    http:
      paths:
      - {path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}
      - {path: "/v1(/|$)(.*)", pathType: ImplementationSpecific, backend: {service: {name: web, port: {number: 80}}}}
