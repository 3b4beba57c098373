//! A local view of apps and their replicas, kept current by a node's watch stream.

use std::time::{Duration, Instant};

use anyhow::Result;
use client::routes;
use client::types::{App, News, Pod};
use client::{Endpoint, Error, ErrorCode, Watch, escape};
use compact::BTreeMap;

/// The polling interval for nodes without the watch API, and the delay before reconnecting.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// A node sends a line at least every 15 s.
const SILENCE_MAX: Duration = Duration::from_secs(20);

/// A watch on apps.
pub struct AppWatcher {
    endpoint: Endpoint,
    query: String,
    /// `None` if the node is too old for the watch API.
    watch: Option<Watch>,
    cursor: String,
    /// When the node last sent a line; `None` while the stream is broken.
    heard: Option<Instant>,
    /// The current state, by namespace and name.
    pub apps: BTreeMap<(String, String), AppState>,
}

/// An app and its replicas.
#[derive(Default)]
pub struct AppState {
    /// `None` if the app is deleted but some replicas remain.
    pub app: Option<App>,
    pub pods: Vec<Pod>,
}

impl AppWatcher {
    /// Watches all apps, one namespace or one app. Returns once the current state is loaded.
    pub async fn new(
        endpoint: &Endpoint,
        namespace: Option<&str>,
        app: Option<&str>,
    ) -> Result<Self> {
        let mut query = String::new();
        for (name, value) in [("namespace", namespace), ("app", app)] {
            if let Some(value) = value {
                let sign = if query.is_empty() { '?' } else { '&' };
                query.push_str(&format!("{sign}{name}={}", escape(value)));
            }
        }
        let watch = match endpoint.watch(&query).await {
            Err(Error::Refused { code: ErrorCode::NoSuchRoute, .. }) => None,
            watch => Some(watch?),
        };
        let (endpoint, cursor) = (endpoint.clone(), String::new());
        let mut watched =
            Self { endpoint, query, watch, cursor, heard: None, apps: BTreeMap::new() };
        watched.news().await?;
        Ok(watched)
    }

    /// Waits up to `at_most` for changes. Returns false if there were none.
    pub async fn next(&mut self, at_most: Duration) -> Result<bool> {
        // Each change is applied atomically, so the future is safe to cancel.
        tokio::time::timeout(at_most, self.news())
            .await
            .map_or(Ok(false), |news| news.map(|()| true))
    }

    /// Whether the node has ended the stream or fallen silent, so that `apps` may be outdated.
    #[must_use]
    pub fn is_lost(&self) -> bool {
        self.watch.is_some() && self.heard.is_none_or(|at| at.elapsed() > SILENCE_MAX)
    }

    async fn news(&mut self) -> Result<()> {
        let mut silent = Instant::now();
        loop {
            let Some(watch) = &mut self.watch else { return self.poll().await };
            let news = watch.next().await;
            self.heard = matches!(news, Ok(Some(_))).then(Instant::now);
            match news {
                Ok(Some(News::Resync)) => self.apps.clear(),
                Ok(Some(News::App { namespace, app, summary, pods })) => {
                    let of = AppState { app: summary.map(|app| *app), pods };
                    if of.app.is_none() && of.pods.is_empty() {
                        self.apps.remove(&(namespace, app));
                    } else {
                        self.apps.insert((namespace, app), of);
                    }
                }
                Ok(Some(News::Now { cursor })) => {
                    self.cursor = cursor;
                    return Ok(());
                }
                // The agent has exited; its successor sends the full state again.
                Ok(None) | Err(_) => {
                    tokio::time::sleep(RETRY_INTERVAL).await;
                    let sign = if self.query.is_empty() { '?' } else { '&' };
                    let query = format!("{}{sign}since={}", self.query, escape(&self.cursor));
                    match self.endpoint.watch(&query).await {
                        Ok(watch) => (self.watch, silent) = (Some(watch), Instant::now()),
                        Err(error) if silent.elapsed() > RECONNECT_TIMEOUT => {
                            return Err(error.into());
                        }
                        Err(_) => {}
                    }
                }
            }
        }
    }

    async fn poll(&mut self) -> Result<()> {
        tokio::time::sleep(RETRY_INTERVAL).await;
        let mut node = self.endpoint.kept();
        let apps: Vec<App> = node.get(&(routes::apps() + &self.query)).await?;
        let pods: Vec<Pod> = node.get(&(routes::pods() + &self.query)).await?;
        self.apps.clear();
        for app in apps {
            let key = (app.namespace.clone(), app.app.clone());
            self.apps.entry(key).or_default().app = Some(app);
        }
        for pod in pods {
            let key = (pod.namespace.clone(), pod.app.clone());
            self.apps.entry(key).or_default().pods.push(pod);
        }
        Ok(())
    }
}

/// The watch fails if the node is unreachable for this long.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(10);
