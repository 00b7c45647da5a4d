# Three nodes form a cluster, and the firewall lets logs and commands through.
{ formCluster, hostPkgs, ... }:
let
  file = hostPkgs.writeTextDir "icefield.star" ''
    cluster("test")
    for name in ["n1", "n2", "n3"]:
        node(name, cpu = 1, memory = "1GiB")
    service("hello", run = exec(["sh", "-c", "echo hello; exec sleep inf"]), replicas = 3, spread = [spread("node", max = 1)])
  '';
in
{
  testScript = formCluster + ''
    n1.succeed("icefield apply --yes ${file}")
    for index in range(3):
        n1.wait_until_succeeds(f"icefield logs hello/{index} | grep hello")
        n1.succeed(f"icefield exec hello/{index} -- true")
  '';
}
