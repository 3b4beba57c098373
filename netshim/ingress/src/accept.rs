//! Accepts connections, and spreads them over the worker threads.
//!
//! A new connection wakes every idle thread that listens, at about 5 µs each. So only the first few
//! threads listen, and each of them takes turns with its part of the others.

use std::net::IpAddr;
use std::time::Duration;

use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;

use crate::admission::Permit;
use crate::connection::{self, Server};
use crate::task;

const LISTENING_THREADS_MAX: usize = 4;
/// Connections on their way to one thread. The listening thread serves further ones itself.
const QUEUE_MAX: usize = 64;
/// The pause after a failed accept, for example when out of descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// A connection that belongs to no thread's runtime.
pub(crate) struct Handover {
    stream: std::net::TcpStream,
    peer: IpAddr,
    https: bool,
    permit: Permit,
}

/// How a worker thread gets its connections.
pub(crate) enum Source {
    /// It shares them with the threads behind these queues.
    Listeners(Vec<mpsc::Sender<Handover>>),
    Queue(mpsc::Receiver<Handover>),
}

/// Returns the source of each thread.
#[inline]
pub(crate) fn sources(threads: usize) -> Vec<Source> {
    let mut all = Vec::new();
    for index in 0..threads {
        let source = match all.get_mut(index % LISTENING_THREADS_MAX) {
            Some(Source::Listeners(queues)) => {
                let (sender, receiver) = mpsc::channel(QUEUE_MAX);
                queues.push(sender);
                Source::Queue(receiver)
            }
            _ => Source::Listeners(Vec::new()),
        };
        all.push(source);
    }
    all
}

pub(crate) async fn listen(
    listener: TcpListener,
    server: Server,
    queues: Vec<mpsc::Sender<Handover>>,
) {
    // The turn after the last queue's is this thread's.
    for turn in (0..=queues.len()).cycle() {
        let Ok((stream, peer)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_PAUSE).await;
            continue;
        };
        let peer = peer.ip().to_canonical();
        let permit = server.shared.admission.permit(peer);
        let Some(place) = queues.get(turn).and_then(|queue| queue.try_reserve().ok()) else {
            task::spawn(connection::serve(stream, peer, server.clone(), permit));
            continue;
        };
        if let Ok(stream) = stream.into_std() {
            place.send(Handover { stream, peer, https: server.https, permit });
        }
    }
}

/// Serves the connections of a queue. Returns once the listening thread accepts no more.
pub(crate) async fn receive(mut queue: mpsc::Receiver<Handover>, server: impl Fn(bool) -> Server) {
    while let Some(Handover { stream, peer, https, permit }) = queue.recv().await {
        if let Ok(stream) = TcpStream::from_std(stream) {
            task::spawn(connection::serve(stream, peer, server(https), permit));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn four_threads_listen_and_share_the_others() {
        let queues = |threads| {
            let listening = sources(threads).into_iter().filter_map(|source| match source {
                Source::Listeners(queues) => Some(queues.len()),
                Source::Queue(_) => None,
            });
            listening.collect::<Vec<_>>()
        };
        assert_eq!(queues(2), [0, 0]);
        assert_eq!(queues(5), [1, 0, 0, 0]);
        assert_eq!(queues(16), [3, 3, 3, 3]);
    }
}
