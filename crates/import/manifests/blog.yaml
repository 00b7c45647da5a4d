# A blog with its database, claims and a password, like WordPress.
apiVersion: v1
kind: Secret
metadata: {name: mysql}
data: {password: aHVudGVyMg==}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: mysql}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 20Gi}}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: pages}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 5Gi}}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: blog-mysql}
spec:
  strategy: {type: Recreate}
  selector: {matchLabels: {app: blog-mysql}}
  template:
    metadata: {labels: {app: blog-mysql}}
    spec:
      containers:
      - name: mysql
        image: mysql:8.4
        env:
        - {name: MYSQL_DATABASE, value: blog}
        - name: MYSQL_ROOT_PASSWORD
          valueFrom: {secretKeyRef: {name: mysql, key: password}}
        ports: [{containerPort: 3306, name: mysql}]
        livenessProbe: {tcpSocket: {port: mysql}, initialDelaySeconds: 60}
        volumeMounts: [{name: data, mountPath: /var/lib/mysql}]
      volumes: [{name: data, persistentVolumeClaim: {claimName: mysql}}]
---
apiVersion: v1
kind: Service
metadata: {name: db}
spec: {clusterIP: None, selector: {app: blog-mysql}, ports: [{port: 3306}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: blog}
spec:
  selector: {matchLabels: {app: blog}}
  template:
    metadata: {labels: {app: blog}}
    spec:
      containers:
      - name: blog
        image: wordpress:6-apache
        env:
        - {name: WORDPRESS_DB_HOST, value: db}
        - {name: WORDPRESS_DB_NAME, value: blog}
        - name: WORDPRESS_DB_PASSWORD
          valueFrom: {secretKeyRef: {name: mysql, key: password}}
        ports: [{containerPort: 80}]
        volumeMounts: [{name: pages, mountPath: /var/www/html/}]
      volumes: [{name: pages, persistentVolumeClaim: {claimName: pages}}]
---
apiVersion: v1
kind: Service
metadata: {name: blog}
spec: {selector: {app: blog}, ports: [{port: 80}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: blog
  annotations: {cert-manager.io/cluster-issuer: letsencrypt, nginx.ingress.kubernetes.io/proxy-body-size: 64m}
spec:
  tls: [{hosts: [blog.example.com], secretName: blog-tls}]
  rules:
  - host: blog.example.com
    http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: blog, port: {number: 80}}}}]}
