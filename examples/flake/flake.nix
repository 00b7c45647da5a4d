# Four NixOS machines in one flake. Each branch that is named like one of them deploys it as a virtual machine:
#
#   git push icefield HEAD:skytest1 HEAD:skytest2 HEAD:skytest3 HEAD:skytest4
{
  inputs.nixpkgs.url = "github:NixOS/nixpkgs/nixos-26.05";

  outputs =
    { nixpkgs, ... }:
    let
      machine = name: {
        inherit name;
        value = nixpkgs.lib.nixosSystem {
          system = "x86_64-linux";
          modules = [
            {
              networking.hostName = name;
              services.openssh.enable = true;
              services.nginx.enable = true;
              services.nginx.virtualHosts.${name}.locations."/".return = "200 'hello from ${name}'";
            }
          ];
        };
      };
    in
    {
      nixosConfigurations = builtins.listToAttrs (
        map machine [
          "skytest1"
          "skytest2"
          "skytest3"
          "skytest4"
        ]
      );
    };
}
