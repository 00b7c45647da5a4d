cluster("machines")
base("std", image = var("format", default = "qcow2"), modules = [nix_file("boots.nix")])
pool("web", count = 3, base = "std", cpu = 4, memory = "8GiB")
for vmm in ["qemu", "firecracker"]:
    service(vmm, run = microvm([nix_file("boots.nix")], vmm = vmm, persistent = False), memory = "512MiB")
service("persistent", run = microvm([nix_file("boots.nix")]))
