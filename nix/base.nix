# The module that Icefield adds to every base: the agent, which finds its node's identity at run time.
{
  # `{ path, system, version }` of the `icefield` binary that builds the base.
  program,
  # The format of the image that its nodes boot from, or null.
  format,
  # True for a configuration of the user's flake or hive, whose defaults must stay as they are.
  isImported,
  # The fixed TCP ports of services.
  fixedPorts,
}:
{
  config,
  lib,
  pkgs,
  ...
}:
let
  inherit (config.networking) firewall;
  inherit (pkgs.stdenv.hostPlatform) system;

  # A dynamically linked binary is patched to use this system's libraries.
  package = pkgs.stdenv.mkDerivation {
    # `plan` compares the versions in the names of store paths.
    name = "icefield-${program.version}";
    src =
      lib.throwIf (program.system != null && program.system != system)
        "this icefield runs on ${program.system}, not on ${system}: import nixosModules.default of Icefield's flake, or set services.icefield.package"
        program.path;
    dontUnpack = true;
    nativeBuildInputs = [ pkgs.autoPatchelfHook ];
    buildInputs = [ pkgs.stdenv.cc.cc.lib ];
    installPhase = "install -D -m 755 $src $out/bin/icefield";
    doInstallCheck = true;
    installCheckPhase = "$out/bin/icefield --version";
  };

  opens =
    port: rules:
    lib.elem port rules.allowedTCPPorts || lib.any (range: range.from <= port && port <= range.to) rules.allowedTCPPortRanges;
  closed = lib.filter (port: !lib.any (opens port) ([ firewall ] ++ lib.attrValues firewall.interfaces)) fixedPorts;
  trustsAnUplink = lib.any (name: name != "lo" && !lib.hasPrefix "ice-" name) firewall.trustedInterfaces;

  volatileKeys = lib.attrNames (lib.filterAttrs (_: key: lib.hasPrefix "/run/" key.path) config.deployment.keys or { });
in
{
  _file = "Icefield's base.nix";

  imports = [ ./module.nix ] ++ lib.optional (format != null) ./image.nix ++ lib.optional (!isImported) ./state-version.nix;

  services.icefield = {
    enable = true;
    agent.enable = true;
    package = lib.mkOverride 1400 package;
    openFirewall = lib.mkDefault true;
  };

  # Many nodes share this system, and each keeps its own hostname.
  networking.hostName = lib.mkIf (!isImported) (lib.mkOverride 1400 "");

  assertions =
    map
      (unit: {
        assertion = config.systemd.units.${unit}.enable or false && config.systemd.units.${unit}.wantedBy != [ ];
        message = "A base must start ${unit}: without it, a node could not leave this system again.";
      })
      [
        "icefield-agent.service"
        "icefield-rollback.timer"
      ]
    ++ lib.singleton {
      assertion = volatileKeys == [ ];
      message = "A rollout may reboot this host, which deletes these deployment.keys: ${toString volatileKeys}. Set their destDir to \"/var/keys\" and run `colmena upload-keys`, or use sops-nix or agenix.";
    };

  warnings =
    lib.optional (!isImported && !config.services.openssh.enable)
      "This base has no SSH server; switching to it stops the one that its nodes have now."
    ++ lib.optional (firewall.enable && !trustsAnUplink && closed != [ ])
      "The firewall closes these fixed ports of services: ${toString closed}. If they run here, add them to networking.firewall.allowedTCPPorts."
    ++ lib.optional config.system.autoUpgrade.enable
      "system.autoUpgrade would replace the system that Icefield has rolled out. Turn it off."
    ++ lib.optional (config.deployment.keys or { } != { })
      "Icefield does not upload deployment.keys. Run `colmena upload-keys` when they change.";
}
