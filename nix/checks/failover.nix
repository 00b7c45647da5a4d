# A nixos() service fails over when its node crashes. Nothing can be built within a test, so the spec names its closure.
{ formCluster, hostPkgs, ... }:
let
  module = ''{ services.nginx.enable = true; services.nginx.virtualHosts.web.locations."/".return = "200 hello"; }'';
  container = (hostPkgs.nixos [ ../container.nix (import (builtins.toFile "web.nix" module)) ]).icefieldContainer;
  node.machine = { cpu = "1"; memory = "1GiB"; };

  spec = hostPkgs.writers.writeJSON "spec.json" {
    schema = 1;
    cluster = "test";
    nodes = { n2 = node; n3 = node; };
    services.web.replicas = 1;
    services.web.unit = {
      cpu = "100m";
      memory = "512MiB";
      ports.http.fixed = 80;
      run = {
        kind = "nixos";
        modules = [ { name = "web"; text = module; } ];
        publish.http.port = 8080;
        ephemeral = true;
        closures.x86_64-linux = container;
      };
    };
  };
in
{
  defaults.virtualisation.additionalPaths = [ spec ];

  testScript = formCluster + ''
    def serving_node():
        for replica in status()["services"][0]["replicas"]:
            if replica["state"] == "healthy":
                if n1.execute(f"curl -sm 5 {replica['node']}:8080")[1] == "hello":
                    return replica["node"]

    n1.succeed("icefield apply --yes ${spec}")
    first = serving_node()
    {"n2": n2, "n3": n3}[first].crash()
    retry(lambda _: serving_node() not in [None, first])
  '';
}
