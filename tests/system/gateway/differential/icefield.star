cluster("c")
node("n1", cpu = 8, memory = "8GiB")

def python(name, program, **more):
    ports = {"http": dynamic(), "grpc": dynamic()}
    service(name, run = exec(["/usr/bin/python3", program]), ports = ports, health = tcp("http"), memory = "512MiB", **more)

python("plain", "origin.py", replicas = 2)
python("meshed", "origin.py", replicas = 2)
python("relay", "relay.py", uses = ["meshed"])

mesh(exclude = ["plain", "relay"])
allow("to-meshed", to = "meshed")
allow("to-plain", to = "meshed")

# With methods in the rule, the proxy of the callee parses each request too.
allow("relay", to = "meshed", methods = ["GET", "HEAD", "OPTIONS", "POST", "PROPFIND"])

for name, other in [("plain", "meshed"), ("meshed", "plain")]:
    gateway("to-" + name, http = dynamic(), trusted_proxies = ["127.7.7.7"], routes = [
        route("/*", to = name),
        route("/rpc/*", to = name + ":grpc"),
        route("/cookie", to = name, sticky = "cookie"),
        route("/ip", to = name, sticky = "ip"),
        # A gateway is stricter with all requests to a service that has a route with auth.
        route("/private", to = other, auth = forward_auth(other, path = "/check")),
    ])

gateway("hasty", http = dynamic(), idle_timeout = "1s", send_timeout = "1s", routes = [route("/*", to = "plain")])
