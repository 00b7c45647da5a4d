# A DNS server with ports of both protocols, a capability and secret files, like CoreDNS or Pi-hole.
apiVersion: v1
kind: ConfigMap
metadata: {name: resolver}
data:
  Corefile: |
    .:53 {
        forward . 9.9.9.9
    }
  hosts: "10.0.0.1 router\n"
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: resolver}
spec:
  replicas: 2
  selector: {matchLabels: {app: resolver}}
  template:
    metadata: {labels: {app: resolver}}
    spec:
      dnsPolicy: Default
      hostAliases: [{ip: 10.0.0.1, hostnames: [router]}]
      containers:
      - name: dns
        image: coredns/coredns:1.12.0
        workingDir: /etc/dns
        securityContext: {capabilities: {add: [NET_BIND_SERVICE]}}
        ports:
        - {name: dns, containerPort: 53, protocol: UDP}
        - {name: dns-tcp, containerPort: 53}
        - {name: ready, containerPort: 8181}
        livenessProbe: {httpGet: {path: /ready, port: 8181, scheme: HTTP}}
        resources: {limits: {memory: 170Mi}}
        volumeMounts: [{name: config, mountPath: /etc/dns}, {name: key, mountPath: /etc/key.pem, subPath: tls.key}, {name: labels, mountPath: /etc/pod}]
      volumes:
      - {name: config, projected: {sources: [{configMap: {name: resolver}}]}}
      - {name: key, secret: {secretName: dot}}
      - {name: labels, downwardAPI: {items: []}}
---
apiVersion: v1
kind: Service
metadata: {name: resolver}
spec: {type: LoadBalancer, selector: {app: resolver}, ports: [{name: dns, port: 53, protocol: UDP}, {name: dns-tcp, port: 53}]}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata: {name: resolver}
