# Makes a NixOS system the container of a nixos() service.
{
  config,
  lib,
  pkgs,
  ...
}:
let
  # systemd enforces these with BPF programs, which a user namespace cannot load.
  needBpf = [ "IPAddressDeny" "RestrictFileSystems" "RestrictNetworkInterfaces" "SocketBindDeny" ];
  unenforced = lib.concatLists (
    lib.mapAttrsToList (
      name: service:
      map (setting: "${setting}= of ${name}.service") (
        lib.filter (setting: service.enable && !lib.elem (service.serviceConfig.${setting} or "") [ "" [ ] ]) needBpf
      )
    ) (lib.filterAttrs (_: service: !lib.elem (service.serviceConfig.PrivateNetwork or false) [ true "yes" "true" ]) config.systemd.services)
  );
in
{
  imports = [ ./state-version.nix ];

  boot.isContainer = true;
  boot.tmp.cleanOnBoot = lib.mkDefault true;
  # The runtime has mounted these.
  boot.specialFileSystems = lib.genAttrs [ "/dev" "/dev/pts" "/dev/shm" "/proc" "/run" ] (_: {
    enable = false;
  });

  # A new version is a new container.
  nix.enable = lib.mkDefault false;
  system.switch.enable = lib.mkDefault false;
  documentation.enable = lib.mkDefault false;
  systemd.oomd.enable = lib.mkDefault false;

  # The node sets up the network, and enforces its policy.
  networking.useDHCP = false;
  networking.useHostResolvConf = false;
  networking.resolvconf.enable = false;
  networking.firewall.enable = lib.mkForce false;

  warnings = lib.optional (unenforced != [ ]) "A container does not enforce ${lib.concatStringsSep ", " unenforced}. PrivateNetwork= works, allow() restricts its callers, and a microvm() enforces all.";

  # Nobody logs in.
  users.allowNoPasswordLogin = true;

  system.build.icefieldContainer = pkgs.writeTextFile {
    name = "nixos-container-${config.system.name}";
    destination = "/init";
    executable = true;
    text = ''
      #!${pkgs.runtimeShell}
      PATH=${pkgs.coreutils}/bin:${pkgs.util-linux}/bin
      exec ${pkgs.runtimeShell} ${./container-init.sh} ${builtins.storeDir} ${config.system.build.toplevel}/init "$@"
    '';
  };
}
