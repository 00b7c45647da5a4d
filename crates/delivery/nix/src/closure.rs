use std::collections::BTreeMap;

use icefield_spec::StorePath;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// A store path and its transitive runtime dependencies.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Closure {
    /// The store paths, including the root.
    pub paths: BTreeMap<StorePath, ClosurePath>,
}

/// The metadata of a store path in a closure.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClosurePath {
    /// The path's size as an archive (NAR), in bytes.
    pub size: u64,
    /// The hash of that archive, in any of the forms that Nix prints.
    pub nar_hash: String,
    /// The paths that it refers to.
    pub references: Vec<StorePath>,
}

impl Closure {
    /// Returns the total size of all paths, in bytes.
    pub fn size(&self) -> u64 {
        self.paths.values().map(|path| path.size).fold(0, u64::saturating_add)
    }

    /// Parses the response of `nix path-info --json`: a list of paths (until Nix 2.18), or a map by path. Omits paths that the store does
    /// not have.
    pub(crate) fn parse(response: &str) -> Option<Self> {
        let value: Value = serde_json::from_str(response).ok()?;
        let mut paths = BTreeMap::new();
        match &value {
            Value::Array(list) => {
                for entry in list.iter().filter(|entry| entry["valid"] != Value::Bool(false)) {
                    paths.insert(entry["path"].as_str()?.parse().ok()?, closure_path(entry, "")?);
                }
            }
            Value::Object(set) => {
                // The newest format keys paths by their base name.
                let (set, store) = match (set.get("info").and_then(Value::as_object), set.get("storeDir")) {
                    (Some(info), store) => {
                        (info, format!("{}/", store.and_then(Value::as_str).unwrap_or("/nix/store")))
                    }
                    (None, _) => (set, String::new()),
                };
                for (path, entry) in set.iter().filter(|(_, entry)| !entry.is_null()) {
                    paths.insert(format!("{store}{path}").parse().ok()?, closure_path(entry, &store)?);
                }
            }
            _ => return None,
        }
        Some(Self { paths })
    }
}

/// Reads the properties of a path. `store` is the prefix of its references.
fn closure_path(entry: &Value, store: &str) -> Option<ClosurePath> {
    let references = entry["references"].as_array()?.iter();
    let references = references.map(|reference| format!("{store}{}", reference.as_str()?).parse().ok());
    Some(ClosurePath {
        size: entry["narSize"].as_u64()?,
        nar_hash: entry["narHash"].as_str().unwrap_or_default().to_owned(),
        references: references.collect::<Option<_>>()?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn path_info_of_all_nix_versions_is_parsed() {
        let a = "d8saylrbwdk1qrhr29965vdb9ahx5y0d-a";
        let b = "d8saylrbwdk1qrhr29965vdb9ahx5y0d-b";
        let list = format!(
            r#"[{{"path":"/s/x/{a}","narSize":7,"references":["/s/x/{a}"]}},{{"path":"/s/x/{b}","valid":false}}]"#
        );
        let set = format!(r#"{{"/s/x/{a}":{{"narSize":7,"references":["/s/x/{a}"]}},"/s/x/{b}":null}}"#);
        let newest = format!(
            r#"{{"version":2,"storeDir":"/s/x","info":{{"{a}":{{"narSize":7,"references":["{a}"]}},"{b}":null}}}}"#
        );
        for response in [list, set, newest] {
            let closure = Closure::parse(&response).unwrap_or_else(|| panic!("{response}"));
            let path: StorePath = format!("/s/x/{a}").parse().unwrap();
            assert_eq!(closure.paths.keys().collect::<Vec<_>>(), [&path]);
            assert_eq!((closure.size(), &closure.paths[&path].references), (7, &vec![path.clone()]));
        }
        assert_eq!(Closure::parse("null"), None);
        assert_eq!(Closure::parse(""), None);
    }
}
