{
  description = "Runs a fleet of Linux machines from one file";

  inputs.nixpkgs.url = "github:NixOS/nixpkgs/nixos-26.05";

  outputs =
    { self, nixpkgs }:
    let
      inherit (nixpkgs) lib;
      forEachSystem = make: lib.genAttrs [ "x86_64-linux" "aarch64-linux" ] (system: make nixpkgs.legacyPackages.${system});
    in
    {
      packages = forEachSystem (pkgs: rec {
        icefield = pkgs.callPackage ./nix/package.nix { };
        default = icefield;
      });

      nixosModules.default =
        { lib, pkgs, ... }:
        {
          imports = [ ./nix/module.nix ];
          services.icefield.package = lib.mkDefault self.packages.${pkgs.stdenv.hostPlatform.system}.icefield;
        };

      devShells = forEachSystem (pkgs: {
        default = pkgs.mkShell {
          packages = with pkgs; [ cargo-nextest git python3 rustup ];
        };
      });

      templates.default = {
        path = ./nix/template;
        description = "A NixOS host, and a NixOS module as a service on it";
      };

      checks.x86_64-linux = lib.genAttrs [ "cluster" "failover" "push" "rollback" ] (
        name:
        nixpkgs.legacyPackages.x86_64-linux.testers.runNixOSTest {
          name = "icefield-${name}";
          imports = [ ./nix/checks/common.nix ./nix/checks/${name}.nix ];
          defaults = self.nixosModules.default;
        }
      );
    };
}
