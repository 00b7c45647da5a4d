use icefield_plan::ReplicaId;
use icefield_spec::template::TemplateError;
use icefield_spec::{InvalidAttributePath, InvalidReference, Name, SecretName, ServiceName, ServiceRef};

use crate::Target;

/// An error generating files for a target.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum EmitError {
    /// The target does not support this kind of service.
    #[error("service {service}: target {target} does not support kind {kind}; use target {instead}")]
    Unsupported {
        /// The name of the affected service.
        service: ServiceName,
        /// The service's kind.
        kind: &'static str,
        /// The output format.
        target: Target,
        /// A target that supports this kind.
        instead: Target,
    },
    /// The service is a gateway, whose proxy needs an agent.
    #[error("{service} is a gateway, which requires cluster agents; remove it from the file before compiling")]
    Gateway {
        /// The name of the gateway service.
        service: ServiceName,
    },
    /// The service has a package, which would not exist on nodes without an agent.
    #[error(
        "service {service} has a package, which only cluster agents can distribute; build it with Nix (run = nix(…)), or install \
         it on the nodes and remove package"
    )]
    PackageRequiresAgent {
        /// The name of the affected service.
        service: ServiceName,
    },
    /// A container or virtual machine has a setting that files for Nix or systemd do not express.
    #[error(
        "service {service} has {setting}, which only cluster agents support; use `icefield apply`, or remove the setting"
    )]
    AgentsOnly {
        /// The name of the affected service.
        service: ServiceName,
        /// A description of the unsupported setting.
        setting: &'static str,
    },
    /// The content of a file depends on endpoints, which are only known while the cluster runs.
    #[error(
        "file {file:?} of service {service} contains endpoints of {peer}, which change at runtime, but target {target} cannot \
         update files; read {peer}.json in $ICEFIELD_ENDPOINTS (uses = [\"{peer}\"]), or use DNS"
    )]
    Peers {
        /// The name of the affected service.
        service: ServiceName,
        /// The path of the config file.
        file: String,
        /// The service whose endpoints the file contains.
        peer: ServiceRef,
        /// The output format.
        target: Target,
    },
    /// A file would contain the value of a secret, but emitted files never contain secrets.
    #[error(
        "file {file:?} of service {service} is a template that uses secret {secret}, but generated files never contain secrets; \
         pass the secret as a separate file (content = secret(\"{secret}\"))"
    )]
    SecretInTemplate {
        /// The name of the affected service.
        service: ServiceName,
        /// The path of the config file.
        file: String,
        /// The name of the referenced secret.
        secret: SecretName,
    },
    /// This kind of service cannot have files.
    #[error("service {service} of kind {kind} does not support files; define {file:?} in its modules")]
    File {
        /// The name of the affected service.
        service: ServiceName,
        /// The path of the config file.
        file: String,
        /// The service's kind.
        kind: &'static str,
    },
    /// A template cannot be rendered.
    #[error("the file {file:?} of service {service}: {source}")]
    Template {
        /// The name of the affected service.
        service: ServiceName,
        /// The path of the config file.
        file: String,
        /// The error in the template.
        source: TemplateError,
    },
    /// The target cannot pass secrets to this kind of service.
    #[error("service {service} of kind {kind} has secrets in env, which only processes and containers support")]
    Secrets {
        /// The name of the affected service.
        service: ServiceName,
        /// The service's kind.
        kind: &'static str,
    },
    /// A string refers to a variable that the replica does not have, or has a malformed reference.
    #[error("{place} of service {service}: {source}")]
    Reference {
        /// The name of the affected service.
        service: ServiceName,
        /// The setting that contains the reference.
        place: String,
        /// The error in the reference.
        source: InvalidReference,
    },
    /// A string contains a character that its destination does not allow.
    #[error("{place} contains the character {character:?}, which is not allowed in {holder}; remove it")]
    Character {
        /// The setting that contains the character.
        place: String,
        /// The invalid character.
        character: char,
        /// The destination that does not allow the character.
        holder: &'static str,
    },
    /// The working directory of a service is below its replicas' own directories, which only agents create.
    #[error(
        "service {service} has workdir {workdir:?}, which only agents create; use a volume (\"$VOLUME_…\") or an absolute path"
    )]
    Workdir {
        /// The name of the affected service.
        service: ServiceName,
        /// The working directory.
        workdir: String,
    },
    /// A service has no command, although its kind needs one.
    #[error("service {service} has no command; specify the executable and its arguments")]
    NoCommand {
        /// The name of the affected service.
        service: ServiceName,
    },
    /// A program cannot be started under its declared name.
    #[error("cannot start service {service}: executable {program:?} {reason}")]
    Program {
        /// The name of the affected service.
        service: ServiceName,
        /// The executable name.
        program: String,
        /// The reason, and what to write instead.
        reason: &'static str,
    },
    /// A package is neither an attribute path nor a flake reference, or cannot be used.
    #[error("service {service}: invalid package {package:?}: {reason}")]
    Package {
        /// The name of the affected service.
        service: ServiceName,
        /// The invalid package reference.
        package: String,
        /// The reason why it is invalid.
        reason: &'static str,
    },
    /// A base uses a flake path relative to `icefield.star`, which the emitted files cannot resolve.
    #[error(
        "base {base}: cannot resolve the relative flake {flake:?} from the generated files; use a URL or an absolute path"
    )]
    Flake {
        /// The name of the base.
        base: Name,
        /// The base's flake.
        flake: String,
    },
    /// The path of an option or a package is malformed.
    #[error("base {base}: {path:?} is not an attribute path: {source}")]
    AttributePath {
        /// The name of the base.
        base: Name,
        /// The malformed attribute path.
        path: String,
        /// The error in the path.
        source: InvalidAttributePath,
    },
    /// The attribute path is not a NixOS option.
    #[error("base {base}: {option:?} is not a NixOS option; write imports, options and the like as a module")]
    Option {
        /// The name of the base.
        base: Name,
        /// The option's path.
        option: String,
    },
    /// A number is too large for an integer in Nix.
    #[error("base {base}: {number} in option {option:?} is too large for an integer in Nix")]
    Number {
        /// The name of the base.
        base: Name,
        /// The NixOS option that has the value.
        option: String,
        /// The out-of-range value.
        number: String,
    },
    /// A node config contains a replica, but not the unit of its revision.
    #[error("the config of node {node} has replica {replica} but no unit for its revision; recompile the node config")]
    NoUnit {
        /// The node name.
        node: Name,
        /// The replica whose unit is missing.
        replica: ReplicaId,
    },
    /// A node config refers to a base that the spec does not declare.
    #[error("node {node} is built from the base {base}, which is not declared")]
    NoBase {
        /// The node name.
        node: Name,
        /// The name of the base.
        base: Name,
    },
}
