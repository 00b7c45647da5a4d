# The module that makes a NixOS system the guest of a microvm(). docs/drivers.md describes what a guest gets from its node.
{ hasStoreDisk, isPersistent }:
{
  config,
  lib,
  pkgs,
  modulesPath,
  ...
}:

let
  inherit (config.networking) hostName;
  toplevel = config.system.build.toplevel;
  hasOwnResolver = config.networking.useDHCP;
  tools = "/run/icefield-tools";
  kernel = config.boot.kernelPackages.kernel;

  # Firecracker shares no directories, and boots only an uncompressed kernel on x86.
  storeDisk = pkgs.callPackage "${modulesPath}/../lib/make-squashfs.nix" {
    storeContents = [ toplevel ];
    comp = "zstd";
  };
  kernelFile =
    if hasStoreDisk && pkgs.stdenv.hostPlatform.isx86_64 then
      pkgs.runCommand "vmlinux" { nativeBuildInputs = [ pkgs.buildPackages.binutils ]; } ''
        ${pkgs.stdenv.cc.targetPrefix}strip --strip-debug -o $out ${kernel.dev}/vmlinux
      ''
    else
      "${kernel}/${config.system.boot.loader.kernelFile}";
in
{
  imports = [
    "${modulesPath}/profiles/qemu-guest.nix"
    ./state-version.nix
  ];

  boot.loader.grub.enable = false;
  # As in microvm.nix, these are force-loaded: devices from the kernel command line do not trigger module autoloading.
  boot.initrd.kernelModules = [
    "virtio_mmio"
    "virtio_pci"
    "virtio_blk"
    "virtio_net"
  ]
  ++ (if hasStoreDisk then [ "squashfs" ] else [ "9pnet_virtio" "9p" ])
  # Firecracker asks for a shutdown through the keyboard controller.
  ++ lib.optional (hasStoreDisk && pkgs.stdenv.hostPlatform.isx86_64) "i8042";
  boot.supportedFilesystems = [ "ext4" ];
  documentation.enable = lib.mkDefault false;
  nix.enable = lib.mkDefault false;

  fileSystems."/" =
    if isPersistent then
      {
        # The node formats this disk, and enlarges it with its volume.
        device = if hasStoreDisk then "/dev/vdb" else "/dev/vda";
        fsType = "ext4";
        autoResize = true;
        options = [ "discard" ];
      }
    else
      {
        device = "tmpfs";
        fsType = "tmpfs";
        options = [ "mode=0755" ];
      };
  fileSystems."/nix/store" = {
    device = if hasStoreDisk then "/dev/vda" else "store";
    fsType = if hasStoreDisk then "squashfs" else "9p";
    options = [ "ro" ] ++ lib.optionals (!hasStoreDisk) [ "trans=virtio" "version=9p2000.L" "cache=loose" ];
    neededForBoot = true;
  };

  # The hostname, address and resolver are set at boot. The node enforces the network policy.
  networking.hostName = lib.mkDefault "";
  # A guest on a bridge may enable this for eth0, but the default of a hardware-configuration.nix must not. eth1 leads to the node.
  networking.useDHCP = lib.mkOverride 500 false;
  networking.dhcpcd.denyInterfaces = [ "eth1" ];
  networking.usePredictableInterfaceNames = false;
  networking.resolvconf.enable = hasOwnResolver;
  networking.firewall.enable = lib.mkDefault false;
  environment.etc."resolv.conf" = lib.mkIf (!hasOwnResolver) { source = "/run/icefield/resolv.conf"; };

  # The console is the replica's log.
  services.journald.console = "/dev/console";
  boot.kernelParams = [
    # Otherwise a guest that hangs in its initrd has logged nothing but systemd's queries to a terminal.
    "rd.systemd.journald.forward_to_console=1"
    "TERM=dumb"
  ];
  systemd.services."serial-getty@".enable = false;

  systemd.services.icefield-setup = {
    description = "Identity, network and volumes from Icefield";
    unitConfig.DefaultDependencies = false;
    requiredBy = [ "sysinit.target" ];
    before = [ "sysinit.target" ];
    path = [ pkgs.util-linux ];
    serviceConfig = {
      Type = "oneshot";
      RemainAfterExit = true;
    };
    script = ''
      mkdir -p ${tools}
      mount -r -t ext4 LABEL=icefield-tools ${tools}
      ${pkgs.runtimeShell} ${tools}/guest setup
    ''
    # That has set the replica's name, but /etc/hosts and the services know only the configured one.
    + lib.optionalString (hostName != "") "echo ${hostName} > /proc/sys/kernel/hostname";
  };
  systemd.services.icefield-serve = {
    description = "Commands and health checks from Icefield";
    wantedBy = [ "multi-user.target" ];
    path = [ config.system.path ];
    serviceConfig.ExecStart = "${pkgs.runtimeShell} ${tools}/guest serve";
    serviceConfig.Restart = "always";
  };
  systemd.services.icefield-ready = {
    description = "The ready signal for Icefield";
    wantedBy = [ "multi-user.target" ];
    after = [ "multi-user.target" ];
    serviceConfig.Type = "oneshot";
    script = "echo 'icefield: ready' > /dev/console";
  };

  system.build.icefieldGuest = pkgs.linkFarm "icefield-guest" (
    {
      kernel = kernelFile;
      initrd = "${config.system.build.initialRamdisk}/${config.system.boot.loader.initrdFile}";
      cmdline = pkgs.writeText "cmdline" "init=${toplevel}/init ${toString config.boot.kernelParams}";
    }
    // lib.optionalAttrs hasStoreDisk { root = storeDisk; }
  );
}
