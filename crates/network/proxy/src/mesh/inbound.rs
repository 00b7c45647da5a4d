//! Inbound mesh connections to local replicas, and their authorization.

use std::sync::Arc;
use std::time::Instant;

use icefield_spec::{Allow, DeniedCall, Name, Permission, Revision, ServiceName};
use rustls::server::Acceptor;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::LazyConfigAcceptor;
use tokio_rustls::server::TlsStream;

use super::MeshTable;
use super::tunnel::{CONNECTED, DENIED, HANDSHAKE_TIMEOUT, UNREACHABLE, relay};
use crate::balancer::Balancer;
use crate::http;
use crate::limits::{Slot, SlotHolder};
use crate::listener::allow_backpressure;
use crate::table::Table;
use crate::worker::Proxy;

/// A connection that has completed the mTLS handshake.
pub(crate) struct InboundCall {
    caller: ServiceName,
    service: ServiceName,
    port: Name,
    number: u16,
}

/// Serves a connection from the proxy of a node, which may be this one.
pub(crate) async fn serve_inbound(proxy: Arc<Proxy>, socket: TcpStream, handshake_slot: Slot) {
    let Ok(Some((call, mut tunnel))) = timeout(HANDSHAKE_TIMEOUT, Box::pin(handshake(&proxy, socket))).await else {
        return;
    };
    let peer = handshake_slot.address;
    drop(handshake_slot);
    let Some(call) = call else { return reject(tunnel, UNREACHABLE).await };
    let table = proxy.table();
    let slot = proxy.mesh_connections.take_for(SlotHolder::Inbound(call.service.clone()), peer, &table.gateway);
    let Some(slot) = slot else { return reject(tunnel, UNREACHABLE).await };
    let permission = call.permission(&table.mesh);
    if permission == Permission::Nothing && !call.deny(&proxy, &table.mesh, None) {
        return reject(tunnel, DENIED).await;
    }
    let load = call.replica(&table.mesh).and_then(|own| own.pick(&[], Instant::now()));
    drop(table);
    if permission == Permission::PerRequest {
        if send_status(&mut tunnel, CONNECTED).await {
            Box::pin(http::serve_tunnel(proxy, tunnel, slot, call)).await;
        }
        return;
    }
    // `connect` logs its failure.
    let socket = if let Some(load) = &load { load.0.connect().await.ok() } else { None };
    let Some(mut socket) = socket else { return reject(tunnel, UNREACHABLE).await };
    allow_backpressure(&socket);
    // Revoking a permission closes the connections that it allowed. A service without local replicas has no rules on this node.
    let is_revoked = |Table { mesh, .. }: &Table| {
        let has_rules = !mesh.report_only && mesh.identity(&call.service).is_some();
        (has_rules && call.permission(mesh) < Permission::Everything).then_some(())
    };
    if send_status(&mut tunnel, CONNECTED).await {
        relay(&mut socket, &mut tunnel, proxy.table.until(is_revoked)).await;
    }
}

/// Performs the mTLS handshake. Returns the tunnel, and the caller and target unless no replica has the port.
async fn handshake(proxy: &Proxy, socket: TcpStream) -> Option<(Option<InboundCall>, TlsStream<TcpStream>)> {
    let failed = |error: &std::io::Error| tracing::debug!(%error, "a mesh handshake failed");
    let hello = LazyConfigAcceptor::new(Acceptor::default(), socket).await.inspect_err(failed).ok()?;
    let (service, number) = icefield_pki::parse_port_name(hello.client_hello().server_name()?)?;
    let identity = Arc::clone(proxy.table().mesh.identity(&service)?);
    let tunnel = hello.into_stream(Arc::clone(&identity.server)).await.inspect_err(failed).ok()?;
    let caller = icefield_pki::service_of(tunnel.get_ref().1.peer_certificates()?.first()?)?;
    let port = identity.local.ports.get(&number).cloned();
    Some((port.map(|port| InboundCall { caller, service, port, number }), tunnel))
}

/// Sends the tunnel's status byte. Returns false if the caller has disconnected.
async fn send_status(tunnel: &mut TlsStream<TcpStream>, status: u8) -> bool {
    tunnel.write_u8(status).await.is_ok() && tunnel.flush().await.is_ok()
}

async fn reject(mut tunnel: TlsStream<TcpStream>, status: u8) {
    send_status(&mut tunnel, status).await;
}

impl InboundCall {
    fn rules<'m>(&self, mesh: &'m MeshTable) -> Option<&'m [Allow]> {
        mesh.identity(&self.service).map(|identity| identity.local.allow.as_slice())
    }

    fn permission(&self, mesh: &MeshTable) -> Permission {
        self.rules(mesh)
            .map_or(Permission::Nothing, |rules| Allow::permission(rules, &self.caller, &self.service, &self.port))
    }

    /// Returns the target replica; `None` if it was removed, since another service may have reused its port.
    pub(crate) fn replica<'m>(&self, mesh: &'m MeshTable) -> Option<&'m Balancer> {
        let has_port = mesh.identity(&self.service)?.local.ports.get(&self.number) == Some(&self.port);
        if has_port { mesh.local_replicas.get(&self.number) } else { None }
    }

    /// True if a request is allowed. `lenient` is its normalized path, if that is unambiguous.
    pub(crate) fn admits(
        &self,
        proxy: &Proxy,
        mesh: &MeshTable,
        (method, path): (&str, &str),
        lenient: Option<&str>,
    ) -> bool {
        let allows = |rule: &Allow| {
            rule.is_for(&self.caller, &self.port)
                && rule.admits(method, path)
                && (rule.paths.is_empty() || lenient.is_some_and(|lenient| rule.admits(method, lenient)))
        };
        self.rules(mesh).is_some_and(|rules| rules.iter().any(allows))
            || self.permission(mesh) == Permission::Everything
            || match lenient.filter(|lenient| *lenient == path || path_prefix_pattern(path).is_some()) {
                Some(_) => self.deny(proxy, mesh, Some((method, path))),
                // Only a rule for all paths would allow it, which nobody should be advised to add.
                None => mesh.report_only,
            }
    }

    /// True if a previously allowed request would now be denied.
    pub(crate) fn is_revoked(&self, mesh: &MeshTable, (method, path): (&str, &str)) -> bool {
        let has_no_rules = |rules: &[Allow]| {
            !rules.iter().any(|rule| rule.is_for(&self.caller, &self.port) && rule.admits(method, path))
        };
        !mesh.report_only
            && self.rules(mesh).is_some_and(has_no_rules)
            && self.permission(mesh) < Permission::Everything
    }

    /// Reports a connection or request that no rule allows. Returns true if it may proceed anyway, in report-only mode.
    fn deny(&self, proxy: &Proxy, mesh: &MeshTable, request: Option<(&str, &str)>) -> bool {
        let mut rule = Allow::everything(self.caller.clone());
        if let Some((method, path)) = request {
            let is_plain = method.len() <= 20 && method.bytes().all(|byte| byte.is_ascii_uppercase());
            rule.methods.extend(is_plain.then(|| method.to_owned()));
            rule.paths.extend(path_prefix_pattern(path));
        }
        let under = mesh.identity(&self.service).map_or(Revision::of(&()), |identity| identity.rules);
        proxy.denials.add(DeniedCall { service: self.service.clone(), rule, under }, mesh.report_only);
        mesh.report_only
    }
}

/// Returns a pattern for the first path segment, if it is a plain word. Later segments often hold IDs and tokens.
fn path_prefix_pattern(path: &str) -> Option<String> {
    let rest = path.strip_prefix('/')?;
    let (first, more) = rest.split_once('/').map_or((rest, ""), |(first, _)| (first, "/*"));
    let is_plain =
        first.len() <= 64 && first.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte));
    is_plain.then(|| format!("/{first}{more}"))
}
