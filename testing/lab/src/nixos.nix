# A stand-in for NixOS's eval-config.nix, for tests that build. `./test nixpkgs` checks what the modules mean.
#
# It merges the user's modules, which are files, and of Icefield's own it reads only that for images. Their attribute `parts` becomes files
# of the system, and a switch to a system with the file `failure` fails.
let
  inherit (builtins) filter foldl' isAttrs isFunction isPath mapAttrs;
  merge = a: b: a // mapAttrs (name: value: if isAttrs value && isAttrs (a.${name} or null) then merge a.${name} value else value) b;

  evalConfig =
    { system, modules, specialArgs ? { } }@arguments:
    let
      runCommand = name: attributes: script: derivation (attributes // {
        inherit name system;
        builder = "/bin/sh";
        PATH = "/bin:/usr/bin";
        args = [ "-ec" script ];
      });
      pkgs = {
        inherit runCommand;
        writeText = name: text: runCommand name { inherit text; } ''printf %s "$text" > $out'';
        stdenv.hostPlatform = { inherit system; };
        htop = "htop";
      };
      load =
        file:
        let
          module = if isFunction (import file) then import file (specialArgs // { inherit pkgs; }) else import file;
        in
        foldl' merge (removeAttrs module [ "imports" ]) (map load module.imports or [ ]);
      settings = foldl' merge { } (map load (filter isPath modules));

      lib = {
        optional = condition: item: if condition then [ item ] else [ ];
        mkDefault = value: value;
        mkIf = condition: value: if condition then value else { };
        genAttrs = names: value: foldl' (set: name: set // { ${name} = value name; }) { } names;
      };
      call = module: module (mapAttrs (name: _: { inherit lib; config = forImages; }.${name}) (builtins.functionArgs module));
      ofBase = builtins.concatMap (module: (call module).imports) (filter isFunction modules);
      forImages = call (import (builtins.head (filter (file: baseNameOf file == "image.nix") ofBase)));

      directory = name: text: runCommand name { inherit text; } ''mkdir $out; printf %s "$text" > $out/${name}'';
      link = name: "ln -s ${settings.parts.${name}} $out/${name};";
      toplevel = runCommand "nixos-system" { json = builtins.toJSON settings; } ''
        mkdir -p $out/bin
        printf %s "$json" > $out/settings.json
        ${toString (map link (builtins.attrNames settings.parts or { }))}
        printf '#!/bin/sh\n[ ! -e %s/failure ] && ln -sfn %s "$NIX_RUN_DIRECTORY/current-system"\n' $out $out > $out/bin/switch-to-configuration
        chmod +x $out/bin/*
      '';
      image = variant: directory "nixos.img" (builtins.toJSON { inherit variant settings; units = forImages.systemd.services; }) // {
        passthru = { inherit config; filePath = "nixos.img"; };
      };
      config = merge settings {
        boot.kernelParams = [ "console=ttyS0" ] ++ lib.optional (!forImages.networking.usePredictableInterfaceNames or true) "net.ifnames=0";
        system.boot.loader = { kernelFile = "bzImage"; initrdFile = "initrd"; };
        system.build = {
          inherit toplevel;
          kernel = directory "bzImage" "kernel";
          initialRamdisk = directory "initrd" "for a disk";
          netbootRamdisk = directory "initrd" "the whole system";
          images = mapAttrs (variant: _: image variant) { icefield-qcow2 = null; icefield-netboot = null; google-compute = null; };
        };
      };
    in
    {
      inherit config pkgs;
      extendModules = more: evalConfig (arguments // { modules = modules ++ more.modules; });
    };
in
evalConfig
