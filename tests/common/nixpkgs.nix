# A flake that plays nixpkgs for tests. Its `nixosSystem` merges modules without checking them, and its guest boots the kernel
# beside this file, prints its host name and `users.motd`, counts its boots on the root disk, and says that it is ready.
# It only parses Icefield's own module.
{
  outputs =
    { self }:
    let
      inherit (builtins) filter foldl' isPath map;
      modulesPath = "${self}/nixos/modules";
      at = foldl' (set: name: set.${name} or { });
      nixosSystem =
        { system, modules, ... }:
        let
          given = filter builtins.isAttrs (map (module: if isPath module then import module else module) modules);
          values = path: filter (value: value != { }) (map (module: at module path) given);
          last = path: foldl' (_: value: value) "" (values path);
          option = path: {
            _type = "option";
            definitionsWithLocations = [ { file = "${modulesPath}/default.nix"; } ] ++ map (_: { file = "flake.nix"; }) (values path);
          };
          script = ''
            PATH=/usr/bin:/bin; mkdir $out; cp /bin/busybox $out/sh; ln -s ${./kernel} $out/kernel; ln -s ${./initrd} $out/initrd
            # The tests' store is not at /nix/store, where the guest has it.
            own=/nix/store/''${out##*/}; echo root=store init=$own/init > $out/cmdline
            echo "#!$own/sh" > $out/init
            cat >> $out/init <<'END'
            echo ${last [ "networking" "hostName" ]} ${last [ "users" "motd" ]}
            mount -t ext4 /dev/vda /mnt && echo >> /mnt/boots &&
              echo "boot $(wc -l < /mnt/boots): $(nproc) CPUs, $(($(cat /sys/block/vda/size) >> 21))GiB"
            echo icefield: ready
            head -c 24 /dev/input/event0 > /dev/null
            poweroff -f
            END
            chmod +x $out/init
          '';
        in
        {
          _module.specialArgs = { inherit modulesPath; };
          options.fileSystems = option [ "fileSystems" ];
          options.boot.loader.grub.enable = option [ "boot" "loader" "grub" "enable" ];
          extendModules = more: nixosSystem { inherit system; modules = modules ++ more.modules; };
          config.system.build.icefieldGuest = derivation {
            inherit system;
            name = "guest";
            builder = "/bin/sh";
            args = [ "-c" script ];
          };
        };
    in
    {
      lib = { inherit nixosSystem; };
    };
}
