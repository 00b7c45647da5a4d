# Helpers shared by the shop's web services.

def python(program):
    """Runs PROGRAM.py: with the machine's Python, or on Kubernetes and Nomad in a container."""
    if var("platform", default = "icefield") == "icefield":
        return exec(["python3", program + ".py"], package = directory("."))
    return container("docker.io/library/python:3.13-slim", ["python3", "/shop/%s.py" % program], mounts = {"/shop": directory(".")})

def python_service(name, tier, replicas, uses = [], after = [], env = {}, volumes = {}, update = rolling(deadline = "30s")):
    """Runs NAME.py on the nodes of a tier, with a port, a health check and metrics. It starts after the services that it uses."""
    service(
        name,
        run = python(name),
        replicas = replicas,
        cpu = "200m",
        memory = "64MiB",
        ports = {"http": dynamic()},
        volumes = volumes,
        env = env,
        uses = uses,
        after = uses + after,
        require = {"tier": tier},
        prefer = [prefer("zone", "a", weight = 1)],
        spread = [spread("zone")],
        # Rebalancing moves it only for a real gain.
        move_cost = 5,
        health = http("/health", port = "http", interval = "1s"),
        update = update,
        metrics = http("/metrics", port = "http"),
        deadline = "100ms",
    )
