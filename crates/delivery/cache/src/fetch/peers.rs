use std::fmt;
use std::sync::{Arc, OnceLock};

use icefield_client::Http;

use super::source::Source;
use crate::hash::Hash;
use crate::store_path::PathHash;

/// The number of children of each node in the distribution tree.
const FAN_OUT: usize = 4;

/// Another node that serves its paths.
#[derive(Debug, Clone)]
pub struct Peer {
    /// The node's name. It must be the same on every node.
    pub name: String,
    /// The node's zone. Nodes fetch paths within their zone, and only one of them fetches from elsewhere.
    pub zone: String,
    /// The URL of the peer's binary cache.
    pub url: String,
}

/// Returns the HTTP client that reaches a peer.
type ClientFactory = Box<dyn Fn(&Peer) -> Http + Send + Sync>;

/// The nodes that fetch paths from each other.
///
/// Each path has its own tree of nodes. A node's place in it comes from a hash of its name and the path, so every node
/// computes the same tree. A node fetches the path from its parent, which fetches it from its own parent, all at the
/// same time. The roots of all zones form a tree in the same way, and its root fetches the path from upstream. So every
/// node sends a path only a few times, the load of different paths falls on different nodes, and no node has to know
/// which paths the others have.
pub struct Peers {
    own: (String, String),
    sources: PeerSources,
}

/// The peer selection strategy.
enum PeerSources {
    /// All peers, and a factory for their HTTP clients, which are created lazily.
    Tree(Vec<(Peer, OnceLock<Arc<Source>>)>, ClientFactory),
    /// A fixed list of peers for all paths, nearest first.
    Fixed(Vec<Arc<Source>>),
}

impl Peers {
    /// Creates the peers of the node `name` in `zone`. `client_factory` returns the HTTP client for a peer.
    pub fn new(
        name: impl Into<String>,
        zone: impl Into<String>,
        peers: impl IntoIterator<Item = Peer>,
        client_factory: impl Fn(&Peer) -> Http + Send + Sync + 'static,
    ) -> Self {
        let name = name.into();
        let zone = zone.into();
        let peers = peers.into_iter().filter(|peer| peer.name != name).map(|peer| (peer, OnceLock::new()));
        let sources = PeerSources::Tree(peers.collect(), Box::new(client_factory));
        Self { own: (name, zone), sources }
    }

    /// Creates a fixed peer list for the node `name`, nearest first.
    pub fn fixed(name: impl Into<String>, sources: impl IntoIterator<Item = Source>) -> Self {
        let sources = sources.into_iter().map(Arc::new).collect();
        Self { own: (name.into(), String::new()), sources: PeerSources::Fixed(sources) }
    }

    pub(super) fn own_name(&self) -> &str {
        &self.own.0
    }

    /// Returns the peers to try for a path: this node's parent in the tree, then its further ancestors as fallbacks.
    pub(super) fn sources(&self, hash: PathHash) -> Vec<Arc<Source>> {
        let (peers, client_factory) = match &self.sources {
            PeerSources::Tree(peers, client_factory) => (peers, client_factory),
            PeerSources::Fixed(sources) => return sources.clone(),
        };
        let all = peers.iter().map(|(peer, _)| (peer.name.as_str(), peer.zone.as_str()));
        let tree_ancestors = tree_ancestors((&self.own.0, &self.own.1), all, hash);
        let source = |name| {
            let (peer, source) = peers.iter().find(|(peer, _)| peer.name == name)?;
            Some(Arc::clone(source.get_or_init(|| Arc::new(Source::new(&peer.url, client_factory(peer))))))
        };
        tree_ancestors.into_iter().filter_map(source).collect()
    }
}

impl fmt::Debug for Peers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let count = match &self.sources {
            PeerSources::Tree(peers, _) => peers.len(),
            PeerSources::Fixed(sources) => sources.len(),
        };
        f.debug_struct("Peers").field("own", &self.own).field("count", &count).finish_non_exhaustive()
    }
}

/// Returns the ancestors of a node in the tree of a path, nearest first. Each node is given by its name and its zone.
fn tree_ancestors<'a>(
    own: (&'a str, &'a str),
    peers: impl Iterator<Item = (&'a str, &'a str)>,
    hash: PathHash,
) -> Vec<&'a str> {
    let place = |name: &str| Hash::of(format!("{hash} {name}").as_bytes());
    let mut nodes: Vec<(Hash, &str, &str)> = peers.chain([own]).map(|(name, zone)| (place(name), name, zone)).collect();
    nodes.sort_unstable();
    let zone: Vec<&str> = nodes.iter().filter(|node| node.2 == own.1).map(|node| node.1).collect();
    let mut roots: Vec<&str> = Vec::new();
    let mut zones: Vec<&str> = Vec::new();
    for (_, name, zone) in &nodes {
        if !zones.contains(zone) {
            zones.push(zone);
            roots.push(name);
        }
    }
    let mut tree_ancestors = ancestors(&zone, own.0);
    let root = zone.first().copied().unwrap_or(own.0);
    tree_ancestors.extend(ancestors(&roots, root));
    tree_ancestors
}

/// Returns the ancestors of a node in a tree that is stored like a heap.
fn ancestors<'a>(nodes: &[&'a str], of: &str) -> Vec<&'a str> {
    let mut tree_ancestors = Vec::new();
    let mut at = nodes.iter().position(|name| *name == of).unwrap_or_default();
    while at > 0 {
        at = (at - 1) / FAN_OUT;
        tree_ancestors.extend(nodes.get(at));
    }
    tree_ancestors
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use super::*;

    #[test]
    fn the_tree_is_the_same_seen_from_each_node() {
        let names: Vec<String> = (0..200).map(|n| format!("n{n}")).collect();
        let zones = ["a", "b", "c"];
        let nodes: Vec<(&str, &str)> =
            names.iter().enumerate().map(|(n, name)| (name.as_str(), zones[n % 3])).collect();
        let zone_of: HashMap<&str, &str> = nodes.iter().copied().collect();
        for hash in ["q21fflpvcd8pl7zsyj2437gljcpv3g8m", "a14dyi2ck3gzgnlk5718pn8bcrwavq2k"] {
            let hash: PathHash = hash.parse().unwrap();
            let all: HashMap<&str, Vec<&str>> = nodes
                .iter()
                .map(|own| (own.0, tree_ancestors(*own, nodes.iter().copied().filter(|node| node != own), hash)))
                .collect();
            let mut children: HashMap<&str, usize> = HashMap::new();
            let mut roots = 0;
            let mut across = 0;
            for (name, tree_ancestors) in &all {
                match tree_ancestors.first() {
                    None => roots += 1,
                    Some(parent) => {
                        // The rest of the list must be the one that the parent computes for itself.
                        assert_eq!(tree_ancestors[1..], all[parent][..], "{name}");
                        *children.entry(parent).or_default() += 1;
                        across += usize::from(zone_of[parent] != zone_of[name]);
                    }
                }
                assert!(tree_ancestors.len() <= 5, "{tree_ancestors:?}");
            }
            assert_eq!((roots, across), (1, 2));
            assert!(children.values().all(|children| *children <= FAN_OUT + 2));
        }
    }

    #[test]
    fn paths_have_different_trees() {
        let root = |hash: &str| {
            let names = ["a", "b", "c", "d", "e", "f", "g", "h"];
            let hash: PathHash = hash.parse().unwrap();
            *tree_ancestors(("z", ""), names.iter().map(|name| (*name, "")), hash).last().unwrap_or(&"z")
        };
        let hashes = (0..20).map(|n| format!("{n:0>32}"));
        let roots: std::collections::BTreeSet<&str> = hashes.map(|hash| root(&hash)).collect();
        assert!(roots.len() > 3, "{roots:?}");
    }
}
