use std::sync::Arc;

use axum::Json;
use axum::body::Body;
use axum::extract::{DefaultBodyLimit, Path, Request, State};
use axum::handler::Handler;
use axum::http::Uri;
use axum::response::Response;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use icefield_api::{
    Alive, BuildSessionRequest, EndpointUpdate, FilePart, Operation, SessionRequest, Text, TypedOperation,
};
use icefield_cluster::EncodedEndpointUpdate;

use super::app::App;
use super::auth::sender::Sender;
use super::body::JsonBody;
use super::reading::{Encoded, ReadResponse};
use super::write::{JsonWrite, Write};
use crate::error::ApiError;

/// An operation of the API, and the handler that serves it.
pub(super) struct Route {
    pub(super) operation: &'static Operation,
    handler: Box<AnyHandler>,
}

/// A handler with arguments of any types.
type AnyHandler = dyn Fn(Request, Arc<App>) -> BoxFuture<'static, Response> + Send + Sync;

impl Route {
    /// Runs the handler. The caller must have checked the permission and the size of the body.
    pub(super) fn run(&self, app: &Arc<App>, mut request: Request) -> BoxFuture<'static, Response> {
        DefaultBodyLimit::disable().apply(&mut request);
        (self.handler)(request, Arc::clone(app))
    }
}

/// Connects an operation with its handler. This compiles only if the handler reads and returns the types that the
/// operation declares.
pub(super) fn route<O, H, Extracted, Arguments>(_: O, handler: H) -> Route
where
    O: TypedOperation,
    H: Handler<Extracted, Arc<App>> + HandlerOf<O, Arguments>,
    Extracted: 'static,
{
    Route {
        operation: O::OPERATION,
        handler: Box::new(move |request, app| Box::pin(handler.clone().call(request, app))),
    }
}

/// A handler of the operation `O`. All functions with fitting types implement it.
pub(super) trait HandlerOf<O, Arguments> {}

/// The last argument of a handler, if it reads a body of type `T`; `()` stands for no body.
pub(super) trait Reads<T> {}

impl Reads<()> for State<Arc<App>> {}
impl<T> Reads<()> for Path<T> {}
impl Reads<()> for Uri {}
impl Reads<()> for Sender {}
impl Reads<()> for Write {}
impl Reads<SessionRequest> for Body {}
impl Reads<BuildSessionRequest> for Body {}
impl Reads<Alive> for Body {}
impl Reads<FilePart> for Bytes {}
impl Reads<()> for Request {}
impl Reads<FilePart> for Request {}
impl<T> Reads<T> for JsonWrite<T> {}
impl<T> Reads<T> for JsonBody<T> {}

/// The response of a handler, if its body has the type `T`.
pub(super) trait Returns<T> {}

impl<T> Returns<T> for Json<T> {}
impl<T> Returns<T> for ReadResponse<T> {}
impl<T> Returns<T> for Encoded<T> {}
impl Returns<EndpointUpdate> for Json<EncodedEndpointUpdate> {}
impl Returns<Text> for Response {}
impl Returns<Text> for Bytes {}

/// Implements [`HandlerOf`] for functions with these arguments.
macro_rules! handler_of {
    ($($argument:ident)* ; $last:ident) => {
        impl<O, F, Answering, RawResponse, $($argument,)* $last> HandlerOf<O, ($($argument,)* $last,)> for F
        where
            O: TypedOperation,
            F: Fn($($argument,)* $last) -> Answering,
            Answering: Future<Output = Result<RawResponse, ApiError>>,
            RawResponse: Returns<O::Response>,
            $last: Reads<O::Request>,
        {
        }
    };
}

handler_of!(; A);
handler_of!(A; B);
handler_of!(A B; C);
handler_of!(A B C; D);
handler_of!(A B C D; E);
