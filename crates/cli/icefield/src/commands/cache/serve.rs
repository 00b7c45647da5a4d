use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use clap::Args;
use icefield_build::cache::{http, open, read, secret_key};
use icefield_cache::{
    Cache, CacheInfo, Fetcher, Limits, Peer, Peers, PublicKey, Security, Server, Source, Tokens, certificate_config,
};
use icefield_client::{HttpOptions, IdentityDirectory, Keyring, SharedIdentity};
use icefield_command::CommandError;
use icefield_pki::ExpectedPeer;
use icefield_spec::{Bytes, Name};

use super::source::{StoreArgs, shared, store_dir};
use crate::daemon::{die_with_parent, log_to_stderr, shutdown_signal};
use crate::open_files::raise_file_limit;
use crate::{connect, output};

/// Serves a Nix binary cache: a directory, this machine's store, and paths from other caches
///
/// Without --dir and --from-store, it serves the local store. Non-loopback addresses require TLS, with a cluster machine's --identity or a
/// --certificate.
#[derive(Debug, Args)]
pub(crate) struct ServeArgs {
    /// The address and port to listen on
    #[arg(long, value_name = "ADDRESS:PORT", default_value = "127.0.0.1:7790")]
    listen: SocketAddr,
    /// The directory to serve, in the layout of `nix copy --to file://DIR`; it is created if it does not exist
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Serve the paths in the Nix store
    #[arg(long)]
    from_store: bool,
    /// Sign the paths that are served with the secret key in this file; may be repeated
    #[arg(long, value_name = "FILE")]
    key: Vec<PathBuf>,
    /// Accept uploads from clients with a token listed in this file, one per line
    #[arg(long, value_name = "FILE", requires = "dir", help_heading = "Uploads")]
    tokens: Option<PathBuf>,
    /// Accept only paths that this public key (NAME:BASE64) has signed, from clients and from other caches; may be repeated
    #[arg(long, value_name = "KEY")]
    trusted_key: Vec<PublicKey>,
    /// Fetch and store missing paths from this upstream cache; may be repeated, and the first that has a path is used
    #[arg(long, value_name = "URL", requires = "dir", requires = "trusted_key", help_heading = "Other caches")]
    upstream: Vec<String>,
    /// A peer cache, tried before any --upstream; may be repeated
    #[arg(long, value_name = "NAME=URL[@ZONE]", requires = "name", value_parser = peer, help_heading = "Other caches")]
    peer: Vec<(Name, String, String)>,
    /// This node's name, as its peers know it
    #[arg(long, help_heading = "Other caches")]
    name: Option<Name>,
    /// The zone of this node: the nodes of a zone fetch paths from each other, and only one of them from elsewhere
    #[arg(long, default_value = "", help_heading = "Other caches")]
    zone: String,
    /// The cache's priority: clients try the lowest number first; cache.nixos.org has 40
    #[arg(long, value_name = "NUMBER")]
    priority: Option<u32>,
    /// The largest NAR to accept
    #[arg(long, value_name = "SIZE", default_value = "16GiB", help_heading = "Uploads")]
    max_nar_size: Bytes,
    /// Serve TLS with the server or node certificate in this directory; it is also used for mTLS to --peer nodes
    #[arg(long, value_name = "DIR", conflicts_with = "certificate", help_heading = "TLS")]
    identity: Option<PathBuf>,
    /// Serve TLS with the certificate chain in this PEM file
    #[arg(long, value_name = "FILE", requires = "certificate_key", help_heading = "TLS")]
    certificate: Option<PathBuf>,
    /// The PEM file with the private key for --certificate
    #[arg(long, value_name = "FILE", requires = "certificate", help_heading = "TLS")]
    certificate_key: Option<PathBuf>,
    #[command(flatten, next_help_heading = "Nix store")]
    store: StoreArgs,
    /// Exit when the parent process exits
    #[arg(long, hide = true, value_name = "PID")]
    die_with_parent: Option<i32>,
}

pub(super) fn run(arguments: ServeArgs) -> Result<u8, CommandError> {
    if let Some(parent) = arguments.die_with_parent {
        die_with_parent(parent)?;
    }
    log_to_stderr();
    raise_file_limit();
    let identity = arguments.identity.as_ref().map(identity).transpose()?;
    let keyring = identity.as_ref().map(|identity| identity.keyring.clone());
    let security = security(&arguments, keyring.clone())?;
    let address = arguments.listen;
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    runtime.block_on(async {
        if let Some(identity) = identity {
            tokio::spawn(identity.reload_periodically());
        }
        let scheme = if matches!(security, Security::Plain) { "http" } else { "https" };
        let (cache, _alone) = cache(arguments, keyring.as_ref())?;
        let server = Server::bind(address, cache).await.map_err(|error| {
            CommandError::caused_by(format!("cannot listen on {address}"), &error)
                .hint("choose another address with --listen ADDRESS:PORT")
        })?;
        output::line(&format!("serving on {scheme}://{}", server.address()))?;
        server
            .run_until(security, async {
                shutdown_signal().await;
            })
            .await;
        Ok(0)
    })
}

/// Returns the cache to serve, and the lock on its directory if paths are written into it.
fn cache(arguments: ServeArgs, keyring: Option<&Keyring>) -> Result<(Cache, Option<std::fs::File>), CommandError> {
    let from_store = arguments.from_store || arguments.dir.is_none();
    let store = if from_store { Some(shared(&arguments.store)?) } else { None };
    // An existing cache directory records its store prefix.
    let wanted = match &arguments.dir {
        Some(dir) if !from_store && dir.join("nix-cache-info").exists() => None,
        _ => Some(store_dir()?),
    };
    let directory = arguments.dir.as_deref().map(|dir| open(dir, wanted.as_ref())).transpose()?.map(Arc::new);
    let mut info = directory.as_ref().map_or_else(CacheInfo::default, |directory| directory.info().clone());
    if let Some(store) = &store {
        info.store_dir = store.dir().clone();
    }
    info.want_mass_query = true;
    info.priority = arguments.priority.unwrap_or(CacheInfo::default().priority);
    let takes = arguments.tokens.is_some() || !arguments.upstream.is_empty() || !arguments.peer.is_empty();
    let alone = match &directory {
        Some(directory) if takes => Some(directory.sweep().map_err(|error| {
            CommandError::caused_by("cannot open the cache directory for uploads", &error)
                .hint("only one `icefield cache serve` can write to a directory at a time")
        })?),
        _ => None,
    };
    let fetcher = match &directory {
        Some(directory) if !arguments.upstream.is_empty() || !arguments.peer.is_empty() => {
            let upstreams = arguments.upstream.iter().map(|url| Ok(Source::new(connect::checked(url)?, http(url)?)));
            let upstreams = upstreams.collect::<Result<_, CommandError>>()?;
            let peers = peers(&arguments, keyring)?;
            Some(Fetcher::new(Arc::clone(directory), peers, upstreams, arguments.trusted_key.clone()))
        }
        _ => None,
    };
    let tokens = arguments.tokens.as_deref().map(read).transpose()?.map(|text| Tokens::read(&text));
    if tokens.as_ref().is_some_and(Tokens::is_empty) {
        return Err(CommandError::new("the --tokens file contains no token").hint("list one token per line"));
    }
    let keys = arguments.key.iter().map(|path| secret_key(path)).collect::<Result<_, _>>()?;
    let limits = Limits { max_nar_size: arguments.max_nar_size.get(), ..Limits::default() };
    let trusted = arguments.trusted_key;
    let tokens = tokens.unwrap_or_default();
    Ok((Cache { info, directory, store, fetcher, closures: None, keys, trusted, tokens, limits }, alone))
}

fn peers(arguments: &ServeArgs, keyring: Option<&Keyring>) -> Result<Option<Peers>, CommandError> {
    let Some(own) = arguments.name.as_ref() else { return Ok(None) };
    if arguments.peer.is_empty() {
        return Ok(None);
    }
    let peer = |(name, url, zone): &(Name, String, String)| {
        Ok(Peer { name: name.to_string(), zone: zone.clone(), url: connect::checked(url)? })
    };
    let peers: Vec<Peer> = arguments.peer.iter().map(peer).collect::<Result<_, CommandError>>()?;
    // Without an identity, one client serves for all peers.
    let first = peers.iter().find(|peer| keyring.is_none() && peer.url.starts_with("https://"));
    let alike = http(first.map_or("http://", |peer| &peer.url))?;
    let keyring = keyring.cloned();
    let reach = move |peer: &Peer| match (&keyring, Name::new(&peer.name)) {
        (Some(keyring), Ok(name)) if peer.url.starts_with("https://") => {
            keyring.http(HttpOptions::default(), ExpectedPeer::Node(name))
        }
        _ => alike.clone(),
    };
    Ok(Some(Peers::new(own.as_str(), &arguments.zone, peers, reach)))
}

fn identity(path: &PathBuf) -> Result<SharedIdentity, CommandError> {
    let directory = IdentityDirectory::new(path);
    let held = directory.load().map_err(|error| CommandError::caused_by("cannot load the identity", &error))?;
    let held = held.ok_or_else(|| CommandError::new(format!("no identity found in {}", path.display())))?;
    Ok(SharedIdentity { directory, keyring: Keyring::new(held) })
}

fn security(arguments: &ServeArgs, keyring: Option<Keyring>) -> Result<Security, CommandError> {
    if let (Some(chain), Some(key)) = (&arguments.certificate, &arguments.certificate_key) {
        let config = certificate_config(&read(chain)?, &read(key)?)
            .map_err(|error| CommandError::caused_by(format!("cannot use {}", chain.display()), &error))?;
        return Ok(Security::Certificate(config));
    }
    match keyring {
        Some(keyring) => Ok(Security::Keyring(keyring)),
        None if arguments.listen.ip().is_loopback() => Ok(Security::Plain),
        None => {
            Err(CommandError::new(format!("{} is reachable from other machines, so it needs TLS", arguments.listen))
                .hint("pass --certificate FILE --certificate-key FILE, or a cluster node's --identity DIR"))
        }
    }
}

fn peer(text: &str) -> Result<(Name, String, String), String> {
    let wrong = || "expected NAME=URL[@ZONE], such as n2=http://10.0.0.2:7790@zone-a".to_owned();
    let (name, rest) = text.split_once('=').ok_or_else(wrong)?;
    let (url, zone) = rest.rsplit_once('@').unwrap_or((rest, ""));
    let name = Name::new(name).map_err(|error| error.to_string())?;
    Ok((name, url.to_owned(), zone.to_owned()))
}
