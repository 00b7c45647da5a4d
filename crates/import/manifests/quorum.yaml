# Three members that know each other by name, like ZooKeeper, with a broker beside them.
apiVersion: v1
kind: Service
metadata: {name: zk-peers}
spec: {clusterIP: None, selector: {app: zk}, ports: [{name: server, port: 2888}, {name: election, port: 3888}]}
---
apiVersion: v1
kind: Service
metadata: {name: zk}
spec: {selector: {app: zk}, ports: [{name: client, port: 2181}]}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: zk}
spec: {maxUnavailable: 1, selector: {matchLabels: {app: zk}}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: zk}
spec:
  replicas: 3
  volumeClaimTemplates: [{metadata: {name: data}, spec: {resources: {requests: {storage: 10Gi}}}}]
  selector: {matchLabels: {app: zk}}
  template:
    metadata: {labels: {app: zk}}
    spec:
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
          - {topologyKey: kubernetes.io/hostname, labelSelector: {matchExpressions: [{key: app, operator: In, values: [zk]}]}}
      containers:
      - name: zk
        image: zookeeper:3.9
        command: [sh, -c, "ID=${HOSTNAME##*-} exec start --id=$ID"]
        env:
        - {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
        - {name: LOG, value: /logs/$(POD).log}
        - {name: FIRST, value: zk-0.zk-peers.default.svc.cluster.local}
        - {name: HEAP, valueFrom: {resourceFieldRef: {resource: limits.memory}}}
        resources: {limits: {memory: 1Gi}}
        volumeMounts: [{name: data, mountPath: /data}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: broker}
spec:
  replicas: 3
  selector: {matchLabels: {app: broker}}
  template:
    metadata: {labels: {app: broker}}
    spec:
      affinity:
        podAffinity:
          requiredDuringSchedulingIgnoredDuringExecution: [{topologyKey: topology.kubernetes.io/zone, labelSelector: {matchLabels: {app: zk}}}]
      containers:
      - name: broker
        image: apache/kafka:3.9.0
        env: [{name: KAFKA_ZOOKEEPER_CONNECT, value: "zk:2181"}, {name: log.dirs, value: /data}]
        resources: {limits: {memory: 4Gi}}
