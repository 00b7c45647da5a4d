# One small web server of each kind. `icefield dev examples/mixed` runs those that this machine can, and says what the others need.
# docs/drivers.md says when to choose which.

cluster("mixed")
node("laptop", cpu = 4, memory = "4GiB")

BUSYBOX = "docker.io/library/busybox:1.37"
HTTPD = ["httpd", "-f", "-p", "80", "-h", "/site"]
# Containers and virtual machines have their own addresses. This also opens their port on a free port of the node.
ON_NODE = {"http": dynamic()}

def web(name, run, memory, port = 80):
    service(name, run = run, memory = memory, ports = {"http": port}, health = http("/", port = "http"), stop_grace = "2s")

# An executable on the host, with a package of files.
web("package", exec(["python3", "-m", "http.server", "--bind", "$ICEFIELD_ADDRESS", "$PORT_HTTP"], package = directory("site")), "64MiB", dynamic())

# A Nix package.
web("closure", nix(nix_file("web.nix"), ["web"]), "64MiB", dynamic())

# An image, with Podman.
web("container", container(BUSYBOX, HTTPD, publish = ON_NODE, mounts = {"/site": directory("site")}, init = True), "32MiB")

# The same image in a virtual machine of its own, with QEMU.
web("machine", container(BUSYBOX, HTTPD, publish = ON_NODE, mounts = {"/site": directory("site")}, isolation = "vm"), "256MiB")

# A NixOS microVM. It downloads several hundred megabytes, so it is opt-in: -D nixos=yes
if var("nixos", default = "no") == "yes":
    web("nixos", microvm([nix_file("guest.nix")], publish = ON_NODE, persistent = False), "512MiB")
