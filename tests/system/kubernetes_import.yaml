# Services on equal ports that find each other by Kubernetes' names. Each serves what its pod has set up.
apiVersion: v1
kind: List
items:
- {kind: ConfigMap, metadata: {name: settings}, data: {greeting: "hello\n"}}
- {kind: Service, metadata: {name: web}, spec: {selector: {app: web}, ports: [{port: 80, targetPort: http}]}}
- {kind: Service, metadata: {name: peers}, spec: {clusterIP: None, selector: {app: ring}}}
- kind: Job
  metadata: {generateName: migrate-, annotations: {helm.sh/hook: pre-install}}
  spec:
    template:
      spec:
        volumes: [{name: out, persistentVolumeClaim: {claimName: data}}]
        containers:
        - {name: main, image: busybox, command: [sh, -c, echo migrated > /out/state], volumeMounts: [{name: out, mountPath: /out}]}
- kind: Deployment
  metadata: {name: web}
  spec:
    template:
      metadata: {labels: {app: web}}
      spec:
        terminationGracePeriodSeconds: 1
        securityContext: {runAsUser: 1000}
        volumes:
        - {name: site, emptyDir: {}}
        - {name: data, persistentVolumeClaim: {claimName: data}}
        - {name: settings, configMap: {name: settings}}
        initContainers:
        - name: render
          image: busybox
          command: [sh, -c, cat /conf/* /data/state > /site/index.html]
          volumeMounts: [{name: site, mountPath: /site}, {name: data, mountPath: /data}, {name: settings, mountPath: /conf}]
        containers:
        - {name: main, image: busybox, command: [sleep, "9999"], readinessProbe: {tcpSocket: {port: 8080}}}
        - name: server
          image: busybox
          command: [httpd, -f, -p, "8080", -h, /www]
          ports: [{name: http, containerPort: 8080}]
          volumeMounts: [{name: site, mountPath: /www}]
- kind: StatefulSet
  metadata: {name: ring}
  spec:
    replicas: 2
    serviceName: peers
    template:
      metadata: {labels: {app: ring}}
      spec:
        terminationGracePeriodSeconds: 1
        containers:
        - name: main
          image: busybox
          command: [sh, -c, "echo $(NAME) > /index.html; exec httpd -f -p $(IP):8080 -h /"]
          env:
          - {name: NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
          - {name: IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
