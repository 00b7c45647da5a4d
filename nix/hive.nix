# Returns the NixOS systems of a Colmena hive, by node name, given the outputs of its flake.
#
# `colmenaHive` is evaluated by Colmena itself. The older `colmena`, which is also the value of a hive.nix, is plain data.
outputs:
let
  call = value: if builtins.isFunction value then value { } else value;
  hive = call outputs.colmena or { };
  meta = hive.meta or hive.network or { };

  deployment =
    { config, lib, name, ... }:
    let
      inherit (lib) types;
      option = type: default: lib.mkOption { inherit type default; };
      open = options: {
        inherit options;
        freeformType = types.lazyAttrsOf types.anything;
      };
      key = { config, name, ... }: open {
        name = option types.str name;
        destDir = option types.path "/run/keys";
        path = option types.path "${config.destDir}/${config.name}";
      };
    in
    {
      options.deployment = option (types.submodule (open {
        targetHost = option (types.nullOr types.str) name;
        targetPort = option (types.nullOr types.port) null;
        targetUser = option (types.nullOr types.str) "root";
        tags = option (types.listOf types.str) [ ];
        keys = option (types.attrsOf (types.submodule key)) { };
      })) { };

      # Services wait for a key through the unit with this name.
      config.systemd.services = lib.mapAttrs' (name: key: {
        name = "${name}-key";
        value.serviceConfig.Type = "oneshot";
        value.serviceConfig.RemainAfterExit = true;
        value.script = "until [ -e ${lib.escapeShellArg key.path} ]; do sleep 1; done";
      }) config.deployment.keys;
    };

  system =
    name: modules:
    let
      given = meta.nodeNixpkgs.${name} or meta.nixpkgs or <nixpkgs>;
      pkgs = call (if builtins.isPath given || builtins.isString given || given ? outPath then import given else given);
      inherit (pkgs) lib;
    in
    import (pkgs.path + "/nixos/lib/eval-config.nix") {
      inherit (pkgs.stdenv.hostPlatform) system;
      specialArgs = { inherit name nodes; } // meta.specialArgs or { } // meta.nodeSpecialArgs.${name} or { };
      modules = [
        { nixpkgs = lib.mapAttrs (_: lib.mkBefore) { inherit (pkgs) config overlays; }; }
        deployment
        hive.defaults or { }
      ]
      ++ lib.toList modules;
    };

  nodes = builtins.mapAttrs system (removeAttrs hive [ "defaults" "meta" "network" ]);
in
outputs.colmenaHive.nodes or nodes
