# What only the owner of a machine knows.
{ lib, ... }:
{
  boot.loader.grub.device = "/dev/sda";
  fileSystems."/" = {
    device = "/dev/sda1";
    fsType = "ext4";
  };
  system.stateVersion = lib.mkDefault "26.05";
}
