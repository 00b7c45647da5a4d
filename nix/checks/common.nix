# Three machines behind NixOS's firewall, each with a server and an agent. A test's script begins with `formCluster`.
{ config, lib, ... }:
let
  urlOf = node: "https://${node.networking.primaryIPAddress}:7700";
in
{
  nodes = lib.genAttrs [ "n1" "n2" "n3" ] (
    name:
    { config, nodes, ... }:
    {
      virtualisation.memorySize = 2048;
      virtualisation.diskSize = 8192;
      nix.settings.substituters = lib.mkForce [ ];
      services.icefield = {
        enable = true;
        openFirewall = true;
        address = config.networking.primaryIPAddress;
        servers = map urlOf (lib.attrValues nodes);
        server.enable = true;
        server.newCluster = name == "n1";
        server.joinTokenFile = lib.mkIf (name != "n1") "/root/server-token";
        agent.enable = true;
        agent.joinTokenFile = "/root/agent-token";
      };
    }
  );

  _module.args.formCluster = ''
    import json

    def status():
        return json.loads(n1.execute("icefield status --json")[1])

    def join(node, role, arguments):
        token = n1.succeed(f"icefield auth join-token create {arguments}").strip()
        node.succeed(f"umask 077; echo '{token}' >/root/{role}-token; systemctl restart icefield-{role}")

    start_all()
    n1.wait_until_succeeds("icefield login ${urlOf config.nodes.n1} </var/lib/icefield/server/admin-token")
    for node in [n2, n3]:
        join(node, "server", "--as-server")
        n1.wait_until_succeeds(f"icefield cluster member list | grep {node.name}")
    for node in [n1, n2, n3]:
        join(node, "agent", f"--node {node.name}")
    retry(lambda _: len(status()["nodes"]) == 3)
  '';
}
