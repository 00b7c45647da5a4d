use std::collections::BTreeMap;

use crate::{
    ConfigFile, FileContent, Lineage, Name, ReplicaIndex, Revision, Run, SecretName, ServiceName, ServiceRef, Unit,
};

/// The inputs for computing a replica's environment variables.
#[derive(Debug, Clone)]
pub struct ReplicaContext<'a> {
    /// The cluster's name.
    pub cluster: &'a Name,
    /// The service's name.
    pub service: &'a ServiceName,
    /// The full names of the services that the unit refers to by short names.
    pub uses: &'a BTreeMap<ServiceRef, ServiceName>,
    /// The replica's index.
    pub index: ReplicaIndex,
    /// The replica's place in its store, if a cluster keeps track of that.
    pub lineage: Option<Lineage>,
    /// The node that the replica runs on.
    pub node: &'a Name,
    /// The address that the replica should listen on.
    pub address: &'a str,
    /// The address at which others reach the replica, if it runs in a container or virtual machine.
    pub ip: &'a str,
    /// The service's revision.
    pub revision: &'a Revision,
    /// The replica's ports, by name.
    pub ports: &'a BTreeMap<Name, u16>,
    /// The directory with a file `SERVICE.json` for each service in `uses`.
    pub endpoints: &'a str,
    /// The directory with the unit's package, if it has one.
    pub package: Option<&'a str>,
    /// The directory of each volume, by key.
    pub volumes: &'a BTreeMap<Name, String>,
    /// The directory that the relative paths of the replica's files refer to.
    pub files: &'a str,
    /// The directory with the files that contain secrets, if it is a separate one. Its files are named by [`credential_name`].
    pub credentials: Option<&'a str>,
}

/// The error for a string whose references cannot be expanded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidReference {
    /// A `$` without a name after it.
    #[error("a lone \"$\"; write \"$$\" for a literal dollar sign")]
    Lone,
    /// A `${` without a closing `}`.
    #[error("\"${{\" without a closing \"}}\"")]
    Unclosed,
    /// The name of a variable that the replica does not have.
    #[error("unknown variable ${0}")]
    Unknown(String),
    /// The expanded text is longer than Linux can pass to a program.
    #[error("the expanded value exceeds the exec limit of {} KiB", MAX_TEXT_LEN >> 10)]
    TooLong,
    /// All expanded strings together are longer than Linux can pass to a program.
    #[error("the expanded values exceed the total exec limit of {} MiB", MAX_TOTAL_LEN >> 20)]
    TooMany,
}

/// The longest argument or variable that Linux passes to a program, in bytes (`MAX_ARG_STRLEN`).
pub(crate) const MAX_TEXT_LEN: usize = 128 << 10;

/// The largest total of arguments and variables that Linux passes to a program, in bytes: three quarters of `_STK_LIM`,
/// however large the stack may be.
const MAX_TOTAL_LEN: usize = 6 << 20;

/// True if `name` can name an environment variable: it has 1 to 1,000 bytes, and neither `=` nor control characters.
pub fn is_env_name(name: &str) -> bool {
    (1..=1_000).contains(&name.len()) && !name.contains(|c: char| c == '=' || c.is_control())
}

/// True if shells and systemd accept `name` for a variable: it has only letters, digits and `_`, and no digit first.
pub fn is_shell_name(name: &str) -> bool {
    !name.is_empty()
        && !name.starts_with(|c: char| c.is_ascii_digit())
        && name.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'_')
}

/// Returns the name of the variable for a port: `PORT_HTTP` for `http`, `PORT_RAFT_RPC` for `raft-rpc`.
pub fn port_variable(port: &Name) -> String {
    format!("PORT_{}", port.to_env_name())
}

/// The name of the variable with the directory of a unit's package.
const PACKAGE: &str = "PACKAGE";
/// The name of the variable with the address of a container or virtual machine.
const IP: &str = "ICEFIELD_IP";
/// The names of the variables with the [`Lineage`] of a store's replica.
const OF_STORES: [&str; 2] = ["ICEFIELD_LINEAGE", "ICEFIELD_MEMBERSHIP"];

/// Returns the name of the variable for a volume: `VOLUME_DATA` for `data`.
fn volume_variable(volume: &Name) -> String {
    format!("VOLUME_{}", volume.to_env_name())
}

/// Returns the name of the variable with the version of a secret: `ICEFIELD_VERSION_DB_PASSWORD` for `db-password`.
fn version_variable(secret: &SecretName) -> String {
    format!("ICEFIELD_VERSION_{}", secret.to_env_name())
}

/// Returns the name of the variable for a file: `FILE_CONF_APP_TOML` for `conf/app.toml`.
pub fn file_variable(path: &str) -> String {
    let word = |c: char| if c.is_ascii_alphanumeric() { c.to_ascii_uppercase() } else { '_' };
    format!("FILE_{}", path.trim_start_matches('/').chars().map(word).collect::<String>())
}

/// Returns the name of a secret file in the directory that holds all of a unit's secret files. The names of a unit's files never collide,
/// because validation rejects files with the same [`file_variable`].
pub fn credential_name(path: &str) -> String {
    path.trim_start_matches('/').replace('/', "_")
}

const BUILTIN_VARIABLE_NAMES: [&str; 7] = [
    "ICEFIELD_CLUSTER",
    "ICEFIELD_SERVICE",
    "ICEFIELD_INDEX",
    "ICEFIELD_NODE",
    "ICEFIELD_ADDRESS",
    "ICEFIELD_REVISION",
    "ICEFIELD_ENDPOINTS",
];

impl Unit {
    /// Returns the names of the variables that Icefield sets for each replica: `ICEFIELD_…`, `PACKAGE`, `PORT_…`, `VOLUME_…`
    /// and `FILE_…`.
    pub fn builtin_variables(&self) -> Vec<String> {
        let fixed = BUILTIN_VARIABLE_NAMES.iter().map(|name| (*name).to_owned());
        let fixed = fixed.chain(matches!(self.run, Run::Package { .. }).then(|| PACKAGE.to_owned()));
        let fixed = fixed.chain(self.run.is_sandboxed().then(|| IP.to_owned()));
        let fixed = fixed.chain(self.store.iter().flat_map(|_| OF_STORES.map(str::to_owned)));
        let fixed = fixed.chain(self.pinned_secrets().into_iter().map(|secret| version_variable(&secret)));
        let own = self.ports.keys().map(port_variable).chain(self.volumes.keys().map(volume_variable));
        fixed.chain(own).chain(self.files.keys().map(|path| file_variable(path))).collect()
    }
}

/// Returns the environment of a replica: the variables that Icefield sets, those that describe the services it uses,
/// and the unit's own `env` with its references expanded.
///
/// # Errors
/// Fails if a value of `env` refers to a variable that Icefield does not set.
pub fn replica_variables(
    unit: &Unit,
    context: &ReplicaContext<'_>,
) -> Result<BTreeMap<String, String>, InvalidReference> {
    let values = [
        context.cluster.to_string(),
        // Without the namespace, so that the same program runs in any namespace.
        context.service.name().to_owned(),
        context.index.to_string(),
        context.node.to_string(),
        context.address.to_owned(),
        context.revision.to_string(),
        context.endpoints.to_owned(),
    ];
    let mut given: BTreeMap<String, String> =
        BUILTIN_VARIABLE_NAMES.iter().map(|name| (*name).to_owned()).zip(values).collect();
    given.extend(context.package.map(|directory| (PACKAGE.to_owned(), directory.to_owned())));
    given.extend(unit.run.is_sandboxed().then(|| (IP.to_owned(), context.ip.to_owned())));
    if unit.store.is_some() {
        let Lineage { number, membership } = context.lineage.unwrap_or_else(|| Lineage::untracked(context.index));
        given
            .extend(OF_STORES.map(str::to_owned).into_iter().zip([number.to_string(), membership.as_str().to_owned()]));
    }
    let pinned = unit.pinned_secrets();
    given.extend(
        unit.secrets
            .iter()
            .filter(|(secret, _)| pinned.contains(*secret))
            .map(|(secret, version)| (version_variable(secret), version.to_string())),
    );
    given.extend(context.ports.iter().map(|(name, port)| (port_variable(name), port.to_string())));
    given.extend(context.volumes.iter().map(|(key, path)| (volume_variable(key), path.clone())));
    let path = |(file, declared): (&String, &ConfigFile)| match (&declared.content, context.credentials) {
        _ if file.starts_with('/') => file.clone(),
        (FileContent::Secret { .. }, Some(directory)) => format!("{directory}/{}", credential_name(file)),
        _ => format!("{}/{file}", context.files),
    };
    given.extend(unit.files.iter().map(|file| (file_variable(file.0), path(file))));
    for (variable, value) in unit.discovery_variables(context.cluster.as_str(), context.uses) {
        given.entry(variable).or_insert(value);
    }
    let values = expand_all(unit.env.values(), &|name| given.get(name).cloned())?;
    let own: Vec<(String, String)> = unit.env.keys().cloned().zip(values).collect();
    given.extend(own);
    Ok(given)
}

/// A part of a string with references.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Piece<'a> {
    /// Literal text.
    Text(&'a str),
    /// The name of a variable to insert.
    Variable(&'a str),
}

/// Splits `text` into literal text (`$$` stands for `$`) and references to variables (`$NAME`, `${NAME}`).
///
/// # Errors
/// Fails if a reference is malformed.
pub fn pieces(text: &str) -> Result<Vec<Piece<'_>>, InvalidReference> {
    let mut pieces = Vec::new();
    let mut rest = text;
    while let Some(at) = rest.find('$') {
        if at > 0 {
            pieces.push(Piece::Text(&rest[..at]));
        }
        rest = &rest[at + 1..];
        if let Some(after) = rest.strip_prefix('$') {
            pieces.push(Piece::Text("$"));
            rest = after;
        } else if let Some(after) = rest.strip_prefix('{') {
            let end = after.find('}').ok_or(InvalidReference::Unclosed)?;
            pieces.push(Piece::Variable(&after[..end]));
            rest = &after[end + 1..];
        } else {
            let end = rest.find(|c: char| !c.is_ascii_alphanumeric() && c != '_').unwrap_or(rest.len());
            if end == 0 || rest.starts_with(|c: char| c.is_ascii_digit()) {
                return Err(InvalidReference::Lone);
            }
            pieces.push(Piece::Variable(&rest[..end]));
            rest = &rest[end..];
        }
    }
    if !rest.is_empty() {
        pieces.push(Piece::Text(rest));
    }
    Ok(pieces)
}

/// Expands all arguments or variables of a program, as [`expand`] does.
///
/// # Errors
/// Fails for the same reasons as [`expand`], or if the result is longer than Linux can pass to a program.
pub fn expand_all<'a>(
    texts: impl IntoIterator<Item = &'a String>,
    lookup: &dyn Fn(&str) -> Option<String>,
) -> Result<Vec<String>, InvalidReference> {
    let mut length = 0;
    let expanded = |text: &String| {
        let text = expand(text, lookup)?;
        length += text.len();
        if length > MAX_TOTAL_LEN { Err(InvalidReference::TooMany) } else { Ok(text) }
    };
    texts.into_iter().map(expanded).collect()
}

/// Replaces `$NAME` and `${NAME}` in `text` by the result of `lookup`, and `$$` by `$`.
///
/// # Errors
/// Fails if a reference is malformed, if `lookup` does not know a name, or if the result is longer than Linux can pass
/// to a program. Short references to long variables can add up to any length.
pub fn expand(text: &str, lookup: &dyn Fn(&str) -> Option<String>) -> Result<String, InvalidReference> {
    let mut out = String::with_capacity(text.len());
    for piece in pieces(text)? {
        match piece {
            Piece::Text(text) => out.push_str(text),
            Piece::Variable(name) => {
                out.push_str(&lookup(name).ok_or_else(|| InvalidReference::Unknown(name.to_owned()))?);
            }
        }
        if out.len() > MAX_TEXT_LEN {
            return Err(InvalidReference::TooLong);
        }
    }
    Ok(out)
}

/// Returns the names of the variables that `text` refers to, in order.
///
/// # Errors
/// Fails if a reference is malformed.
pub fn references(text: &str) -> Result<Vec<&str>, InvalidReference> {
    let variables = pieces(text)?.into_iter().filter_map(|piece| match piece {
        Piece::Variable(name) => Some(name),
        Piece::Text(_) => None,
    });
    Ok(variables.collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn expanded(text: &str) -> Result<String, InvalidReference> {
        expand(text, &|name| (name == "PORT_HTTP").then(|| "8080".to_owned()))
    }

    #[test]
    fn expands_both_forms_and_the_escape() {
        assert_eq!(expanded("a$PORT_HTTP/b").unwrap(), "a8080/b");
        assert_eq!(expanded("${PORT_HTTP}0").unwrap(), "80800");
        assert_eq!(expanded("cost: 5$$ $${PORT_HTTP}").unwrap(), "cost: 5$ ${PORT_HTTP}");
        assert_eq!(expanded("π$PORT_HTTP").unwrap(), "π8080");
    }

    #[test]
    fn a_replica_is_told_of_its_ports_and_volumes() {
        let name = |text: &str| Name::new(text).unwrap();
        let run = crate::Run::Exec { command: vec!["serve".into()] };
        let mut unit = Unit::new(run, crate::Cpu::from_millis(1), crate::Bytes::new(1));
        unit.ports.insert(name("raft-rpc"), crate::Port::Dynamic);
        unit.volumes.insert(name("write-log"), crate::Volume::default());
        unit.env.insert("LOG".into(), "$VOLUME_WRITE_LOG/log".into());
        let service = name("db");
        let revision = unit.revision();
        let context = ReplicaContext {
            cluster: &service,
            service: &service.clone().into(),
            uses: &BTreeMap::new(),
            index: ReplicaIndex::new(3),
            lineage: None,
            node: &service,
            address: "10.0.0.1",
            ip: "10.0.0.1",
            revision: &revision,
            ports: &BTreeMap::from([(name("raft-rpc"), 7000)]),
            endpoints: "/endpoints",
            package: None,
            volumes: &unit.volume_paths("/volumes/db-3"),
            files: "/files/db-3",
            credentials: None,
        };
        let variables = replica_variables(&unit, &context).unwrap();
        assert_eq!(variables["PORT_RAFT_RPC"], "7000");
        assert_eq!(variables["VOLUME_WRITE_LOG"], "/volumes/db-3/write-log");
        assert_eq!(variables["LOG"], "/volumes/db-3/write-log/log");
        let mut given = unit.builtin_variables();
        given.push("LOG".into());
        assert!(variables.keys().all(|variable| given.contains(variable)));
        assert_eq!(variables.len(), given.len());
    }

    #[test]
    fn references_do_not_add_up_to_more_than_a_program_can_be_given() {
        let long = "x".repeat(1_000);
        let lookup = |_: &str| Some(long.clone());
        assert_eq!(expand(&"$A".repeat(131), &lookup).unwrap().len(), 131_000);
        assert_eq!(expand(&"$A".repeat(1_000_000), &lookup), Err(InvalidReference::TooLong));
        let many = vec!["$A".repeat(100); 100];
        assert_eq!(expand_all(&many[..60], &lookup).unwrap().len(), 60);
        assert_eq!(expand_all(&many, &lookup), Err(InvalidReference::TooMany));
    }

    #[test]
    fn rejects_unknown_variables() {
        assert_eq!(expanded("$NOPE"), Err(InvalidReference::Unknown("NOPE".into())));
        assert_eq!(expanded("5$"), Err(InvalidReference::Lone));
        assert_eq!(expanded("$1"), Err(InvalidReference::Lone));
        assert_eq!(expanded("${PORT_HTTP"), Err(InvalidReference::Unclosed));
    }
}
