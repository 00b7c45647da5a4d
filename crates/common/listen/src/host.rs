use std::convert::Infallible;
use std::error::Error;
use std::net::IpAddr;
use std::sync::Arc;

use hyper::body::{Body, Incoming};
use hyper::service::Service;
use hyper::{Request, Response};
use icefield_pki::Chain;

use crate::ConnectionSlot;

/// The application behind a listener, which serves the requests.
pub trait Host: Send + Sync + 'static {
    /// The type of the responses' bodies.
    type Body: Body<Data: Send, Error: Into<Box<dyn Error + Send + Sync>>> + Send + 'static;

    /// Creates the service that serves the requests of a connection. With `None`, the connection is closed.
    ///
    /// If the client's certificate authenticates it, this method should call [`ConnectionSlot::authenticate`]. All other clients must
    /// authenticate with a request.
    fn accept(&self, client: NewClient) -> Option<impl HttpService<Self::Body> + use<Self>>;

    /// Returns a separate runtime for connections from `address`, so that many such clients cannot delay the listener's own. Their
    /// handshakes are rate-limited, and shed if they would wait too long. The listener calls this again after [`Self::accept`]; if it then
    /// returns `None`, the connection moves to the listener's runtime.
    fn bulk_runtime(&self, _address: IpAddr) -> Option<&tokio::runtime::Handle> {
        None
    }

    /// Called when the last open connection has been closed.
    fn on_idle(&self) {}
}

/// A service that answers every request with a body of type `B`.
pub trait HttpService<B>:
    Service<Request<Incoming>, Response = Response<B>, Error = Infallible, Future: Send + 'static> + Send + 'static
{
}

impl<B, S> HttpService<B> for S where
    S: Service<Request<Incoming>, Response = Response<B>, Error = Infallible, Future: Send + 'static> + Send + 'static
{
}

/// The client of a new connection.
#[derive(Debug)]
pub struct NewClient {
    /// The client's address.
    pub address: IpAddr,
    /// The client's certificates. A CA of the cluster has issued them, and the client has proven that it has their keys.
    pub chain: Option<Chain>,
    /// The connection's slot in the pool.
    pub slot: Arc<ConnectionSlot>,
}
