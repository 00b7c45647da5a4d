# The output of `kubectl get all,configmap -o yaml`, with defaults, status and the objects that controllers have made.
apiVersion: v1
kind: List
items:
- apiVersion: apps/v1
  kind: Deployment
  metadata: {name: wiki, namespace: docs, uid: "1", generation: 7, annotations: {deployment.kubernetes.io/revision: "7"}}
  spec:
    replicas: 2
    progressDeadlineSeconds: 600
    strategy: {type: RollingUpdate, rollingUpdate: {maxSurge: 25%, maxUnavailable: 25%}}
    template: &template
      metadata: {creationTimestamp: null, labels: {app: wiki}}
      spec:
        containers:
        - name: wiki
          image: ghcr.io/example/wiki:2.5
          imagePullPolicy: IfNotPresent
          envFrom: [{secretRef: {name: wiki}}]
          ports: [{containerPort: 3000, protocol: TCP}]
          livenessProbe: {failureThreshold: 3, httpGet: {path: /healthz, port: 3000, scheme: HTTP}, periodSeconds: 10, successThreshold: 1, timeoutSeconds: 1}
          resources: {}
          terminationMessagePath: /dev/termination-log
        dnsPolicy: ClusterFirst
        restartPolicy: Always
        schedulerName: default-scheduler
        securityContext: {}
        terminationGracePeriodSeconds: 30
  status: {availableReplicas: 2}
- apiVersion: apps/v1
  kind: ReplicaSet
  metadata: {name: wiki-5d9c7, namespace: docs, ownerReferences: [{kind: Deployment, name: wiki, controller: true}]}
  spec: {replicas: 2, template: *template}
- apiVersion: v1
  kind: Service
  metadata: {name: wiki, namespace: docs}
  spec: {clusterIP: 10.96.4.17, type: ClusterIP, selector: {app: wiki}, ports: [{port: 80, protocol: TCP, targetPort: 3000}]}
- apiVersion: v1
  kind: Service
  metadata: {name: search, namespace: docs}
  spec: {type: ExternalName, externalName: search.example.com}
- apiVersion: v1
  kind: ConfigMap
  metadata: {name: kube-root-ca.crt, namespace: docs}
  data: {ca.crt: a certificate}
