//! Request and response bodies: streamed, bounded and counted.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use hyper::body::{Body, Bytes, Frame, Incoming, SizeHint};
use hyper::header::{EXPECT, HeaderValue};
use hyper::{Request, StatusCode};
use tokio::sync::mpsc;
use tokio::time::Sleep;

use crate::admission::OpenRequest;
use crate::compress::Gzip;
use crate::connection::{BusyGuard, Client};
use crate::counters::Meter;
use crate::headers;
use crate::pages::Page;

/// How long a replica may take to answer `Expect: 100-continue`. Some never do.
const CONTINUE_TIMEOUT: Duration = Duration::from_secs(3);

fn data_bytes<E>(frame: Option<&Result<Frame<Bytes>, E>>) -> u64 {
    frame.and_then(|frame| frame.as_ref().ok()?.data_ref()).map_or(0, |data| data.len() as u64)
}

/// A request body, empty by default. Its error is the page to send to the client.
///
/// Most requests have none. The box keeps those small, which hyper copies several times.
#[derive(Default)]
pub(crate) struct Upload(Option<Box<Transfer>>);

struct Transfer {
    body: Incoming,
    remaining_bytes: u64,
    /// The longest allowed pause in the body.
    client_timeout: Option<Duration>,
    timer: Option<Pin<Box<Sleep>>>,
    meter: Meter,
    drops_trailers: bool,
    /// Set until the replica wants the body.
    gate: Option<(mpsc::Receiver<()>, Arc<AtomicBool>)>,
}

/// Holds back a body that the client has only announced (RFC 9110, section 10.1.1). hyper sends
/// `100 Continue` when the body is first read. Dropping a closed gate fails the upload.
pub(crate) struct Gate {
    opener: mpsc::Sender<()>,
    /// The body has been asked for, or the replica has answered without it.
    is_settled: Arc<AtomicBool>,
}

impl Gate {
    /// Takes the status of the replica's answer. Returns whether the client was told to send.
    pub(crate) fn settle(&self, status: StatusCode) -> bool {
        // A replica that accepts may go on reading.
        if status.is_success() {
            let _ = self.opener.try_send(());
        }
        self.is_settled.swap(true, Relaxed)
    }
}

impl Upload {
    pub(crate) fn new(
        body: Incoming,
        bytes_max: u64,
        client_timeout: Option<Duration>,
        meter: Meter,
        drops_trailers: bool,
    ) -> Self {
        if body.is_end_stream() {
            return Self(None);
        }
        let (remaining_bytes, timer, gate) = (bytes_max, None, None);
        let transfer =
            Transfer { body, remaining_bytes, client_timeout, timer, meter, drops_trailers, gate };
        Self(Some(Box::new(transfer)))
    }

    /// Passes a client's `Expect: 100-continue` on to the replica.
    pub(crate) fn await_continue(request: &mut Request<Self>) -> Gate {
        let ((opener, opened), is_settled) = (mpsc::channel(1), Arc::<AtomicBool>::default());
        request.headers_mut().insert(EXPECT, const { HeaderValue::from_static("100-continue") });
        if let Some(transfer) = &mut request.body_mut().0 {
            transfer.gate = Some((opened, is_settled.clone()));
        }
        let weak = opener.downgrade();
        hyper::ext::on_informational(request, move |response| {
            if let Some(opener) = weak.upgrade().filter(|_| response.status() == 100) {
                let _ = opener.try_send(());
            }
        });
        Gate { opener, is_settled }
    }
}

impl Transfer {
    fn poll_gate(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Page>> {
        let Some((opened, is_settled)) = &mut self.gate else { return Poll::Ready(Ok(())) };
        match opened.poll_recv(cx) {
            Poll::Ready(signal) => signal.ok_or(Page::BadGateway)?,
            Poll::Pending if is_settled.load(Relaxed) => return Poll::Pending,
            Poll::Pending => {
                let start = || Box::pin(tokio::time::sleep(CONTINUE_TIMEOUT));
                ready!(self.timer.get_or_insert_with(start).as_mut().poll(cx));
            }
        }
        is_settled.store(true, Relaxed);
        (self.gate, self.timer) = (None, None);
        Poll::Ready(Ok(()))
    }
}

impl Body for Upload {
    type Data = Bytes;
    type Error = Page;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Page>>> {
        let Some(this) = &mut self.0 else { return Poll::Ready(None) };
        ready!(this.poll_gate(cx))?;
        if let Poll::Ready(mut frame) = Pin::new(&mut this.body).poll_frame(cx) {
            // Some servers merge trailers into the headers.
            if let Some(Ok(frame)) = &mut frame
                && let Some(trailers) = frame.trailers_mut()
            {
                headers::strip_reserved(trailers);
                headers::remove_if(trailers, |name| this.drops_trailers || name == "authorization");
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
        self.0.as_ref().is_none_or(|it| it.body.is_end_stream())
    }

    fn size_hint(&self) -> SizeHint {
        self.0.as_ref().map_or_else(|| SizeHint::with_exact(0), |it| it.body.size_hint())
    }
}

/// What a request holds until its response has ended.
#[derive(Default)]
pub(crate) struct Resources {
    pub(crate) _request: Option<OpenRequest>,
    pub(crate) gate: Option<Gate>,
    /// Its place on a shared HTTP/2 connection.
    pub(crate) stream: Option<Arc<()>>,
    /// See [`Meter::keep_active`].
    pub(crate) activity: Option<Arc<()>>,
}

/// A response body. It is polled only while the client reads, which distinguishes a slow client
/// from a slow replica.
pub(crate) struct Download {
    body: Incoming,
    gzip: Option<Box<Gzip>>,
    client: Arc<Client>,
    busy: Option<BusyGuard>,
    meter: Meter,
    _resources: Resources,
}

impl Download {
    pub(crate) fn new(
        body: Incoming,
        gzip: Option<Gzip>,
        client: Arc<Client>,
        meter: Meter,
        resources: Resources,
    ) -> Self {
        Self { body, gzip: gzip.map(Box::new), client, busy: None, meter, _resources: resources }
    }
}

impl Body for Download {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        let Self { body, gzip, .. } = &mut *self;
        let mut source = || Pin::new(&mut *body).poll_frame(cx);
        let poll = match gzip {
            Some(gzip) => gzip.poll_frame(source),
            None => source(),
        };
        self.busy = poll.is_pending().then(|| self.client.busy());
        if let Poll::Ready(frame) = &poll {
            self.client.mark_progress();
            self.meter.sent(data_bytes(frame.as_ref()));
        }
        poll
    }

    fn is_end_stream(&self) -> bool {
        self.gzip.is_none() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        if self.gzip.is_some() { SizeHint::new() } else { self.body.size_hint() }
    }
}
