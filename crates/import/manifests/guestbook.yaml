# A front end with a leader and followers of Redis, as in the tutorials of Kubernetes.
apiVersion: apps/v1
kind: Deployment
metadata: {name: redis-leader}
spec:
  selector: {matchLabels: {app: redis-leader}}
  template:
    metadata: {labels: {app: redis-leader}}
    spec:
      containers:
      - name: leader
        image: redis:7.4
        resources: {requests: {cpu: 100m, memory: 100Mi}}
        ports: [{containerPort: 6379}]
---
apiVersion: v1
kind: Service
metadata: {name: redis-leader}
spec: {selector: {app: redis-leader}, ports: [{port: 6379}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: redis-follower}
spec:
  replicas: 2
  selector: {matchLabels: {app: redis-follower}}
  template:
    metadata: {labels: {app: redis-follower}}
    spec:
      containers:
      - name: follower
        image: redis:7.4
        args: [--replicaof, redis-leader.default.svc.cluster.local, "6379"]
        ports: [{containerPort: 6379}]
---
apiVersion: v1
kind: Service
metadata: {name: redis-follower}
spec: {selector: {app: redis-follower}, ports: [{port: 6379}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: frontend}
spec:
  replicas: 3
  selector: {matchLabels: {app: frontend}}
  template:
    metadata: {labels: {app: frontend}}
    spec:
      containers:
      - name: php
        image: example/guestbook:v5
        env:
        - {name: WRITE_HOST, value: redis-leader}
        - {name: READ_HOST, value: redis-follower}
        resources: {limits: {cpu: "0.5", memory: 128M}}
        ports: [{containerPort: 80}]
---
apiVersion: v1
kind: Service
metadata: {name: frontend}
spec: {type: LoadBalancer, selector: {app: frontend}, ports: [{port: 80}]}
