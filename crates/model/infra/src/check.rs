//! Offline validation of the infrastructure.

use std::collections::{BTreeMap, BTreeSet};

use icefield_spec::{Name, Spec, nearest};
use serde_json::Value;

use crate::catalog::{BUILT_IN, KnownProvider, TypeSchema};
use crate::graph::{Block, Graph};
use crate::reference::{has_malformed_reference, references, references_in, texts};
use crate::terraform::{EACH, GROUP_SIZE, STATE_SIZE, fixed_port};
use crate::{Address, Backend, Cloud, Infrastructure, Reference, Role, Settings, Target};

/// The maximum total size of all settings, in bytes.
const MAX_BYTES: usize = 128 << 20;

/// Identifies an item of the [`Infrastructure`].
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Subject {
    /// A resource or a data source.
    Resource(usize),
    /// The Terraform provider at this index.
    Provider(usize),
    /// The Terraform output at this index.
    Output(usize),
    /// The Terraform state backend.
    Backend,
    /// The machine pool with this name.
    Pool(Name),
}

/// An error in the infrastructure.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InfraError {
    /// The item that has the error.
    pub subject: Subject,
    /// The offending setting.
    pub key: Option<String>,
    /// The error message. It never contains credentials.
    pub message: String,
    /// A hint on how to fix the error.
    pub help: Option<String>,
}

impl InfraError {
    pub(crate) fn new(subject: Subject, message: impl Into<String>) -> Self {
        Self { subject, key: None, message: message.into(), help: None }
    }

    pub(crate) fn at(self, key: Option<&str>) -> Self {
        Self { key: key.map(Into::into), ..self }
    }

    pub(crate) fn help(self, help: impl Into<String>) -> Self {
        Self { help: Some(help.into()), ..self }
    }
}

struct Checker<'a> {
    spec: &'a Spec,
    infrastructure: &'a Infrastructure,
    graph: &'a Graph,
    errors: Vec<InfraError>,
}

impl Infrastructure {
    /// The number of errors after which validation stops.
    const MAX_ERRORS: usize = 100;

    /// Validates the infrastructure against the `spec` of the same file.
    pub fn check(&self, spec: &Spec) -> Vec<InfraError> {
        let mut errors = Vec::new();
        let graph = Graph::new(&spec.cluster, self, &mut errors);
        self.check_kubernetes(spec, &mut errors);
        let mut checker = Checker { spec, infrastructure: self, graph: &graph, errors };
        let mut bytes = 0;
        for (address, block) in &graph.blocks {
            checker.block(address, block);
            let copies = block.pool.as_ref().map_or(1, |pool| self.pools[pool].count.div_ceil(GROUP_SIZE) as usize);
            bytes += copies * (Value::from(block.settings.clone()).to_string().len() + 1_000);
            if bytes > MAX_BYTES {
                let message = format!("the generated Terraform files would exceed {} MiB", MAX_BYTES >> 20);
                checker.errors.push(InfraError::new(block.subject.clone(), message));
            }
            if bytes > MAX_BYTES || checker.errors.len() >= Self::MAX_ERRORS {
                break;
            }
        }
        checker.providers();
        checker.outputs();
        self.backend.iter().for_each(|backend| checker.backend(backend));
        checker.errors
    }
}

impl Checker<'_> {
    fn block(&mut self, address: &Address, block: &Block) {
        let error = |message: String| InfraError::new(block.subject.clone(), message);
        let mut reserved = Role::ALL.map(Role::prefix).into_iter().chain([EACH]);
        if let Subject::Resource(_) = block.subject
            && let Some(word) = reserved.find(|word| address.name.starts_with(&format!("{word}_")))
        {
            self.errors.push(error(format!("the name prefix {word}_ is reserved for machines")));
        }
        self.kind(address, block);
        for key in ["count", "for_each"].into_iter().filter(|key| block.settings.contains_key(*key)) {
            let help = "write a loop around the call, or refer to each_machine() for one resource for each machine";
            self.errors.push(error(format!("{key} is not allowed in settings")).at(Some(key)).help(help));
        }
        self.credentials(&block.subject, &block.settings);
        for (key, _) in block.settings.iter().filter(|(_, value)| texts(value).into_iter().any(has_malformed_reference))
        {
            self.errors.push(malformed_reference(&block.subject).at(Some(key)));
        }
        for (key, reference) in block.references() {
            let is_own = block.is_part && matches!(reference.target, Target::EachMachine(_));
            let found = match reference.is_user_data() && !is_own {
                true => Some(error(
                    "user data contains the join token, so only the machine's own resource may use it".into(),
                )),
                false => self.reference(&block.subject, &reference),
            };
            self.errors.extend(found.map(|found| found.at(Some(key))));
        }
        if let Subject::Pool(pool) = &block.subject
            && let Cloud::Other { .. } = self.infrastructure.pools[pool].machine.cloud
            && !block.references().any(|(_, reference)| reference.is_user_data())
        {
            let help =
                format!("pass the seed as cloud-init user data: \"user_data\": each_machine(\"{pool}\").user_data");
            self.errors.push(
                error("these machines get no seed (first-boot config), so they could never join".into()).help(help),
            );
        }
    }

    /// Checks the type of a resource, and the arguments that the type requires.
    fn kind(&mut self, address: &Address, block: &Block) {
        let name = address.provider();
        let kind = &address.kind;
        let error = |message: String| InfraError::new(block.subject.clone(), message);
        let mut declared = self.infrastructure.providers.iter().filter(|provider| provider.name == name).peekable();
        let Some(known) = KnownProvider::named(name) else {
            if declared.peek().is_none() && name != BUILT_IN {
                let help = match nearest(name, KnownProvider::all().iter().map(|provider| provider.name)) {
                    Some(near) => format!("did you mean {near}{}?", &kind[name.len()..]),
                    None => format!("declare it: provider(\"{name}\", source = \"OWNER/{name}\")"),
                };
                self.errors.push(error(format!("{kind} belongs to provider {name}, which is not declared")).help(help));
            }
            return;
        };
        // Another version has other types. Terraform itself checks those.
        if declared.any(|provider| provider.version.is_some() || provider.source.is_some()) {
            return;
        }
        match known.schema(address) {
            Some(TypeSchema::Missing(near)) => {
                let what = if address.is_data { "data source" } else { "resource" };
                let help = near.map_or_else(
                    || format!("if another provider version has it, pin that version: provider(\"{name}\", version = \"…\")"),
                    |near| format!("did you mean {near}?"),
                );
                let message =
                    format!("the provider {name} {} has no {what} {kind}", known.version.trim_start_matches("~> "));
                self.errors.push(error(message).help(help));
            }
            Some(TypeSchema::Requires(mut required)) => {
                required.retain(|key| block.settings.get(*key).is_none_or(Value::is_null));
                if !required.is_empty() {
                    self.errors.push(error(format!("{kind} needs {}", required.join(", "))));
                }
            }
            None => {}
        }
    }

    fn reference(&self, subject: &Subject, reference: &Reference) -> Option<InfraError> {
        let error = |message: String| InfraError::new(subject.clone(), message);
        match &reference.target {
            Target::Resource(address) if !self.graph.blocks.contains_key(address) => {
                let all: Vec<String> = self.graph.blocks.keys().map(Address::to_string).collect();
                let help = nearest(&address.to_string(), all.iter().map(String::as_str))
                    .map_or("declare the resource by passing settings to the call".into(), |near| {
                        format!("did you mean {near}?")
                    });
                Some(error(format!("{address} not found")).help(help))
            }
            Target::EachMachine(pool) | Target::AllMachines(pool) if !self.graph.machines.contains_key(pool) => {
                Some(error(format!("pool {pool} not found, or its machine = is not a cloud machine")))
            }
            Target::AllMachines(pool) if self.infrastructure.pools[pool].count > STATE_SIZE => Some(
                error(format!("machines() lists at most {STATE_SIZE} machines, and pool {pool} has more"))
                    .help(format!("each_machine(\"{pool}\") creates one resource per machine")),
            ),
            Target::Port(service, port) if fixed_port(self.spec, service, port).is_none() => Some(
                error(format!("service {service} with a fixed port {port} not found"))
                    .help("dynamic ports differ between nodes; use a fixed port or a gateway port"),
            ),
            _ => None,
        }
    }

    fn providers(&mut self) {
        let mut seen = BTreeSet::new();
        for (at, provider) in self.infrastructure.providers.iter().enumerate() {
            let subject = Subject::Provider(at);
            if !seen.insert((&provider.name, provider.settings.get("alias").and_then(Value::as_str))) {
                let error = InfraError::new(subject.clone(), format!("duplicate provider {}", provider.name));
                self.errors.push(error.help("set \"alias\" on the second provider"));
            }
            self.credentials(&subject, &provider.settings);
            for (key, value) in &provider.settings {
                if references(value).iter().any(|one| !matches!(one.target, Target::Secret(_))) {
                    let message = "a provider is set up before any resource exists, so it can only refer to secrets";
                    self.errors.push(InfraError::new(subject.clone(), message).at(Some(key)));
                }
            }
        }
    }

    fn outputs(&mut self) {
        let mut values = BTreeMap::new();
        for (at, output) in self.infrastructure.outputs.iter().enumerate() {
            let subject = Subject::Output(at);
            if *values.entry(output.key()).or_insert(&output.value) != &output.value {
                let message = format!("output {} is already defined with a different value", output.name);
                self.errors.push(InfraError::new(subject.clone(), message));
            }
            self.errors.extend(has_malformed_reference(&output.value).then(|| malformed_reference(&subject)));
            for reference in references_in(&output.value) {
                let found = match self.graph.pool_of(&reference).is_some() || reference.is_user_data() {
                    true => {
                        Some(InfraError::new(subject.clone(), "an output must be a single value, not one per machine"))
                    }
                    false => self.reference(&subject, &reference),
                };
                self.errors.extend(found);
            }
        }
    }

    fn backend(&mut self, backend: &Backend) {
        self.credentials(&Subject::Backend, &backend.settings);
        if let Some((key, _)) = backend.settings.iter().find(|(_, value)| !references(value).is_empty()) {
            let error = InfraError::new(Subject::Backend, "a backend cannot have references or secrets").at(Some(key));
            self.errors.push(error.help("a backend reads credentials from its own environment variables"));
        }
        // The settings that identify a state in the known backends.
        let places = ["address", "key", "path", "prefix", "schema_name", "secret_suffix", "workspaces"];
        if !places
            .iter()
            .filter_map(|key| backend.settings.get(*key))
            .flat_map(texts)
            .any(|text| text.contains(Backend::STATE))
        {
            let error = InfraError::new(
                Subject::Backend,
                "large pools use several Terraform states, which each need their own backend location",
            );
            self.errors.push(error.help("use {state} as a placeholder for the state name: \"key\": \"shop/{state}\""));
        }
    }

    fn credentials(&mut self, subject: &Subject, settings: &Settings) {
        let is_login = matches!(subject, Subject::Provider(_) | Subject::Backend);
        for (key, _) in settings.iter().filter(|(key, value)| has_credential(key, value, is_login)) {
            let help = match subject {
                Subject::Backend => "remove it: a backend reads credentials from its own environment variables".into(),
                _ => format!(
                    "use secret(\"{}\") instead, and rotate the credential if others have seen the file",
                    key.replace('_', "-")
                ),
            };
            let error = InfraError::new(subject.clone(), format!("{key:?} contains a plaintext credential"));
            self.errors.push(error.at(Some(key)).help(help));
        }
    }
}

fn malformed_reference(subject: &Subject) -> InfraError {
    InfraError::new(
        subject.clone(),
        "this string contains a partial reference, or one of the reference delimiters ⟦ and ⟧",
    )
    .help("a reference is unknown until apply, so it can only be concatenated with other strings")
}

/// Returns true if a setting holds a credential, judging by its name or its text. `is_login` is for the settings of providers and
/// backends, in which more names mean one: elsewhere, a "token" or a "secret" is often an id.
fn has_credential(key: &str, value: &Value, is_login: bool) -> bool {
    const CREDENTIAL_KEYS: [&str; 9] = [
        "password",
        "password_wo",
        "passphrase",
        "private_key",
        "secret_key",
        "client_secret",
        "secret_string",
        "secret_data",
        "auth_token",
    ];
    const AUTH_CREDENTIAL_KEYS: [&str; 4] = ["token", "secret", "access_key", "api_key"];
    match value {
        Value::Array(items) => items.iter().any(|item| has_credential(key, item, is_login)),
        Value::Object(entries) => entries.iter().any(|(key, value)| has_credential(key, value, is_login)),
        Value::String(text) => {
            // A name in capitals is that of an environment variable.
            let is_login = is_login || key == key.to_ascii_uppercase();
            let key = key.to_ascii_lowercase();
            let mut endings = CREDENTIAL_KEYS.iter().chain(if is_login { &AUTH_CREDENTIAL_KEYS[..] } else { &[] });
            let is_literal = !text.is_empty() && references_in(text).next().is_none();
            text.contains("PRIVATE KEY-----")
                || is_literal && has_password(text)
                || is_literal && endings.any(|ending| key.ends_with(ending))
        }
        Value::Null | Value::Bool(_) | Value::Number(_) => false,
    }
}

/// Returns true if a string is a URL with a password.
fn has_password(text: &str) -> bool {
    let authority = text.split_once("://").and_then(|(_, rest)| rest.split(['/', ' ', '\n']).next());
    authority
        .and_then(|authority| authority.split_once('@'))
        .is_some_and(|(login, _)| login.contains(':') && !login.contains('$'))
}
