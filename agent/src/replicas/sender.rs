//! Sends a membership's messages over connections that it keeps. Votes are repeated twice a
//! second, and a TLS handshake for each would slow down a node that is already late in answering.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use client::{Endpoint, PersistentClient};
use hyper::Method;

const TIMEOUT: Duration = Duration::from_secs(4);
/// Beyond this number, the connection that has been idle for longest is closed.
const IDLE_MAX: usize = 4;

#[derive(Clone, Default)]
pub(super) struct Sender {
    /// Each with its endpoint. A connection in use is not here, so a dead one loses one message.
    idle: Arc<Mutex<Vec<(String, PersistentClient)>>>,
}

impl Sender {
    fn idle(&self) -> MutexGuard<'_, Vec<(String, PersistentClient)>> {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The message may be lost, or arrive twice.
    pub(super) async fn send(self, to: Endpoint, path: String, body: Vec<u8>) {
        let name = to.to_string();
        let idle = self.idle().extract_if(.., |(own, _)| *own == name).next();
        let mut client = idle.map_or_else(|| to.kept(), |(_, client)| client);
        let request = client.send(Method::POST, &path, body.into());
        if let Ok(Ok(_)) = tokio::time::timeout(TIMEOUT, request).await {
            let mut idle = self.idle();
            idle.insert(0, (name, client));
            idle.truncate(IDLE_MAX);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    #[tokio::test]
    async fn messages_to_one_node_share_a_connection() {
        static MESSAGES: AtomicUsize = AtomicUsize::new(0);
        let dir = scratch::temp_dir("votes");
        let listener = tokio::net::UnixListener::bind(dir.join("api")).unwrap();
        let count = || async {
            MESSAGES.fetch_add(1, Ordering::Relaxed);
        };
        tokio::spawn(async move {
            let (only, _) = listener.accept().await.unwrap();
            drop(listener);
            crate::api::server::connection(only, axum::Router::new().fallback(count)).await;
        });
        let sender = Sender::default();
        for _ in 0..3 {
            sender.clone().send(Endpoint::Unix(dir.join("api")), "/".into(), Vec::new()).await;
        }
        assert_eq!(MESSAGES.load(Ordering::Relaxed), 3);
        std::fs::remove_dir_all(dir).unwrap();
    }
}
