# Two namespaces with quotas and priorities, weighted routes of the Gateway API, and GPUs.
apiVersion: scheduling.k8s.io/v1
kind: PriorityClass
metadata: {name: serving}
value: 100000
---
apiVersion: v1
kind: ResourceQuota
metadata: {name: quota, namespace: ml}
spec: {hard: {requests.cpu: "32", requests.memory: 256Gi, pods: "20"}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: model, namespace: ml}
spec:
  selector: {matchLabels: {app: model}}
  template:
    metadata: {labels: {app: model}}
    spec:
      priorityClassName: serving
      runtimeClassName: kata
      tolerations: [{key: nvidia.com/gpu, operator: Exists}, {key: node.kubernetes.io/not-ready, operator: Exists}]
      affinity:
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms:
            - matchExpressions: [{key: accelerator, operator: In, values: [a100, h100]}, {key: generation, operator: Gt, values: ["3"]}, {key: tier, operator: NotIn, values: [test]}]
          preferredDuringSchedulingIgnoredDuringExecution: [{weight: 20, preference: {matchExpressions: [{key: spot, operator: NotIn, values: ["true"]}]}}]
      containers:
      - name: server
        image: example/inference:0.6
        resources: {limits: {nvidia.com/gpu: 1, memory: 24Gi}, requests: {cpu: "4"}}
        volumeMounts: [{name: shm, mountPath: /dev/shm}, {name: models, mountPath: /models}]
      volumes: [{name: shm, emptyDir: {medium: Memory}}, {name: models, nfs: {server: 10.0.0.5, path: /models}}]
---
apiVersion: v1
kind: Service
metadata: {name: model, namespace: ml}
spec: {selector: {app: model}, ports: [{name: http, port: 8000}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: chat-v1, namespace: front}
spec:
  selector: {matchLabels: {app: chat-v1}}
  template:
    metadata: {labels: {app: chat-v1}}
    spec:
      containers: [{name: chat, image: "example/chat:v1", env: [{name: MODEL_URL, value: "http://model.ml:8000/v1"}], resources: {limits: {memory: 256Mi}}}]
---
apiVersion: v1
kind: Service
metadata: {name: chat-v1, namespace: front}
spec: {selector: {app: chat-v1}, ports: [{port: 80, targetPort: 3000}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: chat-v2, namespace: front}
spec:
  selector: {matchLabels: {app: chat-v2}}
  template:
    metadata: {labels: {app: chat-v2}}
    spec:
      containers: [{name: chat, image: "example/chat:v2", env: [{name: MODEL_URL, value: "http://model.ml:8000/v1"}], resources: {limits: {memory: 256Mi}}}]
---
apiVersion: v1
kind: Service
metadata: {name: chat-v2, namespace: front}
spec: {selector: {app: chat-v2}, ports: [{port: 80, targetPort: 3000}]}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: chat, namespace: front}
spec:
  hostnames: [chat.example.com]
  rules:
  - backendRefs: [{name: chat-v1, port: 80, weight: 90}, {name: chat-v2, port: 80, weight: 10}]
  - matches: [{path: {type: Exact, value: /beta}, headers: [{name: x-staff, value: "1"}]}]
    backendRefs: [{name: chat-v2, port: 80}]
