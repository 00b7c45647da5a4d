# A Windows machine as a node. docs/windows.md walks through it.
cluster("office")

node("desk", address = "192.168.1.20", cpu = 4, memory = "8GiB", machine = wsl())

service("web", run = exec(["busybox", "httpd", "-f", "-p", "$PORT_HTTP"]), ports = {"http": fixed(8080)})
