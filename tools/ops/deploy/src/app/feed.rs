//! One watch stream for all the rollouts of a namespace that a command waits for. A node admits
//! only so many connections of one client.

use ops_context::failure::is_connection_lost;
use std::time::{Duration, Instant};

use anyhow::Result;
use client::types::{App, Pod};
use ops_context::context::Context;
use ops_context::failure::{Code, failure};
use tokio::sync::{Mutex, Semaphore, SemaphorePermit};

use super::watch::AppWatcher;

/// The longest wait for news, after which each reader checks its timers.
const TICK: Duration = Duration::from_millis(50);
/// The readers that may send requests of their own at one time.
const REQUESTS_MAX: usize = 8;

/// A watch stream that several rollouts share, with a limit on their concurrent requests.
pub struct Feed {
    namespace: String,
    app: Option<String>,
    stream: Mutex<Stream>,
    requests: Semaphore,
}

#[derive(Default)]
struct Stream {
    watcher: Option<AppWatcher>,
    /// Counts the waits for news.
    tick: u64,
    /// When the operator's key expires; 0 for never.
    expires_ms: u64,
    /// It is the same for all readers.
    failure: Option<(Code, String)>,
}

impl Feed {
    /// For one app, or for all of the namespace.
    #[must_use]
    pub fn new(namespace: &str, app: Option<&str>) -> Self {
        let (namespace, app) = (namespace.to_owned(), app.map(str::to_owned));
        Self { namespace, app, stream: Mutex::default(), requests: Semaphore::new(REQUESTS_MAX) }
    }

    /// Waits for a tick after `seen`, and returns an app's status and pods then.
    ///
    /// # Errors
    /// The key has lost its rights, or no node has answered by the deadline.
    pub(super) async fn next(
        &self,
        context: &Context,
        (app, seen): (&str, &mut u64),
        deadline: Instant,
    ) -> Result<(Option<App>, Vec<Pod>)> {
        let mut stream = self.stream.lock().await;
        if stream.failure.is_none()
            && stream.tick == *seen
            && let Err(error) = self.advance(context, &mut stream, deadline).await
        {
            stream.failure = Some((Code::of(&error), format!("{error:#}")));
        }
        if let Some((code, message)) = &stream.failure {
            return Err(failure(*code, message.clone()));
        }
        *seen = stream.tick;
        let key = (self.namespace.clone(), app.to_owned());
        let own = stream.watcher.as_ref().and_then(|watcher| watcher.apps.get(&key));
        Ok(own.map(|it| (it.app.clone(), it.pods.clone())).unwrap_or_default())
    }

    pub(super) async fn turn(&self) -> Result<SemaphorePermit<'_>> {
        Ok(self.requests.acquire().await?)
    }

    async fn advance(
        &self,
        context: &Context,
        stream: &mut Stream,
        deadline: Instant,
    ) -> Result<()> {
        if stream.tick == 0 {
            context.prepare_failover().await;
            let key = context.own_key().await.ok().flatten();
            stream.expires_ms = key.map_or(0, |(_, key)| key.expires_ms);
        }
        loop {
            let result = self.read(&context.after_failover(), &mut stream.watcher).await;
            if matches!(result, Ok(true)) {
                stream.tick += 1;
                return Ok(());
            }
            stream.watcher = None;
            if (1..=setup::host::wall_ms()).contains(&stream.expires_ms) {
                let message = "your key has expired, so this command cannot watch the change any \
                               longer; the flock goes on with it, and `quelea ps` with a new key \
                               shows the result";
                return Err(failure(Code::Forbidden, message.to_owned()));
            }
            match result {
                Err(error) if !is_connection_lost(&error) => return Err(error),
                _ => context.fail_over(deadline).await?,
            }
        }
    }

    /// Returns false if the node is lost.
    async fn read(&self, context: &Context, watcher: &mut Option<AppWatcher>) -> Result<bool> {
        let Some(watcher) = watcher else {
            let (namespace, app) = (Some(&*self.namespace), self.app.as_deref());
            *watcher = Some(AppWatcher::new(&context.endpoint, namespace, app).await?);
            return Ok(true);
        };
        // The readers of many apps take time, so they get all that has arrived meanwhile.
        let (began, mut patience) = (Instant::now(), TICK);
        while watcher.next(patience).await? && self.app.is_none() && began.elapsed() < TICK {
            patience = Duration::ZERO;
        }
        Ok(!watcher.is_lost())
    }
}
