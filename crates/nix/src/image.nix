# What every machine that boots from a NixOS image of Icefield has: the program, and a unit that makes the machine a node by the seed
# that it gets at boot. The image itself has neither a name nor a secret.
{ lib, pkgs, ... }:
let
  # The program that built the image. Unless it is static, it is made to use the libraries of this system.
  package = pkgs.stdenv.mkDerivation {
    name = "icefield";
    src = ./icefield;
    dontUnpack = true;
    nativeBuildInputs = [ pkgs.autoPatchelfHook ];
    buildInputs = [ pkgs.stdenv.cc.cc.lib ];
    installPhase = "install -D -m 755 $src $out/bin/icefield";
  };
in
{
  environment.systemPackages = [ package ];

  # The seed sets the host name and may give an address; all other interfaces use DHCP.
  networking.hostName = lib.mkOverride 900 "";
  networking.useNetworkd = lib.mkDefault true;
  # Without cloud-init, the seed comes as a credential of systemd, or from the URL on the kernel's command line.
  services.cloud-init.enable = lib.mkDefault true;
  services.openssh.enable = lib.mkDefault true;
  networking.firewall.allowedTCPPorts = [
    7701
    7702
  ];

  systemd.services.icefield-agent = {
    description = "Icefield agent";
    wantedBy = [ "multi-user.target" ];
    after = [
      "network.target"
      "cloud-config.target"
    ];
    path = [
      "/run/wrappers"
      "/run/current-system/sw"
    ];
    unitConfig.StartLimitIntervalSec = 0;
    serviceConfig = {
      ExecStart = "${package}/bin/icefield machine join -- --systemd system --allow-user root";
      Restart = "always";
      RestartSec = "1s";
      # A machine of Kubernetes runs no agent.
      SuccessExitStatus = 6;
      RestartPreventExitStatus = 6;
      StateDirectory = "icefield";
      StateDirectoryMode = "0711";
      LimitCORE = "0:infinity";
      KillMode = "process";
      Delegate = true;
    };
  };
}
