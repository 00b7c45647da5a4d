# The module for machines that boot from an image. The hostname and join token come from a seed; the image has neither.
{
  config,
  lib,
  options,
  pkgs,
  modulesPath,
  ...
}:
let
  inherit (pkgs.stdenv.hostPlatform) isx86;

  anyMachine = {
    imports = [ "${modulesPath}/profiles/qemu-guest.nix" ];
    boot.kernelParams = [
      "console=tty0"
      "console=${if isx86 then "ttyS0" else "ttyAMA0"},115200"
    ];
    boot.loader.systemd-boot.enable = lib.mkImageMediaOverride false;
    boot.loader.efi.canTouchEfiVariables = lib.mkImageMediaOverride false;
  };

  # amazon-init would mistake the seed in the user data for a configuration.nix, and run nixos-rebuild.
  withoutRebuild.virtualisation.amazon-init.enable = lib.mkDefault false;

  bootDisk = "/dev/icefield-boot-disk";

  # NixOS's own disk images boot either by BIOS or by UEFI. This one does both.
  disk =
    format:
    { config, ... }:
    {
      imports = [
        anyMachine
        "${modulesPath}/virtualisation/disk-image.nix"
      ];
      image = { inherit format; };
      hardware.enableAllHardware = lib.mkDefault (format == "raw");

      # A base may have the hardware configuration of another machine.
      fileSystems."/" = lib.mkImageMediaOverride {
        label = "nixos";
        fsType = "ext4";
        autoResize = true;
      };
      fileSystems."/boot" = lib.mkImageMediaOverride {
        label = "ESP";
        fsType = "vfat";
      };

      boot.loader.grub = {
        enable = lib.mkImageMediaOverride true;
        devices = lib.mkImageMediaOverride [ (if isx86 then bootDisk else "nodev") ];
        efiSupport = lib.mkImageMediaOverride true;
        efiInstallAsRemovable = lib.mkImageMediaOverride true;
        configurationLimit = lib.mkDefault 5;
        # Later systems install GRUB again, and the disk has another name on each kind of machine.
        extraPrepareConfig = ''
          [ -e ${bootDisk} ] || ${pkgs.coreutils}/bin/ln -s "$(${pkgs.util-linux}/bin/lsblk -ndpo PKNAME /dev/disk/by-label/nixos)" ${bootDisk}
        '';
      };

      system.build.image = lib.mkForce (
        import "${modulesPath}/../lib/make-disk-image.nix" {
          inherit config format lib pkgs;
          inherit (config.image) baseName;
          inherit (config.virtualisation) diskSize;
          partitionTableType = "hybrid";
          bootSize = "1024M";
          copyChannel = false;
        }
      );
    };
in
{
  imports = [ { config = lib.optionalAttrs (options ? disko) { disko.enableConfig = lib.mkImageMediaOverride false; }; } ];

  image.modules = {
    amazon = withoutRebuild;
    openstack = {
      imports = [ withoutRebuild ];
      # `openstack console log show` reads the serial port.
      boot.kernelParams = [ "console=ttyS0" ];
    };
    icefield-qcow2 = disk "qcow2";
    icefield-raw = disk "raw";
    # NixOS's `kexec` variant is the installer, which has a passwordless root console.
    icefield-netboot = {
      imports = [
        anyMachine
        "${modulesPath}/installer/netboot/netboot.nix"
      ];
      hardware.enableAllHardware = lib.mkDefault true;
    };
  };

  # The seed sets the host name and may give an address; all other interfaces use DHCP.
  networking.hostName = lib.mkOverride 900 "";
  networking.useNetworkd = lib.mkDefault true;
  # A seed names its interface as the kernel does, such as eth0.
  networking.usePredictableInterfaceNames = lib.mkDefault false;
  # Without cloud-init, the seed comes as a systemd credential, or from the URL on the kernel command line.
  services.cloud-init.enable = lib.mkDefault true;
  # NixOS runs cloud-init even without a data source. It would ask for one for minutes, while the agent and SSH wait.
  systemd.services = lib.mkIf config.services.cloud-init.enable (
    lib.genAttrs [ "cloud-init-local" "cloud-init" "cloud-config" "cloud-final" ] (_: { unitConfig.ConditionCredential = "!icefield.seed"; })
  );
  services.openssh.enable = lib.mkDefault true;
}
