# A system whose agent cannot start is rolled back by the timer.
{ config, formCluster, hostPkgs, lib, ... }:
let
  good = config.nodes.n3.system.build.toplevel;
  bad = config.nodes.n3.specialisation.bad.configuration.system.build.toplevel;
  file = hostPkgs.writeTextDir "icefield.star" ''
    cluster("test")
    base("bad", system = "${bad}", update = rolling(healthy_for = "5s", deadline = "4m"))
    node("n3", base = "bad", cpu = 1, memory = "1GiB")
  '';
in
{
  nodes.n3 = {
    system.switch.enable = true;
    boot.loader.grub.enable = false;
    specialisation.bad.configuration.systemd.services.icefield-agent.script = lib.mkForce "sleep inf";
  };

  testScript = formCluster + ''
    n3.succeed("nix-env --profile /nix/var/nix/profiles/system --set ${good}")
    n1.succeed("icefield apply --yes --no-wait ${file}")
    n3.wait_until_succeeds("test /run/current-system -ef ${bad}")
    n3.wait_until_succeeds("test /run/current-system -ef ${good}")
    n3.succeed("journalctl -u icefield-rollback | grep 'was not confirmed'")
    n1.wait_until_succeeds("icefield describe node n3 | grep 'rolled back'")
  '';
}
