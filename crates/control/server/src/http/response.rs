use std::pin::Pin;
use std::task::{Context, Poll};

use axum::body::Body;
use bytes::Bytes;
use hyper::body::{Frame, SizeHint};

use super::fairness::shares::Share;

/// The maximum number of bytes that are handed to a connection at once. HTTP/2 buffers everything that it is handed,
/// even if the client has asked for a single byte.
const MAX_CHUNK: usize = 64 << 10;

/// The body of a response. Its requester is charged for it until it has received all of it.
pub(crate) struct ChargedBody {
    body: Body,
    /// The rest of the last frame.
    rest: Bytes,
    _share: Share,
}

impl ChargedBody {
    pub(crate) fn body(body: Body, share: Share) -> Body {
        Body::new(Self { body, rest: Bytes::new(), _share: share })
    }

    fn chunk(&mut self) -> Frame<Bytes> {
        Frame::data(self.rest.split_to(self.rest.len().min(MAX_CHUNK)))
    }
}

impl hyper::body::Body for ChargedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        if !self.rest.is_empty() {
            return Poll::Ready(Some(Ok(self.chunk())));
        }
        let frame = std::task::ready!(Pin::new(&mut self.body).poll_frame(context));
        Poll::Ready(frame.map(|frame| {
            frame.map(|frame| match frame.into_data() {
                Ok(data) => {
                    self.rest = data;
                    self.chunk()
                }
                Err(trailers) => trailers,
            })
        }))
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        let rest = self.rest.len() as u64;
        let body = self.body.size_hint();
        let mut hint = SizeHint::new();
        hint.set_lower(body.lower() + rest);
        if let Some(upper) = body.upper() {
            hint.set_upper(upper + rest);
        }
        hint
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use hyper::body::Body as _;

    use super::*;
    use crate::http::fairness::requester::Requester;
    use crate::http::fairness::shares::Shares;

    #[tokio::test]
    async fn a_chunked_response_arrives_complete() {
        let shares = Shares::new(1, 1, 1);
        let whole: Vec<u8> = (0..MAX_CHUNK * 2 + 7).map(|at| at as u8).collect();
        let share = shares.take(&Arc::new(Requester::Trusted), 1).unwrap();
        let mut body = ChargedBody::body(Body::from(whole.clone()), share);
        let mut came = Vec::new();
        let mut chunks = 0;
        while !body.is_end_stream() {
            assert_eq!(body.size_hint().exact(), Some((whole.len() - came.len()) as u64));
            assert!(shares.check(&Requester::Trusted, 1).is_err(), "it is charged for");
            let frame = std::future::poll_fn(|context| Pin::new(&mut body).poll_frame(context)).await;
            came.extend_from_slice(&frame.unwrap().unwrap().into_data().unwrap());
            chunks += 1;
        }
        assert!(came == whole && chunks == 3, "{chunks}");
        drop(body);
        assert!(shares.check(&Requester::Trusted, 1).is_ok());
    }
}
