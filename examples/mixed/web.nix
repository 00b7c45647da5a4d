# A package whose one program serves the files of `site`. It needs no nixpkgs: this builder is built into Nix.
derivation {
  name = "web";
  system = builtins.currentSystem;
  builder = "builtin:buildenv";
  manifest = builtins.toFile "manifest.nix" "[ ]";
  # Active, with priority 5, and two paths.
  derivations = [ "true" "5" "2" ./web ./site ];
}
