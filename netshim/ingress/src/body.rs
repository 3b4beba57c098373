//! Request and response bodies: streamed, bounded and counted.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use hyper::body::{Body, Bytes, Frame, Incoming, SizeHint};
use tokio::time::Sleep;

use crate::connection::{BusyGuard, Client};
use crate::counters::Meter;
use crate::headers;
use crate::pages::Page;

fn data_bytes<E>(frame: Option<&Result<Frame<Bytes>, E>>) -> u64 {
    frame.and_then(|frame| frame.as_ref().ok()?.data_ref()).map_or(0, |data| data.len() as u64)
}

/// A request body, empty by default. Its error is the page to send to the client.
#[derive(Default)]
pub(crate) struct Upload {
    body: Option<Incoming>,
    remaining_bytes: u64,
    /// The longest allowed pause in the body.
    client_timeout: Option<Duration>,
    timer: Option<Pin<Box<Sleep>>>,
    meter: Meter,
}

impl Upload {
    pub(crate) fn new(
        body: Incoming,
        bytes_max: u64,
        client_timeout: Option<Duration>,
        meter: Meter,
    ) -> Self {
        Self { body: Some(body), remaining_bytes: bytes_max, client_timeout, timer: None, meter }
    }
}

impl Body for Upload {
    type Data = Bytes;
    type Error = Page;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Page>>> {
        let this = &mut *self;
        let Some(body) = &mut this.body else { return Poll::Ready(None) };
        if let Poll::Ready(mut frame) = Pin::new(body).poll_frame(cx) {
            // Some servers merge trailers into the headers.
            if let Some(Ok(frame)) = &mut frame
                && let Some(trailers) = frame.trailers_mut()
            {
                headers::strip_reserved(trailers);
            }
            let bytes = data_bytes(frame.as_ref());
            this.meter.received(bytes);
            this.remaining_bytes = this.remaining_bytes.checked_sub(bytes).ok_or(Page::TooLarge)?;
            this.timer = None;
            return Poll::Ready(frame.map(|frame| frame.map_err(|_| Page::Malformed)));
        }
        let Some(client_timeout) = this.client_timeout else { return Poll::Pending };
        let timer = this.timer.get_or_insert_with(|| Box::pin(tokio::time::sleep(client_timeout)));
        ready!(timer.as_mut().poll(cx));
        Poll::Ready(Some(Err(Page::UploadTimeout)))
    }

    fn is_end_stream(&self) -> bool {
        self.body.as_ref().is_none_or(Body::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.body.as_ref().map_or_else(|| SizeHint::with_exact(0), Body::size_hint)
    }
}

/// A response body. It is polled only while the client reads, which distinguishes a slow client
/// from a slow replica.
pub(crate) struct Download {
    body: Incoming,
    client: Arc<Client>,
    busy: Option<BusyGuard>,
    meter: Meter,
}

impl Download {
    pub(crate) fn new(body: Incoming, client: Arc<Client>, meter: Meter) -> Self {
        Self { body, client, busy: None, meter }
    }
}

impl Body for Download {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        let poll = Pin::new(&mut self.body).poll_frame(cx);
        self.busy = poll.is_pending().then(|| self.client.busy());
        if let Poll::Ready(frame) = &poll {
            self.client.mark_progress();
            self.meter.sent(data_bytes(frame.as_ref()));
        }
        poll
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
