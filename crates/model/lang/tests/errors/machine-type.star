cluster("shop")
pool("web", machine = hetzner(type = "cx322", location = "fsn1"))
pool("new", cpu = 2, memory = "4GiB", machine = aws(type = "m99.large"))
pool("k", join = kubernetes("k8s:6443", token = "abcdef.0123456789abcdef"))
