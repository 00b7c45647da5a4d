# Asserts what a container, a guest or an image needs to boot and to be reached.
{ config, lib, ... }:
let
  inherit (config) boot;
  inherit (config.networking) firewall;
  hasAll = wanted: list: lib.all (item: lib.elem item list) wanted;
  inInitrd = modules: hasAll modules (boot.initrd.kernelModules ++ boot.initrd.availableKernelModules);
  starts = unit: config.systemd.units.${unit}.enable && config.systemd.units.${unit}.wantedBy != [ ];
  isNetboot = config.system.build ? netbootRamdisk;

  any = {
    "no empty password" = lib.all (user: !lib.elem "" [ user.password user.hashedPassword user.initialPassword user.initialHashedPassword ]) (
      lib.attrValues config.users.users
    );
    "no automatic login" = config.services.getty.autologinUser == null;
    "a pinned stateVersion" = config.system.stateVersion == "26.05";
  };

  container = {
    "the node's resolver" = !config.environment.etc ? "resolv.conf";
    "no firewall, which it could not set up" = !firewall.enable;
  };

  guest = {
    "the drivers of its devices" = inInitrd [ "virtio_mmio" "virtio_pci" "virtio_blk" "virtio_net" ];
    "the file system of its store" = inInitrd [ config.fileSystems."/nix/store".fsType ];
    "the file system of its root" = config.fileSystems."/".fsType == "tmpfs" || inInitrd [ "ext4" ];
    "the log of its initrd" = lib.elem "rd.systemd.journald.forward_to_console=1" boot.kernelParams;
    "the ready signal" = starts "icefield-ready.service";
  };

  image = {
    "a driver for its disk" =
      if lib.elem "amazon" config.system.nixos.tags then inInitrd [ "nvme" ] else lib.any inInitrd [ [ "virtio_pci" "virtio_blk" ] [ "hv_storvsc" ] [ "mptspi" ] ];
    "no nixos-rebuild from user data" = !config.systemd.services ? amazon-init;
    "a serial console" = config.virtualisation.vmware.guest.enable || lib.any (lib.hasPrefix "console=ttyS0") boot.kernelParams;
    "the interface names of seeds" = lib.elem "net.ifnames=0" boot.kernelParams;
    "a boot loader" = isNetboot || boot.loader.grub.enable || boot.loader.systemd-boot.enable;
    "the agent and the rollback timer" = starts "icefield-agent.service" && starts "icefield-rollback.timer";
    "an agent that joins by its seed" = lib.hasInfix "/bin/icefield machine join" config.systemd.services.icefield-agent.script;
    "the program that built it" = lib.hasSuffix "-icefield" config.services.icefield.package.src;
    "the agent's network tools" = lib.all (tool: lib.hasInfix tool config.systemd.services.icefield-agent.environment.PATH) [ "conntrack" "keepalived" "nftables" "wireguard" ];
    "an open cluster network" = lib.elem 7705 firewall.allowedUDPPorts && lib.any (lib.hasPrefix "ice-") firewall.trustedInterfaces;
    "open VRRP" = lib.hasInfix " 112 " (if config.networking.nftables.enable then firewall.extraInputRules else firewall.extraCommands);
    "open ports" = hasAll [ 22 7701 7702 7703 ] firewall.allowedTCPPorts && lib.elem { from = 20000; to = 31999; } firewall.allowedTCPPortRanges;
  };

  own = if boot.isContainer then container else if config.system.build ? icefieldGuest then guest else image;
in
{
  assertions = lib.mapAttrsToList (need: assertion: { inherit assertion; message = "This system needs ${need}."; }) (any // own);
}
