use std::collections::BTreeMap;

use crate::template::{self, Peer, Reference, TEXTS, TemplateData, TemplateError};
use crate::{Name, Problem, ReplicaIndex, Unit};

/// A template without visible mistakes, which must be rendered with made-up data to find others.
#[derive(Debug, Clone)]
pub struct Trial<'a> {
    /// The path of the file's declaration in the spec.
    pub(super) at: String,
    /// The path of the file that the template makes.
    pub(super) file: &'a str,
    pub(super) unit: &'a Unit,
    pub(super) references: Vec<Reference>,
    /// The template.
    pub template: &'a str,
}

impl Trial<'_> {
    /// The numbers of endpoints per service that the template is tried out with: some, and none.
    pub const ENDPOINT_COUNTS: [u32; 2] = [2, 0];

    /// Renders the template in this process, which may use up all memory. Returns the problem, if there is one.
    pub fn run(&self) -> Option<Problem> {
        for peers in Self::ENDPOINT_COUNTS {
            if let Err(error) = template::try_out(self.template, &self.data(peers)) {
                return Some(self.problem(peers, &error));
            }
        }
        None
    }

    /// Describes an `error` of this template, which was rendered with `peers` endpoints of each service.
    pub fn problem(&self, peers: u32, error: &TemplateError) -> Problem {
        let when = if peers == 0 { ", when there are no endpoints" } else { "" };
        let problem = Problem::new(self.at.clone(), format!("{}{when}", of_file(self.file, error)));
        Problem { help: error.help.clone(), ..problem }
    }

    /// Returns made-up data for everything that the template refers to, with `peers` endpoints of each service.
    pub fn data(&self, peers: u32) -> TemplateData {
        let node = Name::new("node").expect("the constant is a valid name");
        let mut data = TemplateData {
            texts: TEXTS.iter().map(|text| ((*text).to_owned(), (*text).to_owned())).collect(),
            ..TemplateData::default()
        };
        for reference in &self.references {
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
                    let value = self.unit.env.get(variable).cloned();
                    data.env.insert(variable.clone(), value.unwrap_or_else(|| "1".into()));
                }
            }
        }
        data
    }
}

/// Formats a template's error. Adds the path of the file, unless the message quotes the part of the template that is at fault.
pub(super) fn of_file(path: &str, error: &TemplateError) -> String {
    if error.message.contains('"') { error.to_string() } else { format!("the file {path:?}, {error}") }
}
