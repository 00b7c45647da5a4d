# The output of a Helm chart for PostgreSQL: two Services, a sidecar, a script and a test.
# Source: postgresql/templates/secret.yaml
apiVersion: v1
kind: Secret
metadata: {name: orders-postgresql, namespace: "orders"}
stringData: {postgres-password: hunter2}
---
# Source: postgresql/templates/empty.yaml
---
apiVersion: v1
kind: ConfigMap
metadata: {name: orders-scripts, namespace: orders}
data:
  00-init.sh: |
    #!/bin/sh
    psql -c "create database \"$POSTGRES_DB\""
---
apiVersion: v1
kind: Service
metadata: {name: orders-postgresql-hl, namespace: orders}
spec: {clusterIP: None, selector: {app: orders-postgresql}, ports: [{name: tcp-postgresql, port: 5432, targetPort: tcp-postgresql}]}
---
apiVersion: v1
kind: Service
metadata: {name: orders-postgresql, namespace: orders}
spec: {selector: {app: orders-postgresql}, ports: [{name: tcp-postgresql, port: 5432, targetPort: tcp-postgresql, nodePort: null}]}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: orders-postgresql, namespace: orders}
spec:
  serviceName: orders-postgresql-hl
  volumeClaimTemplates: [{metadata: {name: data}, spec: {resources: {requests: {storage: "8Gi"}}}}]
  selector: {matchLabels: {app: orders-postgresql}}
  template:
    metadata: {labels: {app: orders-postgresql}}
    spec:
      affinity:
        podAffinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
          - {weight: 1, podAffinityTerm: {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {app: orders-postgresql}}}}
      securityContext: {fsGroup: 1001, sysctls: []}
      hostNetwork: false
      containers:
      - name: postgresql
        image: docker.io/example/postgresql:17.2.0-debian-12-r3
        securityContext: {runAsUser: 1001, readOnlyRootFilesystem: true}
        env:
        - {name: PGDATA, value: /data/pg}
        - name: POSTGRES_PASSWORD
          valueFrom: {secretKeyRef: {name: orders-postgresql, key: postgres-password}}
        ports: [{name: tcp-postgresql, containerPort: 5432}]
        livenessProbe: &probe {exec: {command: [/bin/sh, -c, 'exec pg_isready -U "$USER"']}, initialDelaySeconds: 30, timeoutSeconds: 5, failureThreshold: 6}
        readinessProbe: *probe
        resources: {limits: {memory: 1.5Gi, ephemeral-storage: 2Gi}, requests: {cpu: 1}}
        volumeMounts:
        - {name: scratch, mountPath: /tmp, subPath: tmp}
        - {name: scripts, mountPath: /docker-entrypoint-initdb.d/}
        - {name: data, mountPath: /data}
      - {name: metrics, image: "example/postgres-exporter:0.16"}
      volumes:
      - {name: scratch, emptyDir: {}}
      - {name: scripts, configMap: {name: orders-scripts, defaultMode: 0755}}
---
apiVersion: v1
kind: Pod
metadata: {name: orders-test, annotations: {helm.sh/hook: test}}
spec: {containers: [{name: test, image: busybox}]}
