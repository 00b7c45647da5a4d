# A stand-in for NixOS with `system.build.images`, after its published interface. Each disk is a JSON file with its variant and with
# what the modules said, so that a test can read it.
{ system, modules }:
let
  run =
    name: attributes: script:
    derivation (
      attributes
      // {
        inherit name system;
        builder = "/bin/sh";
        PATH = "/bin:/usr/bin";
        args = [
          "-ec"
          script
        ];
      }
    );
  folderWith = file: text: run file { inherit text; } "mkdir $out; printf %s \"$text\" > $out/${file}";
  pkgs = {
    runCommand = run;
    writeText = name: text: run name { inherit text; } "printf %s \"$text\" > $out";
    stdenv.mkDerivation = package: run package.name { inherit (package) src; } package.installPhase;
    stdenv.cc.cc.lib = null;
    autoPatchelfHook = null;
    htop = "htop";
  };
  lib = {
    mkDefault = value: value;
    mkOverride = _: value: value;
  };
  settings = map (module: import module { inherit lib pkgs; }) modules;

  image =
    variant:
    folderWith "nixos.img" (builtins.toJSON { inherit variant settings; })
    // {
      passthru = {
        filePath = "nixos.img";
        config = {
          boot.kernelParams = [ "console=ttyS0" ];
          system.boot.loader = {
            kernelFile = "bzImage";
            initrdFile = "initrd";
          };
          system.build = {
            toplevel = folderWith "init" variant;
            kernel = folderWith "bzImage" "kernel";
            initialRamdisk = folderWith "initrd" "for a disk";
            netbootRamdisk = folderWith "initrd" "the whole system";
          };
        };
      };
    };
in
{
  inherit pkgs;
  config.system.build.images = builtins.listToAttrs (
    map
      (name: {
        inherit name;
        value = image name;
      })
      [
        "amazon"
        "azure"
        "google-compute"
        "kexec"
        "openstack"
        "qemu"
        "raw"
        "vmware"
      ]
  );
}
