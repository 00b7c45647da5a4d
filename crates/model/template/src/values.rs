//! The data of a replica as values of the template language.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use icefield_spec::template::{Peer, TemplateData};
use icefield_spec::{Name, SecretVersion, ServiceRef};
use minijinja::value::{Object, ObjectRepr, Value};

/// Returns the map of all names that a template can use.
pub(super) fn values(data: &TemplateData) -> Value {
    let mut all: BTreeMap<String, Value> = BTreeMap::new();
    for (name, text) in &data.texts {
        all.insert(name.clone(), Value::from(text.as_str()));
    }
    all.insert("index".into(), Value::from(data.index.get()));
    let address = data.texts.get("address").map_or("", String::as_str);
    all.insert("endpoint".into(), map(&data.ports, |port| Value::from(host_and_port(address, *port))));
    all.insert("ports".into(), map(&data.ports, |port| Value::from(*port)));
    all.insert("volumes".into(), map(&data.volumes, |path| Value::from(path.as_str())));
    all.insert("secrets".into(), map(&data.secrets, |secret| Value::from(secret.as_str())));
    all.insert("secret_versions".into(), map(&data.secret_versions, versions));
    all.insert("endpoints".into(), endpoints(&data.endpoints));
    let env = data.env.iter().map(|(name, text)| (name.clone(), Value::from(text.as_str())));
    all.insert("env".into(), Value::from_pairs(env));
    Value::from_pairs(all)
}

fn versions(all: &BTreeMap<SecretVersion, String>) -> Value {
    all.iter().map(|(version, value)| minijinja::context! { version => version.get(), value }).collect()
}

/// Returns a map in which every `-` of a name is written as `_`.
fn map<T>(entries: &BTreeMap<impl AsRef<str>, T>, value: impl Fn(&T) -> Value) -> Value {
    Value::from_pairs(entries.iter().map(|(name, entry)| (name.as_ref().replace('-', "_"), value(entry))))
}

/// Returns the map of `endpoints`: from each service to its endpoints, and from each namespace to its services.
fn endpoints(all: &BTreeMap<ServiceRef, Vec<Peer>>) -> Value {
    let mut entries: BTreeMap<String, Endpoints> = BTreeMap::new();
    for (service, peers) in all {
        let namespace = service.literal().namespace();
        let name = service.literal().name().replace('-', "_");
        let peers = ServiceValue(peers.clone());
        match namespace {
            Some(namespace) => {
                let entry = entries.entry(namespace.replace('-', "_")).or_default();
                entry.services.insert(name, Value::from_object(peers));
            }
            None => entries.entry(name).or_default().own = Some(Arc::new(peers)),
        }
    }
    Value::from_pairs(entries.into_iter().map(|(name, entry)| (name, Value::from_object(entry))))
}

/// A value of the map `endpoints`: a service, a namespace, or both if they share a name. [`super::references`] rejects templates that would
/// need an entry of both.
#[derive(Debug, Default)]
struct Endpoints {
    own: Option<Arc<ServiceValue>>,
    services: BTreeMap<String, Value>,
}

impl Object for Endpoints {
    fn repr(self: &Arc<Self>) -> ObjectRepr {
        ObjectRepr::Map
    }

    fn get_value(self: &Arc<Self>, key: &Value) -> Option<Value> {
        match self.services.get(key.as_str()?) {
            Some(service) => Some(service.clone()),
            None => self.own.as_ref()?.get_value(key),
        }
    }
}

/// Formats an address and a port: `10.0.0.1:80`, `[::1]:80`.
fn host_and_port(address: &str, port: u16) -> String {
    if address.contains(':') { format!("[{address}]:{port}") } else { format!("{address}:{port}") }
}

/// A service as templates see it: a map from each port to a list of endpoints, which is empty if the service has no replicas.
#[derive(Debug)]
struct ServiceValue(Vec<Peer>);

impl Object for ServiceValue {
    fn repr(self: &Arc<Self>) -> ObjectRepr {
        ObjectRepr::Map
    }

    fn get_value(self: &Arc<Self>, key: &Value) -> Option<Value> {
        let port = Name::new(&key.as_str()?.replace('_', "-")).ok()?;
        let endpoint = |peer: &Peer| {
            let number = *peer.ports.get(&port)?;
            Some(Value::from_object(Endpoint { peer: peer.clone(), port: number }))
        };
        Some(self.0.iter().filter_map(endpoint).collect())
    }
}

/// A port of a replica of another service.
#[derive(Debug)]
struct Endpoint {
    peer: Peer,
    port: u16,
}

impl Object for Endpoint {
    fn repr(self: &Arc<Self>) -> ObjectRepr {
        ObjectRepr::Map
    }

    fn get_value(self: &Arc<Self>, key: &Value) -> Option<Value> {
        Some(match key.as_str()? {
            "address" => Value::from(self.peer.address.as_str()),
            "port" => Value::from(self.port),
            "node" => Value::from(self.peer.node.as_str()),
            "index" => Value::from(self.peer.index.get()),
            _ => return None,
        })
    }

    fn render(self: &Arc<Self>, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&host_and_port(&self.peer.address, self.port))
    }
}
