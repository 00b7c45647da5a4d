# Before the first apply, replace this file by the host's own /etc/nixos/*.nix. Icefield adds its agent.
{
  nixpkgs.hostPlatform = "x86_64-linux";
  networking.hostName = "one";
  boot.loader.systemd-boot.enable = true;
  fileSystems."/" = {
    label = "nixos";
    fsType = "ext4";
  };
  services.openssh.enable = true;
  system.stateVersion = "26.05";
}
