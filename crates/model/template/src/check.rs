use std::collections::BTreeMap;

use icefield_spec::template::{Peer, Reference, STRING_VARIABLES, TemplateData, TemplateError};
use icefield_spec::{Name, Problems, ReplicaIndex, SecretVersion, Spec};

use crate::{convert_error, references, render_template};

/// Sets the references of all templates in `spec`, and returns their errors. It runs in this process, and may use up its memory.
pub fn check_templates(spec: &mut Spec) -> Problems {
    let mut problems = Problems::default();
    for template in spec.unchecked_templates() {
        let result = check(template.source, template.env);
        template.record(result, &mut problems);
    }
    problems
}

/// Returns the references of a template, after rendering it with sample data to find runtime errors.
pub(crate) fn check(template: &str, env: &BTreeMap<String, String>) -> Result<Vec<Reference>, TemplateError> {
    let references = references(template)?;
    for (peers, circumstance) in [(2, ""), (0, ", when there are no endpoints")] {
        if let Err(error) = render_template(template, &sample_data(&references, env, peers)) {
            let mut error = convert_error(&error, true);
            error.message.push_str(circumstance);
            return Err(error);
        }
    }
    Ok(references)
}

/// Returns sample data for all `references`, with `peers` endpoints of each service.
fn sample_data(references: &[Reference], env: &BTreeMap<String, String>, peers: u32) -> TemplateData {
    let node = Name::new("node").expect("the constant is a valid name");
    let mut data = TemplateData {
        texts: STRING_VARIABLES.iter().map(|text| ((*text).to_owned(), (*text).to_owned())).collect(),
        ..TemplateData::default()
    };
    for reference in references {
        match reference {
            Reference::Port(port) => {
                data.ports.insert(port.clone(), 1);
            }
            Reference::Volume(volume) => {
                data.volumes.insert(volume.clone(), format!("/{volume}"));
            }
            Reference::Secret(secret) => {
                data.secrets.insert(secret.clone(), "secret".into());
            }
            Reference::SecretVersions(secret) => {
                let versions = [1, 2].map(|number| (SecretVersion::new(number), "secret".into()));
                data.secret_versions.insert(secret.clone(), versions.into());
            }
            Reference::Endpoints { service, port } => {
                let all = data.endpoints.entry(service.clone()).or_insert_with(|| {
                    let peer =
                        |index| Peer { index, node: node.clone(), address: "::1".into(), ports: BTreeMap::new() };
                    ReplicaIndex::first(peers).map(peer).collect()
                });
                for peer in all {
                    peer.ports.insert(port.clone(), 1);
                }
            }
            Reference::Env(variable) => {
                let value = env.get(variable).cloned();
                data.env.insert(variable.clone(), value.unwrap_or_else(|| "1".into()));
            }
        }
    }
    data
}
