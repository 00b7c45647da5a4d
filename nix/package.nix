# Icefield and its add-ons. Their tests start clusters, servers and Nix itself, which the build sandbox forbids; ./test runs them.
{
  lib,
  callPackage,
  makeRustPlatform,
  path,
}:
let
  # The compiler of a NixOS release is older than Cargo.toml requires. This is the official one, fetched the way that nixpkgs
  # bootstraps its own. The hashes are in https://static.rust-lang.org/dist/channel-rust-VERSION.toml.
  rust = callPackage (path + "/pkgs/development/compilers/rust/bootstrap.nix") {
    version = (lib.importTOML ../rust-toolchain.toml).toolchain.channel;
    hashes = {
      aarch64-unknown-linux-gnu = "f86f656ac30e656a306e3af48b8333fe9e9616454301714358c05a91dfd2754e";
      x86_64-unknown-linux-gnu = "0b9af2dbe8d25733adcaac2da452fbe3e43cf4300255102d20d4d1c2e386935d";
    };
  };
  rustPlatform = makeRustPlatform { inherit (rust) cargo rustc; };
in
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
