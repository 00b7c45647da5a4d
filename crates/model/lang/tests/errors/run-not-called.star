cluster("shop")
service("web", run = exec, ports = {"http": dynamic})
