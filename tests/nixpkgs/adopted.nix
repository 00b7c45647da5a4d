# The flake of a user with one host in nixosConfigurations and one in a Colmena hive.
{
  inputs.nixpkgs.url = "github:NixOS/nixpkgs/nixos-26.05";

  outputs =
    { self, nixpkgs }:
    {
      nixosConfigurations.db = nixpkgs.lib.nixosSystem {
        system = "x86_64-linux";
        modules = [
          ./hardware.nix
          {
            system.configurationRevision = self.rev;
            networking.useNetworkd = true;
            systemd.network.networks.lan.address = [ "10.0.0.5/24" ];
          }
        ];
      };

      colmena = {
        meta.nixpkgs = nixpkgs.legacyPackages.x86_64-linux;
        defaults = ./hardware.nix;
        web = { name, ... }: {
          networking.hostName = name;
          deployment.targetHost = "10.0.0.6";
          deployment.tags = [ "edge" ];
        };
      };
    };
}
