use icefield_placement::ReplicaId;
use icefield_spec::template::TemplateError;
use icefield_spec::{InvalidAttributePath, InvalidReference, Name, ServiceName, ServiceRef};

use crate::Target;

/// The reason why a target cannot express a cluster.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum EmitError {
    /// The target does not support this kind of service.
    #[error(
        "service {service} is of the kind {kind}, which the target {target} cannot express; the target {instead} can"
    )]
    Unsupported {
        /// The service.
        service: ServiceName,
        /// The service's kind.
        kind: &'static str,
        /// The target.
        target: Target,
        /// A target that supports this kind.
        instead: Target,
    },
    /// The service is a gateway, whose proxy needs an agent.
    #[error("{service} is a gateway, which only the agents of a cluster run; leave it out of the file for compile")]
    Gateway {
        /// The gateway.
        service: ServiceName,
    },
    /// The service comes with its own files, and written files would refer to nothing that a node has.
    #[error(
        "service {service} comes with its own files, which only the agents of a cluster give to nodes; have Nix build it \
         (run = nix(…)), or install it on the nodes and leave out package"
    )]
    OwnFiles {
        /// The service.
        service: ServiceName,
    },
    /// A container or virtual machine has a setting that files for Nix or systemd do not express.
    #[error(
        "service {service} has {setting}, which only the agents of a cluster provide; use `icefield apply`, or leave it out"
    )]
    AgentsOnly {
        /// The service.
        service: ServiceName,
        /// The setting, in words.
        setting: &'static str,
    },
    /// The content of a file depends on endpoints, which are only known while the cluster runs.
    #[error(
        "the file {file:?} of service {service} contains endpoints of {peer}, which change while it runs, but the target \
         {target} cannot update files; have the program read {peer}.json in $ICEFIELD_ENDPOINTS (uses = [\"{peer}\"]), or ask DNS"
    )]
    Peers {
        /// The service.
        service: ServiceName,
        /// The file.
        file: String,
        /// The service whose endpoints the file contains.
        peer: ServiceRef,
        /// The target.
        target: Target,
    },
    /// A file would contain the value of a secret, but emitted files never contain secrets.
    #[error(
        "the file {file:?} of service {service} is a template with the secret {secret} in it, but the written files never \
         contain secrets; give the program the secret as a file of its own (content = secret(\"{secret}\"))"
    )]
    SecretInTemplate {
        /// The service.
        service: ServiceName,
        /// The file.
        file: String,
        /// The secret.
        secret: Name,
    },
    /// This kind of service cannot have files.
    #[error("service {service} of the kind {kind} cannot be given the file {file:?}: write it into its modules")]
    File {
        /// The service.
        service: ServiceName,
        /// The file.
        file: String,
        /// The service's kind.
        kind: &'static str,
    },
    /// A template cannot be rendered.
    #[error("the file {file:?} of service {service}: {source}")]
    Template {
        /// The service.
        service: ServiceName,
        /// The file.
        file: String,
        /// The error in the template.
        source: TemplateError,
    },
    /// The target cannot pass secrets to this kind of service.
    #[error(
        "service {service} of the kind {kind} has secrets in env, but only programs and containers can have secret variables"
    )]
    Secrets {
        /// The service.
        service: ServiceName,
        /// The service's kind.
        kind: &'static str,
    },
    /// A text refers to a variable that the replica does not have, or has a malformed reference.
    #[error("{place} of service {service}: {source}")]
    Reference {
        /// The service.
        service: ServiceName,
        /// The part of the service that contains the text.
        place: String,
        /// The error in the reference.
        source: InvalidReference,
    },
    /// A text contains a character that is not allowed in the place where it must be written.
    #[error("{place} holds the character {character:?}, which {holder} cannot hold; remove it")]
    Character {
        /// A description of the text.
        place: String,
        /// The character.
        character: char,
        /// The place that does not allow the character.
        holder: &'static str,
    },
    /// The working directory of a service is below its replicas' own directories, which only agents create.
    #[error(
        "service {service} starts in {workdir:?}, a directory that only agents create; name a volume (\"$VOLUME_…\") or an absolute \
         path as its workdir"
    )]
    Workdir {
        /// The service.
        service: ServiceName,
        /// The working directory.
        workdir: String,
    },
    /// A service has no command, although its kind needs one.
    #[error("service {service} has no command; name the program and its arguments")]
    NoCommand {
        /// The service.
        service: ServiceName,
    },
    /// A program cannot be started under its declared name.
    #[error("service {service} cannot be started: its program {program:?} {reason}")]
    Program {
        /// The service.
        service: ServiceName,
        /// The program.
        program: String,
        /// The reason, and what to write instead.
        reason: &'static str,
    },
    /// A package is neither an attribute path nor a flake reference, or cannot be used.
    #[error("service {service}: {package:?} is not a package: {reason}")]
    Package {
        /// The service.
        service: ServiceName,
        /// The package.
        package: String,
        /// The error in it.
        reason: &'static str,
    },
    /// A base starts from a flake that is relative to the declaration, and so cannot be found from the emitted files.
    #[error(
        "base {base}: the flake {flake:?} is beside the declaration and cannot be found from elsewhere; write its URL or its \
         whole path"
    )]
    Flake {
        /// The base.
        base: Name,
        /// The base's flake.
        flake: String,
    },
    /// The path of an option or a package is malformed.
    #[error("base {base}: {path:?} is not an attribute path: {source}")]
    AttributePath {
        /// The base.
        base: Name,
        /// The path.
        path: String,
        /// The error in the path.
        source: InvalidAttributePath,
    },
    /// The path is not one of a NixOS option.
    #[error("base {base}: {option:?} is not a NixOS option; write imports, options and the like as a module")]
    Option {
        /// The base.
        base: Name,
        /// The option's path.
        option: String,
    },
    /// A number is too large for an integer in Nix.
    #[error("base {base}: {number} in option {option:?} is too large for an integer in Nix")]
    Number {
        /// The base.
        base: Name,
        /// The option.
        option: String,
        /// The number.
        number: String,
    },
    /// A plan contains a replica, but not the unit of its revision.
    #[error("the plan of node {node} has the replica {replica} and no unit of its revision; compile the plan again")]
    NoUnit {
        /// The node.
        node: Name,
        /// The replica.
        replica: ReplicaId,
    },
    /// A plan refers to a base that the spec does not declare.
    #[error("node {node} is built from the base {base}, which is not declared")]
    NoBase {
        /// The node.
        node: Name,
        /// The base.
        base: Name,
    },
}
