# A whole Kubernetes cluster on NixOS. docs/kubernetes.md walks through it.
cluster("pods")

endpoint = var("endpoint", default = "10.0.0.2:6443")

pool("control", base = kubernetes_control_plane(endpoint))
pool("workers", count = var("count", default = 3), labels = {"disk": "ssd"}, join = kubernetes(endpoint))
