cluster("shop")
pool("control", count = 3, base = kubernetes_control_plane("k8s:6443"))
pool("workers", labels = {"node-role.kubernetes.io/worker": ""}, join = kubernetes("other:6443"))
