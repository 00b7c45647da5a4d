# What Icefield's expressions share. It needs neither nixpkgs nor a compiler: directories are put together by Nix itself.
{ system }:
let
  inherit (builtins)
    attrNames
    concatStringsSep
    filter
    foldl'
    functionArgs
    intersectAttrs
    isAttrs
    isFunction
    typeOf
    ;

  # What is at an attribute path; where something is missing, what there is instead.
  pick =
    what: path: value:
    foldl' (
      value: name:
      if isAttrs value && value ? ${name} then
        value.${name}
      else
        throw "${what} has no attribute ${concatStringsSep "." path}${
          if isAttrs value then "; at ${name} there is: ${concatStringsSep ", " (attrNames value)}" else ""
        }"
    ) value path;

  has = path: value: path == [ ] || (isAttrs value && value ? ${builtins.head path} && has (builtins.tail path) value.${builtins.head path});

  # A function is given what it asks for and this knows.
  called = value: if isFunction value then value (intersectAttrs (functionArgs value) { inherit system; }) else value;

  # The output with the programs.
  programsOf =
    what: value:
    if isAttrs value && value.type or "" == "derivation" then
      value.bin or value.out or value
    else
      throw "${what} is a ${typeOf value} and no derivation; name one of its attributes${
        if isAttrs value then ": ${concatStringsSep ", " (attrNames value)}" else ""
      }";

  at = set: path: foldl' (value: name: if isAttrs value then value.${name} or null else null) set path;

  # The system of a base. With an image format, it is that image's variant, so that machines can switch from their image to it.
  base =
    nixos: modules: settings:
    let
      whole = nixos (modules ++ [ (import ./icefield/base.nix settings) ]);
      variants = {
        google = "google-compute";
        netboot = "icefield-netboot";
        qcow2 = "icefield-qcow2";
        raw = "icefield-raw";
      };
    in
    rec {
      inherit (whole) pkgs;
      image = whole.config.system.build.images.${variants.${settings.format} or settings.format};
      inherit (if settings.format == null then whole else image.passthru) config;
    };
in
{
  fromFile =
    {
      what,
      file,
      attribute,
    }:
    programsOf what (called (pick what attribute (called (import file))));

  fromFlake =
    {
      what,
      flake,
      attribute,
    }:
    let
      outputs = flake;
      places = [
        [ "packages" system ]
        [ "legacyPackages" system ]
        [ ]
      ];
      found = filter (place: has (place ++ attribute) outputs) places;
    in
    programsOf what (
      if found == [ ] then
        pick what ([ "packages" system ] ++ attribute) outputs
      else
        pick what (builtins.head found ++ attribute) outputs
    );

  fromNixpkgs =
    {
      what,
      nixpkgs,
      attribute,
    }:
    programsOf what (pick what attribute nixpkgs);

  # A directory with the programs of a package.
  unit =
    {
      name,
      package,
      manifest,
    }:
    derivation {
      inherit name system;
      builder = "builtin:buildenv";
      manifest = builtins.toFile "${name}.nix" manifest;
      derivations = [
        "true"
        "5"
        "1"
        package
      ];
      preferLocalBuild = true;
      allowSubstitutes = false;
    };

  # Like builtins.storePath, which pure evaluation lacks.
  storePath = path: builtins.appendContext path { ${path}.path = true; };

  # A function from modules to a system. They get the inputs of the flake `self`, if there is one.
  plain =
    evalConfig: self: modules:
    evalConfig {
      inherit system modules;
      specialArgs = if self == null then { } else { inherit self; inputs = self.inputs // { inherit self; }; };
    };

  # A function that adds modules to one of `configurations`, unless that sets a reserved option.
  configured =
    {
      what,
      configurations,
      name,
      reserved,
    }:
    modules:
    let
      others = if configurations == { } then "; a node of a Colmena hive is #colmena.${name}" else ", only: ${toString (attrNames configurations)}";
      found = configurations.${name} or (throw "${what}: there is no configuration ${name}${others}");
      # NixOS gives most options a value in its own modules.
      nixos = toString found._module.specialArgs.modulesPath;
      isOwn = definition: builtins.substring 0 (builtins.stringLength nixos) (toString definition.file) != nixos;
      set =
        path: option:
        if !isAttrs option then
          [ ]
        else if option._type or "" == "option" then
          if builtins.any isOwn option.definitionsWithLocations then [ (concatStringsSep "." path) ] else [ ]
        else
          builtins.concatMap (name: set (path ++ [ name ]) option.${name}) (attrNames option);
      refused = builtins.concatMap (path: set path (at found.options path)) reserved;
    in
    if refused == [ ] then
      found.extendModules { inherit modules; }
    else
      throw "${what} sets ${concatStringsSep ", " refused}, which only the operator of the cluster may set";

  # The rest take one of those two functions, and the user's modules.
  container = nixos: modules: (nixos (modules ++ [ (import ./icefield/container.nix) ])).config.system.build.icefieldContainer;

  guest = nixos: modules: settings: (nixos (modules ++ [ (import ./icefield/guest.nix settings) ])).config.system.build.icefieldGuest;

  system =
    nixos: modules: settings:
    let
      inherit (base nixos modules settings) config pkgs;
      actual = pkgs.stdenv.hostPlatform.system;
    in
    if actual == system then
      config.system.build.toplevel
    else
      throw "this is a configuration for ${actual}; declare its nodes with system = \"${actual}\"";

  # A directory with `kernel`, `initrd` and `cmdline`, and with the file `disk` unless it boots by network.
  image =
    nixos: modules: settings:
    { name, disk }:
    let
      inherit (base nixos modules settings) config image pkgs;
      inherit (config.system) build;
      inherit (config.system.boot.loader) kernelFile initrdFile;
    in
    pkgs.runCommand name { } ''
      mkdir $out
      ${if disk == null then "" else "ln -s ${image}/${image.passthru.filePath} $out/${disk}"}
      ln -s ${build.kernel}/${kernelFile} $out/kernel
      ln -s ${if disk == null then build.netbootRamdisk else build.initialRamdisk}/${initrdFile} $out/initrd
      cp ${pkgs.writeText "cmdline" "init=${build.toplevel}/init ${toString config.boot.kernelParams}"} $out/cmdline
    '';
}
