//! Apps and their replicas, kept as a node tells their changes.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::Result;
use client::types::{App, News, Pod};
use client::{Endpoint, Watch, escape};
use identity::Error;

/// Between two questions to a node of a build that cannot be watched, and between two tries to watch one that ended.
const AGAIN: Duration = Duration::from_millis(50);

/// Apps that are watched.
pub(crate) struct Watched {
    endpoint: Endpoint,
    query: String,
    /// None: its build cannot be watched.
    watch: Option<Watch>,
    cursor: String,
    /// What there is, by namespace and name.
    pub(crate) apps: BTreeMap<(String, String), Of>,
}

#[derive(Default)]
pub(crate) struct Of {
    /// None: it is deleted, and some of its replicas are left.
    pub(crate) app: Option<App>,
    pub(crate) pods: Vec<Pod>,
}

impl Watched {
    /// All apps, or those of a namespace, or one; what there is now is known when this returns.
    pub(crate) async fn new(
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
            Err(Error::Refused { status: 404, .. }) => None,
            watch => Some(watch?),
        };
        let (endpoint, cursor) = (endpoint.clone(), String::new());
        let mut watched = Self { endpoint, query, watch, cursor, apps: BTreeMap::new() };
        watched.news().await?;
        Ok(watched)
    }

    /// Waits for changes, no longer than this; false: there were none.
    pub(crate) async fn next(&mut self, at_most: Duration) -> Result<bool> {
        // A change is taken whole or not at all, so it may be given up at any time.
        tokio::time::timeout(at_most, self.news())
            .await
            .map_or(Ok(false), |news| news.map(|()| true))
    }

    async fn news(&mut self) -> Result<()> {
        let mut silent = Instant::now();
        loop {
            let Some(watch) = &mut self.watch else { return self.ask().await };
            match watch.next().await {
                Ok(Some(News::Resync)) => self.apps.clear(),
                Ok(Some(News::App { namespace, app, summary, pods })) => {
                    let of = Of { app: summary.map(|app| *app), pods };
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
                // Its agent has ended; the next one tells all again.
                Ok(None) | Err(_) => {
                    tokio::time::sleep(AGAIN).await;
                    let sign = if self.query.is_empty() { '?' } else { '&' };
                    let query = format!("{}{sign}since={}", self.query, escape(&self.cursor));
                    match self.endpoint.watch(&query).await {
                        Ok(watch) => (self.watch, silent) = (Some(watch), Instant::now()),
                        Err(error) if silent.elapsed() > PATIENCE => return Err(error.into()),
                        Err(_) => {}
                    }
                }
            }
        }
    }

    async fn ask(&mut self) -> Result<()> {
        tokio::time::sleep(AGAIN).await;
        let mut node = self.endpoint.kept();
        let apps: Vec<App> = node.get(&format!("/v1/apps{}", self.query)).await?;
        let pods: Vec<Pod> = node.get(&format!("/v1/pods{}", self.query)).await?;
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

/// A node that does not answer for so long is given up.
const PATIENCE: Duration = Duration::from_secs(10);
