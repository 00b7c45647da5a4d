cluster("shop")
service("web", run = exec(["./web"], package = "app"))
service("api", run = exec(["./api"], package = directory("../api")))
service("tool", run = exec(["./tool"], package = fetch("ftp://example.org/tool", sha256 = "12")))
