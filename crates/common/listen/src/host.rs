use std::convert::Infallible;
use std::error::Error;
use std::net::IpAddr;
use std::sync::Arc;

use hyper::body::{Body, Incoming};
use hyper::service::Service;
use hyper::{Request, Response};
use icefield_pki::Chain;

use crate::ConnectionSlot;

/// The application behind a listener, which answers the requests.
pub trait Host: Send + Sync + 'static {
    /// The type of the responses' bodies.
    type Body: Body<Data: Send, Error: Into<Box<dyn Error + Send + Sync>>> + Send + 'static;

    /// Creates the service that answers the requests of a connection. With `None`, the connection is closed.
    ///
    /// If the client's certificate proves its identity, this method should call [`ConnectionSlot::authenticate`]. All other clients must
    /// prove their identity with a request.
    fn accept(&self, client: NewClient) -> Option<impl HttpService<Self::Body> + use<Self>>;

    /// Returns another runtime for the connections from `address`, so that a crowd of such clients cannot delay the listener's own.
    /// Their handshakes take turns, and those that would wait for long are refused. The listener asks again after
    /// [`Self::accept`]. If the response is `None` then, the connection moves to the listener's own runtime.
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
