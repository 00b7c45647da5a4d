# Icefield and its add-ons. Their tests start clusters, servers and Nix itself, which the build sandbox forbids; ./test runs them.
{
  lib,
  rustPlatform,
}:
rustPlatform.buildRustPackage {
  pname = "icefield";
  version = (lib.importTOML ../Cargo.toml).workspace.package.version;
  src = lib.cleanSource ../.;
  cargoLock.lockFile = ../Cargo.lock;
  cargoBuildFlags = [
    "--package=icefield"
    "--package=icefield-kubernetes"
    "--package=icefield-nomad"
    "--package=icefield-quantum"
  ];
  doCheck = false;
  meta = {
    description = "Runs a fleet of Linux machines from one file";
    license = with lib.licenses; [
      asl20
      mit
    ];
    mainProgram = "icefield";
    platforms = lib.platforms.linux;
  };
}
