# What the nodes have in common: the options under `icefield`, and how the replicas that they declare become systemd
# units. It is the same in every cluster. What a machine needs to boot (file systems, boot loader) is for its base to say.
{
  config,
  lib,
  pkgs,
  ...
}:

let
  inherit (lib) mkOption types;

  cfg = config.icefield;

  endpointsDirectory = "/etc/icefield/endpoints";

  # Where the files of a replica are, under /etc, and those that are secrets as long as it runs.
  filesDirectory = service: index: "icefield/files/${service.name}-${index}";
  credentialsDirectory = service: index: "/run/credentials/icefield-${service.name}@${index}.service";
  credentialName = path: builtins.replaceStrings [ "/" ] [ "_" ] (lib.removePrefix "/" path);

  # Where it is noted that a revision of a job has succeeded, under /var/lib.
  jobsDirectory = "icefield/jobs";
  done = service: "${jobsDirectory}/${service.name}.${builtins.substring 0 10 service.revision}";

  # Where the volumes of a replica are, under /var/lib.
  volumesDirectory = service: index: "icefield/volumes/${service.name}-${index}";

  # Commands and environments are either plain or functions of a replica's variables.
  orFunction = type: types.either (types.functionTo type) type;
  resolve = value: variables: if lib.isFunction value then value variables else value;

  fileVariable =
    path:
    "FILE_"
    + lib.toUpper (
      builtins.replaceStrings [ "." "+" "-" "/" ] [ "_" "_" "_" "_" ] (lib.removePrefix "/" path)
    );

  inCapitals = name: lib.toUpper (builtins.replaceStrings [ "-" ] [ "_" ] name);

  serviceModule =
    { name, config, ... }:
    {
      options = {
        name = mkOption {
          type = types.str;
          default = name;
          description = "The service. During a rollout it has two entries here, one for each revision.";
        };
        namespace = mkOption {
          type = types.nullOr types.str;
          default = null;
          description = "The namespace of the service, with which its name begins.";
        };
        revision = mkOption {
          type = types.str;
          description = "The hash of all that the service's replicas have in common.";
        };
        kind = mkOption {
          type = types.enum [
            "exec"
            "nix"
            "container"
            "microvm"
            "nixos"
          ];
          description = "What runs a replica.";
        };
        cpu = mkOption {
          type = types.ints.unsigned;
          description = "CPU time reserved for one replica, in millicores.";
        };
        memory = mkOption {
          type = types.ints.positive;
          description = "The memory reserved for one replica, in bytes.";
        };
        memoryMax = mkOption {
          type = types.either types.ints.positive types.str;
          default = config.memory;
          description = "The memory limit of one replica, as for systemd's MemoryMax=.";
        };
        user = mkOption {
          type = types.nullOr types.str;
          default = null;
          description = "The user that it runs as, by name or number; root if nothing is said.";
        };
        process = mkOption {
          type = types.attrsOf types.str;
          default = { };
          description = "Settings of systemd for its groups, limits and view of the file system, by name.";
        };
        capabilities = mkOption {
          type = types.listOf types.str;
          default = [ ];
          description = "The capabilities that it has, as systemd names them, besides that for its ports.";
        };
        workdir = mkOption {
          type = types.nullOr (orFunction types.str);
          default = null;
          description = "The directory that it starts in, or a function from a replica's variables to it.";
        };
        podmanOptions = mkOption {
          type = types.listOf types.str;
          default = [ ];
          description = "Further options of podman, for the kind container.";
        };
        udpPorts = mkOption {
          type = types.listOf types.str;
          default = [ ];
          description = "The names of the ports that are for UDP alone.";
        };
        stopTimeout = mkOption {
          type = types.str;
          default = "10s";
          description = "The grace period for a replica to exit before it is killed.";
        };
        killSignal = mkOption {
          type = types.nullOr types.str;
          default = null;
          description = "The stop signal, if not SIGTERM.";
        };
        killMode = mkOption {
          type = types.enum [
            "control-group"
            "mixed"
          ];
          default = "control-group";
          description = "Who gets that signal: all processes of a replica, or the main one alone.";
        };
        restart = mkOption {
          type = types.nullOr (types.submodule restartModule);
          default = null;
          description = "The restart policy, if not the default.";
        };
        environment = mkOption {
          type = orFunction (types.attrsOf types.str);
          default = { };
          description = "Variables, or a function from those that Icefield gives to them.";
        };
        command = mkOption {
          type = orFunction (types.listOf types.str);
          default = [ ];
          description = "The program and its arguments, or a function from a replica's variables to them.";
        };
        secretEnvironment = mkOption {
          type = types.nullOr types.str;
          default = null;
          description = "The path on the node of a file with variables that are secrets. It is never read at build time.";
        };
        secretFiles = mkOption {
          type = types.attrsOf types.str;
          default = { };
          description = "Files that are secrets, by path: where on the node the value of each is. It is never read at build time.";
        };
        fileModes = mkOption {
          type = types.attrsOf types.str;
          default = { };
          description = "Who may read and write files that are no secrets, by path; 0644 where nothing is said.";
        };
        package = mkOption {
          type = types.nullOr types.package;
          default = null;
          description = "Where the program is, for the kind nix.";
        };
        image = mkOption {
          type = types.str;
          default = "";
          description = "The image, for the kind container.";
        };
        volumePaths = mkOption {
          type = types.attrsOf types.str;
          default = { };
          description = "The volumes that a container has at paths of its own, by path.";
        };
        guest = mkOption {
          type = types.listOf types.raw;
          default = [ ];
          description = "The modules of the guest, for the kinds microvm and nixos.";
        };
        innerPorts = mkOption {
          type = types.attrsOf types.port;
          default = { };
          description = "The numbers that ports have inside, by name, where they may differ from those on the node.";
        };
        uses = mkOption {
          type = types.attrsOf types.path;
          default = { };
          description = "Services that this one reaches, and the file with the endpoints of each.";
        };
        discoveryEnvironment = mkOption {
          type = types.attrsOf types.str;
          default = { };
          description = "Variables that tell where the services are that this one reaches.";
        };
        volumes = mkOption {
          type = types.listOf types.str;
          default = [ ];
          description = "Directories of each replica that outlive it, by name.";
        };
        mounts = mkOption {
          type = types.attrsOf types.raw;
          default = { };
          description = "Volumes that are not on the node, as systemd.mounts has them, by name.";
        };
        job = mkOption {
          type = types.nullOr (types.submodule jobModule);
          default = null;
          description = "The job settings, for a unit that runs to completion.";
        };
        replicas = mkOption {
          type = types.attrsOf (types.submodule (replicaModule config));
          default = { };
          description = "The replicas on this node, by index.";
        };
      };
    };

  restartModule = {
    options = {
      pause = mkOption {
        type = types.str;
        description = "The initial restart backoff.";
      };
      condition = mkOption {
        type = types.str;
        default = "always";
        description = "The exits that cause a restart, as for systemd's Restart=.";
      };
      maxPause = mkOption {
        type = types.str;
        description = "The maximum restart backoff.";
      };
      attempts = mkOption {
        type = types.nullOr types.ints.unsigned;
        default = null;
        description = "The number of restarts within the interval after which it stays down.";
      };
      interval = mkOption {
        type = types.str;
        default = "0";
        description = "The time within which restarts are counted.";
      };
    };
  };

  jobModule = {
    options = {
      retries = mkOption {
        type = types.ints.unsigned;
        description = "How often it is tried again when it fails.";
      };
      pause = mkOption {
        type = types.str;
        description = "The delay before a retry.";
      };
      deadline = mkOption {
        type = types.str;
        description = "How long it may take.";
      };
      calendar = mkOption {
        type = types.listOf types.str;
        default = [ ];
        description = "When it runs, as OnCalendar has it; without it, once for each revision.";
      };
    };
  };

  replicaModule =
    service:
    { name, config, ... }:
    {
      options = {
        ports = mkOption {
          type = types.attrsOf types.port;
          default = { };
          description = "The replica's ports by name.";
        };
        files = mkOption {
          type = types.attrsOf types.path;
          default = { };
          description = "The replica's files by path, but for those that are secrets.";
        };
        volumes = mkOption {
          type = types.listOf types.str;
          readOnly = true;
          description = "The directories of the replica's volumes.";
          default = map (volume: "/var/lib/${volumesDirectory service name}/${volume}") (
            service.volumes ++ builtins.attrNames service.mounts
          );
        };
        environment = mkOption {
          type = types.attrsOf types.str;
          readOnly = true;
          description = "The replica's variables: those that Icefield gives, and the service's own.";
          default =
            let
              ports = map (port: {
                name = "PORT_" + inCapitals port;
                value = toString (config.ports // service.innerPorts).${port};
              }) (builtins.attrNames config.ports);
              volumes = map (volume: {
                name = "VOLUME_" + inCapitals volume;
                value = "/var/lib/${volumesDirectory service name}/${volume}";
              }) (service.volumes ++ builtins.attrNames service.mounts);
              file = directory: path: {
                name = fileVariable path;
                value = if lib.hasPrefix "/" path then path else directory path;
              };
              files = map (file (path: "/etc/${filesDirectory service name}/${path}")) (
                builtins.attrNames config.files
              );
              secrets = map (file (path: "${credentialsDirectory service name}/${credentialName path}")) (
                builtins.attrNames service.secretFiles
              );
              ip = lib.optionalAttrs (builtins.elem service.kind [ "container" "microvm" "nixos" ]) {
                ICEFIELD_IP = cfg.address;
              };
              given = service.discoveryEnvironment // ip // builtins.listToAttrs (ports ++ volumes ++ files ++ secrets) // {
                ICEFIELD_CLUSTER = cfg.cluster;
                # The same program runs in any namespace.
                ICEFIELD_SERVICE = lib.removePrefix "${toString service.namespace}." service.name;
                ICEFIELD_INDEX = name;
                ICEFIELD_NODE = cfg.node;
                # NixOS resolves its own host name to a loopback address, and a container does not have the node's.
                ICEFIELD_ADDRESS = if cfg.address == cfg.node || service.kind == "nixos" then "0.0.0.0" else cfg.address;
                ICEFIELD_REVISION = service.revision;
                ICEFIELD_ENDPOINTS =
                  endpointsDirectory + lib.optionalString (service.namespace != null) "/${service.namespace}";
              };
            in
            given // resolve service.environment given;
        };
      };
    };

  services = builtins.attrValues cfg.services;

  # `f service index replica` for each replica whose kind is one of `kinds`.
  eachReplica =
    kinds: f:
    lib.concatMap (
      service: lib.mapAttrsToList (f service) (if builtins.elem service.kind kinds then service.replicas else { })
    ) services;

  # The numbers of all replicas' ports for which `f service name` holds.
  portsOf =
    f:
    lib.concatMap (
      service:
      lib.concatMap (
        replica: map (port: replica.ports.${port}) (builtins.filter (f service) (builtins.attrNames replica.ports))
      ) (builtins.attrValues service.replicas)
    ) services;

  # systemd reads `%` as the start of a specifier.
  escapePercent = builtins.replaceStrings [ "%" ] [ "%%" ];

  # One word of a command line. The escapes of JSON are also systemd's.
  word = text: builtins.replaceStrings [ "$" ] [ "$$" ] (escapePercent (builtins.toJSON text));

  # systemd does not look for a program on the unit's PATH, and takes only plain ones as the first word; `env` has
  # neither limit.
  commandLine =
    argv:
    let
      plain = builtins.match "/[A-Za-z0-9_./:=@,+-]*" (builtins.head argv) != null;
    in
    lib.concatMapStringsSep " " word (lib.optional (!plain) "${pkgs.coreutils}/bin/env" ++ argv);

  # A program of a package, unless its path is absolute.
  inPackage =
    package: program:
    if lib.hasPrefix "/" program then
      program
    else if lib.hasInfix "/" program then
      "${package}/${program}"
    else
      "${lib.getBin package}/bin/${program}";

  podman = "${config.virtualisation.podman.package}/bin/podman";
  containerName = service: index: "icefield-${service.name}-${index}";

  # True if NixOS's own module runs the container. That module has no oneshot mode.
  isOci = service: service.kind == "container" && service.job == null;

  container = service: index: replica: {
    inherit (service) image user;
    inherit (replica) environment;
    serviceName = "icefield-${service.name}@${index}";
    cmd = resolve service.command replica.environment;
    workdir = resolve service.workdir replica.environment;
    environmentFiles = lib.optional (service.secretEnvironment != null) service.secretEnvironment;
    volumes =
      # One by one: the files are links that lead nowhere inside the container.
      map (used: "${endpointsDirectory}/${used}.json:${endpointsDirectory}/${used}.json:ro") (
        builtins.attrNames service.uses
      )
      ++ map (path: "/etc/${filesDirectory service index}/${lib.removePrefix "/" path}:${path}:ro") (
        builtins.attrNames replica.files
      )
      ++ map (path: "${credentialsDirectory service index}/${credentialName path}:${path}:ro") (
        builtins.attrNames service.secretFiles
      )
      ++ map (directory: "${directory}:${directory}") replica.volumes
      ++ lib.mapAttrsToList (
        path: volume: "/var/lib/${volumesDirectory service index}/${volume}:${path}"
      ) service.volumePaths;
    extraOptions = [
      # The container stays in the unit's cgroup, so that the unit's limits hold.
      "--cgroups=split"
      "--network=host"
    ]
    ++ service.podmanOptions;
  };

  # The variables are arguments, not podman's own environment, which they could disturb.
  podmanRun =
    name: container:
    [
      podman
      "run"
      "--name=${name}"
      "--replace"
      "--rm"
    ]
    ++ container.extraOptions
    ++ lib.optional (container.user != null) "--user=${container.user}"
    ++ lib.optional (container.workdir != null) "--workdir=${container.workdir}"
    ++ lib.mapAttrsToList (name: value: "--env=${name}=${value}") container.environment
    ++ map (file: "--env-file=${file}") container.environmentFiles
    ++ map (volume: "--volume=${volume}") container.volumes
    ++ [ container.image ]
    ++ container.cmd;

  # Leaves the commands of a container's unit to NixOS, and puts our other settings above its defaults.
  besideOci =
    service: settings:
    if isOci service then
      builtins.mapAttrs (_: lib.mkForce) (
        removeAttrs settings [
          "ExecStart"
          "ExecStopPost"
          "Type"
        ]
      )
    else
      settings;

  argv =
    service: index: replica:
    let
      command = resolve service.command replica.environment;
    in
    if service.kind == "container" then
      podmanRun (containerName service index) (container service index replica)
    else if service.package == null then
      command
    else
      [ (inPackage service.package (builtins.head command)) ] ++ builtins.tail command;

  unit =
    service: index: replica:
    let
      isContainer = service.kind == "container";
      isJob = service.job != null;
      isTimed = isJob && service.job.calendar != [ ];
      restart =
        if service.restart != null then
          service.restart
        else
          {
            pause = "1s";
            condition = "always";
            maxPause = "30s";
            attempts = null;
          };
      isLimited = !isJob && restart.attempts != null && restart.attempts > 0;
      isRoot = service.user == "root";
      variables = builtins.mapAttrs (_: escapePercent) replica.environment;
    in
    {
      name = "icefield-${service.name}@${index}";
      value = {
        description = if isJob then "Job ${service.name}" else "Replica ${index} of ${service.name}";
        wantedBy = lib.optional (!isJob || !isTimed) "multi-user.target";
        wants = [ "network-online.target" ];
        after = [ "network-online.target" ];
        # A job that has no times runs once for each revision.
        unitConfig = {
          StartLimitIntervalSec = 0;
        }
        // lib.optionalAttrs (service.mounts != { }) {
          RequiresMountsFor = map (volume: "/var/lib/${volumesDirectory service index}/${volume}") (
            builtins.attrNames service.mounts
          );
        }
        // lib.optionalAttrs isJob (
          {
            StartLimitBurst = service.job.retries + 1;
            StartLimitIntervalSec = service.job.deadline;
          }
          // lib.optionalAttrs (!isTimed) { ConditionPathExists = "!/var/lib/${done service}"; }
        )
        // lib.optionalAttrs isLimited {
          StartLimitBurst = restart.attempts + 1;
          StartLimitIntervalSec = restart.interval;
        };
        # The programs of the service's own package, then those of the node, as a login has them.
        path = lib.optional (service.package != null) service.package ++ [
          "/run/wrappers"
          "/run/current-system/sw"
        ];
        environment = lib.optionalAttrs (!isContainer) (
          variables // lib.optionalAttrs (variables ? PATH) { PATH = lib.mkForce variables.PATH; }
        );
        serviceConfig = besideOci service ({
          ExecStart = commandLine (argv service index replica);
          TimeoutStopSec = service.stopTimeout;
          CPUWeight = lib.max 1 (lib.min 10000 (service.cpu / 10));
          MemoryMax = service.memoryMax;
        }
        // (
          if isJob then
            {
              Type = "oneshot";
              Restart = "on-failure";
              RestartSec = service.job.pause;
              TimeoutStartSec = service.job.deadline;
            }
          else
            {
              Type = "exec";
              Restart = if restart.attempts == 0 then "no" else restart.condition;
              RestartSec = restart.pause;
              RestartSteps = 5;
              RestartMaxDelaySec = restart.maxPause;
            }
        )
        // lib.optionalAttrs (service.killSignal != null) {
          KillSignal = service.killSignal;
          KillMode = service.killMode;
        }
        // lib.optionalAttrs (isJob && !isTimed) {
          StateDirectory = jobsDirectory;
          # As root, whoever the job runs as.
          ExecStartPost = "+${pkgs.coreutils}/bin/touch /var/lib/${done service}";
        }
        // lib.optionalAttrs (service.user != null && !isContainer) { User = service.user; }
        // lib.optionalAttrs (service.user != null && !isRoot && !isContainer) { NoNewPrivileges = true; }
        // lib.optionalAttrs (!isContainer && (service.user != null && !isRoot || service.capabilities != [ ])) (
          let
            isLow = builtins.any (port: port < 1024) (builtins.attrValues replica.ports);
            low = lib.optional isLow "CAP_NET_BIND_SERVICE";
            kept = builtins.concatStringsSep " " (
              low ++ builtins.filter (name: !builtins.elem name low) service.capabilities
            );
          in
          {
            CapabilityBoundingSet = kept;
            AmbientCapabilities = kept;
          }
        )
        // service.process
        // lib.optionalAttrs (service.workdir != null && !isContainer) {
          WorkingDirectory = escapePercent (resolve service.workdir replica.environment);
        }
        # systemd leaves the directories of StateDirectory writable by itself.
        // lib.optionalAttrs (service.process ? ProtectSystem && service.mounts != { }) {
          ReadWritePaths = map (volume: "/var/lib/${volumesDirectory service index}/${volume}") (
            builtins.attrNames service.mounts
          );
        }
        // lib.optionalAttrs (service.volumes != [ ]) {
          # systemd creates the directories before the replica starts, and keeps them.
          StateDirectory = lib.concatMapStringsSep " " (
            volume: "${volumesDirectory service index}/${volume}"
          ) service.volumes;
          StateDirectoryMode = "0700";
        }
        // lib.optionalAttrs (service.secretFiles != { }) {
          LoadCredential = lib.mapAttrsToList (
            path: source: "${credentialName path}:${source}"
          ) service.secretFiles;
        }
        // lib.optionalAttrs (service.secretEnvironment != null && !isContainer) {
          EnvironmentFile = service.secretEnvironment;
        }
        // lib.optionalAttrs isContainer {
          Delegate = true;
          # podman passes the signal on; the rest of the group is killed when the time is up.
          KillMode = "mixed";
          ExecStopPost = "-" + commandLine [ podman "rm" "--force" "--ignore" (containerName service index) ];
        });
      };
    };
in
{
  options.icefield = {
    cluster = mkOption {
      type = types.str;
      description = "The cluster's name.";
    };
    node = mkOption {
      type = types.str;
      description = "The node's name.";
    };
    address = mkOption {
      type = types.str;
      description = "The address that the node's replicas listen on and are reached by.";
    };
    openFirewall = mkOption {
      type = types.bool;
      default = true;
      description = "Whether the firewall lets TCP connections to the replicas' ports in.";
    };
    services = mkOption {
      type = types.attrsOf (types.submodule serviceModule);
      default = { };
      description = "The services that have a replica on this node.";
    };
  };

  config = {
    systemd.services = builtins.listToAttrs (eachReplica [ "exec" "nix" "container" ] unit);

    systemd.timers = builtins.listToAttrs (
      lib.concatMap (
        service:
        map (index: {
          name = "icefield-${service.name}@${index}";
          value = {
            description = "Timer for job ${service.name}";
            wantedBy = [ "timers.target" ];
            timerConfig = {
              OnCalendar = service.job.calendar;
              AccuracySec = "1s";
              # Catch up once on runs that were missed while the machine was off.
              Persistent = true;
            };
          };
        }) (builtins.attrNames service.replicas)
      ) (builtins.filter (service: service.job != null && service.job.calendar != [ ]) services)
    );

    # Mounted when their replica starts, not when the machine does.
    systemd.mounts = lib.concatMap (
      service:
      lib.concatMap (
        index:
        lib.mapAttrsToList (
          volume: mount:
          mount
          // {
            where = "/var/lib/${volumesDirectory service index}/${volume}";
            wants = [ "network-online.target" ];
            after = [ "network-online.target" ];
          }
        ) service.mounts
      ) (builtins.attrNames service.replicas)
    ) services;

    # No unit of ours makes the directories of what runs otherwise.
    systemd.tmpfiles.rules = lib.concatMap (directory: [ "d ${directory} 0700 - - -" ]) (
      builtins.concatLists (eachReplica [ "microvm" "nixos" ] (_: _: replica: replica.volumes))
    );

    virtualisation.oci-containers =
      let
        containers = builtins.concatLists (
          eachReplica [ "container" ] (
            service: index: replica:
            lib.optional (isOci service) {
              name = containerName service index;
              value = container service index replica;
            }
          )
        );
      in
      lib.mkIf (containers != [ ]) {
        backend = "podman";
        containers = builtins.listToAttrs containers;
      };

    virtualisation.podman.enable = lib.mkIf (eachReplica [ "container" ] (_: _: _: true) != [ ]) true;

    networking.firewall.allowedTCPPorts = lib.mkIf cfg.openFirewall (portsOf (
      service: port: !builtins.elem port service.udpPorts
    ));
    networking.firewall.allowedUDPPorts = lib.mkIf cfg.openFirewall (portsOf (
      service: port: builtins.elem port service.udpPorts
    ));

    # What each service may know of those that it uses, and the files of its replicas.
    environment.etc = builtins.listToAttrs (
      lib.concatMap (
        service:
        lib.mapAttrsToList (used: file: {
          name = "icefield/endpoints/${used}.json";
          value.source = file;
        }) service.uses
        ++ lib.concatMap (
          index:
          lib.mapAttrsToList (path: file: {
            name = "${filesDirectory service index}/${lib.removePrefix "/" path}";
            value = {
              source = file;
            }
            // lib.optionalAttrs (service.fileModes ? ${path}) (
              { mode = service.fileModes.${path}; }
              // lib.optionalAttrs (service.user != null) {
                # A number is marked by a plus sign there.
                user = if builtins.match "[0-9]+" service.user != null then "+${service.user}" else service.user;
              }
            );
          }) service.replicas.${index}.files
        ) (builtins.attrNames service.replicas)
      ) services
    );

    system.stateVersion = lib.mkDefault "26.05";
  };
}
