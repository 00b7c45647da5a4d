use std::fmt;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// An object of any kind, as JSON.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Object(pub Value);

/// The kind, the namespace and the name of an object.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ObjectId {
    /// The kind, such as `Deployment`.
    pub kind: String,
    /// The namespace; empty for cluster-scoped objects.
    pub namespace: String,
    /// The object's `metadata.name`.
    pub name: String,
}

impl ObjectId {
    /// Creates the ID of a Kubernetes object.
    pub fn new(kind: &str, namespace: &str, name: &str) -> Self {
        Self { kind: kind.to_owned(), namespace: namespace.to_owned(), name: name.to_owned() }
    }
}

impl fmt::Display for ObjectId {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let slash = if self.namespace.is_empty() { "" } else { "/" };
        write!(formatter, "{} {}{slash}{}", self.kind, self.namespace, self.name)
    }
}

impl Object {
    /// Converts a typed object.
    pub fn new(typed: &(impl k8s_openapi::Resource + Serialize)) -> Self {
        Self(json!(typed))
    }

    /// Creates an object of a custom resource.
    pub fn custom(api_version: &str, kind: &str, metadata: &ObjectMeta, spec: Value) -> Self {
        let mut object = json!({ "apiVersion": api_version, "kind": kind, "metadata": metadata });
        object["spec"] = spec;
        Self(object)
    }

    /// Returns the kind, the namespace and the name.
    pub fn id(&self) -> ObjectId {
        ObjectId::new(self.text("/kind"), self.text("/metadata/namespace"), self.text("/metadata/name"))
    }

    /// Returns the string at a JSON pointer; empty if there is none.
    pub fn text(&self, pointer: &str) -> &str {
        self.0.pointer(pointer).and_then(Value::as_str).unwrap_or_default()
    }

    /// Returns the count at a JSON pointer; 0 if there is none.
    pub fn count(&self, pointer: &str) -> u32 {
        self.0.pointer(pointer).and_then(Value::as_u64).map_or(0, |count| u32::try_from(count).unwrap_or(u32::MAX))
    }

    /// Returns the items of the list at a JSON pointer.
    pub fn items(&self, pointer: &str) -> &[Value] {
        self.0.pointer(pointer).and_then(Value::as_array).map_or(&[], Vec::as_slice)
    }

    /// Returns the value of a label.
    pub fn label(&self, key: &str) -> Option<&str> {
        self.0["metadata"]["labels"][key].as_str()
    }

    /// Returns the value of an annotation.
    pub fn annotation(&self, key: &str) -> Option<&str> {
        self.0["metadata"]["annotations"][key].as_str()
    }

    /// True if this pod is ready, and not terminating.
    pub fn is_ready_pod(&self) -> bool {
        self.text("/metadata/deletionTimestamp").is_empty()
            && self.items("/status/conditions").iter().any(|own| own["type"] == "Ready" && own["status"] == "True")
    }

    /// Removes `resourceVersion`, making a write unconditional.
    pub fn clear_resource_version(&mut self) {
        if let Some(metadata) = self.0.get_mut("metadata").and_then(Value::as_object_mut) {
            metadata.remove("resourceVersion");
        }
    }

    /// Sets a field. Anything on its path that is not a map is replaced by one.
    pub fn set(&mut self, path: &[&str], value: impl Into<Value>) {
        let mut at = &mut self.0;
        for key in path {
            if !at.is_object() {
                *at = json!({});
            }
            at = &mut at[key];
        }
        *at = value.into();
    }
}

/// Serializes objects as multi-document YAML with sorted keys.
pub fn yaml(objects: &[Object]) -> String {
    // JSON is YAML, too.
    let document =
        |object: &Object| serde_saphyr::to_string(&PlainValue(&object.0)).unwrap_or_else(|_| format!("{}\n", object.0));
    objects.iter().map(document).collect::<Vec<_>>().join("---\n")
}

/// A value for formats other than JSON. With its feature `arbitrary_precision`, which Starlark turns on, serde_json hands them
/// its numbers as maps.
struct PlainValue<'a>(&'a Value);

impl Serialize for PlainValue<'_> {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.0 {
            Value::Number(number) => match number.as_i64() {
                Some(whole) => serializer.serialize_i64(whole),
                None => serializer.serialize_f64(number.as_f64().unwrap_or_default()),
            },
            Value::Array(items) => serializer.collect_seq(items.iter().map(PlainValue)),
            Value::Object(fields) => serializer.collect_map(fields.iter().map(|(key, value)| (key, PlainValue(value)))),
            other => other.serialize(serializer),
        }
    }
}
