load("lib/web.star", "web_service")
cluster("shop")
web_service("web", replicas = "3")
web_service("api_v2", replicas = 2)
# file: lib/web.star
def web_service(name, replicas):
    service(name,
        run = exec(["python3", "-m", "http.server", "$PORT_HTTP"]),
        replicas = replicas,
        ports = {"https": dynamic()},
    )
