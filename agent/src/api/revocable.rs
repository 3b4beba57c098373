//! Ends an operator's connection when their key is revoked or expires, or its grants change. A
//! shell, a forwarded port or a followed log is one request, which is authorized only when it
//! starts.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use identity::tls::{Caller, Peer};
use quelea_http::Stream;
use records::{Grants, Keyring};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Interval, MissedTickBehavior};

const INTERVAL: Duration = Duration::from_secs(1);
/// Lets the request that has changed the key get its answer.
const GRACE: Duration = Duration::from_secs(2);

#[derive(Clone, Copy)]
enum Half {
    Read,
    Write,
}

pub(super) struct Revocable<S> {
    stream: S,
    watch: Option<KeyWatch>,
}

struct KeyWatch {
    trust: Arc<Keyring>,
    operator: Peer,
    /// As they were when the connection began.
    grants: Option<Grants>,
    /// By [`Half`]: each may have its own task, and a timer wakes only the last that has polled it.
    timers: [Interval; 2],
    changed: Option<Instant>,
}

fn grants_of(trust: &Keyring, operator: &Peer) -> Option<Grants> {
    let key = trust.operator(&operator.name).filter(|key| key.public == operator.public);
    key.filter(|key| !key.has_expired(setup::host::wall_ms())).as_ref().map(Grants::of)
}

impl<S: Stream> Revocable<S> {
    pub(super) fn new(stream: S, caller: Option<&Caller>, trust: &Arc<Keyring>) -> Self {
        let Some(Caller::Operator(operator)) = caller.cloned() else {
            return Self { stream, watch: None };
        };
        let (grants, trust) = (grants_of(trust, &operator), trust.clone());
        let mut timers = [INTERVAL; 2].map(tokio::time::interval);
        timers.iter_mut().for_each(|it| it.set_missed_tick_behavior(MissedTickBehavior::Delay));
        Self { stream, watch: Some(KeyWatch { trust, operator, grants, timers, changed: None }) }
    }

    fn checked(&mut self, half: Half, context: &mut Context<'_>) -> io::Result<Pin<&mut S>> {
        if let Some(KeyWatch { trust, operator, grants, timers, changed }) = &mut self.watch {
            while timers[half as usize].poll_tick(context).is_ready() {
                if grants_of(trust, operator) != *grants {
                    changed.get_or_insert_with(Instant::now);
                }
            }
            if changed.is_some_and(|at| at.elapsed() >= GRACE) {
                return Err(io::ErrorKind::ConnectionAborted.into());
            }
        }
        Ok(Pin::new(&mut self.stream))
    }
}

impl<S: Stream> AsyncRead for Revocable<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.checked(Half::Read, context)?.poll_read(context, buffer)
    }
}

impl<S: Stream> AsyncWrite for Revocable<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.checked(Half::Write, context)?.poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.checked(Half::Write, context)?.poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.checked(Half::Write, context)?.poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.checked(Half::Write, context)?.poll_shutdown(context)
    }
}
