cluster("shop")
base("a", modules = [nix_file("bsae.nix")])
base("b", modules = [nix_file("/etc/nixos/configuration.nix")])
base("c", modules = [nix_file("../secret.nix")])
# file: base.nix
{ }
