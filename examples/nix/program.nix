# Packages a directory with scripts in `bin`. With nixpkgs this would be pkgs.writeScriptBin; the builder that is built into
# Nix needs no download, and works in its sandbox.
directory:
derivation {
  name = baseNameOf directory;
  system = builtins.currentSystem;
  builder = "builtin:buildenv";
  manifest = builtins.toFile "manifest.nix" "[ ]";
  # Active, with priority 5, and one path.
  derivations = [ "true" "5" "1" directory ];
}
