//! The list of pods. It is streamed app by app: that of a large flock, held whole, would take more
//! memory than the rest of the agent.

use axum::extract::{Extension, Query, State};
use axum::http::header;
use axum::response::{IntoResponse as _, Response};
use client::ErrorCode;
use client::types::{Only, Pod};
use compact::Sort as _;
use records::Grants;
use sched::spec::Selector;
use tokio::sync::mpsc;

use super::apps::LabelQuery;
use crate::body::streamed;
use crate::boxed;
use crate::error::ApiError;
use crate::node::{Cluster, Page, views};
use crate::state::ServerState;

pub(super) async fn list(
    State(shared): State<ServerState>,
    Extension(grants): Extension<Grants>,
    Query(only): Query<Only>,
    Query(labels): Query<LabelQuery>,
) -> Result<Response, ApiError> {
    respond(grants, labels.parse()?, move |after| {
        // Only the first page may be refused.
        let core = if after.is_some() { shared.core.patient() } else { shared.core.clone() };
        let only = only.clone();
        let page = move |cluster: &Cluster| views::pods_page(cluster, &only, after.as_deref());
        async move { core.read(page).await }
    })
    .await
}

/// `read` returns the page after a cursor. A single page is sent with its length.
async fn respond<F: Future<Output = Result<Page<Pod>, ApiError>> + Send>(
    grants: Grants,
    selector: Option<Selector>,
    read: impl Fn(Option<String>) -> F + Send + 'static,
) -> Result<Response, ApiError> {
    let mut array = PodArray::default();
    let mut encode = move |mut pods: Vec<Pod>, is_last| {
        pods.retain(|pod| {
            grants.reads(Some(&pod.namespace)) && selector.iter().all(|it| it.matches(&pod.labels))
        });
        array.push(pods, is_last)
    };
    let mut page = read(None).await?;
    let json = [(header::CONTENT_TYPE, "application/json")];
    if page.next.is_none() {
        let body =
            encode(page.items, true).map_err(|error| ApiError::new(ErrorCode::Internal, error))?;
        return Ok((json, body).into_response());
    }
    let (sender, receiver) = mpsc::channel(2);
    boxed::spawn(async move {
        loop {
            let chunk = encode(page.items, page.next.is_none()).map(Into::into);
            if sender.send(chunk).await.is_err() || page.next.is_none() {
                return;
            }
            page = match read(page.next).await {
                Ok(page) => page,
                Err(ApiError(_, message)) => {
                    // It breaks the connection; the client may have gone already.
                    return drop(sender.send(Err(std::io::Error::other(message))).await);
                }
            };
        }
    });
    Ok((json, streamed(receiver)).into_response())
}

/// Encodes pods that arrive in order of app as a JSON array, sorted by slot within each app.
#[derive(Default)]
struct PodArray {
    /// The pods of the last app so far: the next page may have more of them.
    pending: Vec<Pod>,
    has_elements: bool,
}

impl PodArray {
    /// The next part of the array; it may be empty.
    fn push(&mut self, page: Vec<Pod>, is_last: bool) -> std::io::Result<Vec<u8>> {
        let mut json = Vec::new();
        for pod in page {
            let is_other = |last: &Pod| (&last.namespace, &last.app) != (&pod.namespace, &pod.app);
            if self.pending.last().is_some_and(is_other) {
                self.flush(&mut json)?;
            }
            self.pending.push(pod);
        }
        if is_last {
            self.flush(&mut json)?;
            json.extend_from_slice(if self.has_elements { b"]" } else { b"[]" });
        }
        Ok(json)
    }

    fn flush(&mut self, json: &mut Vec<u8>) -> std::io::Result<()> {
        self.pending.stable_sort_by(|a, b| (slot(&a.name), &a.name).cmp(&(slot(&b.name), &b.name)));
        for pod in self.pending.drain(..) {
            json.push(if std::mem::replace(&mut self.has_elements, true) { b',' } else { b'[' });
            serde_json::to_writer(&mut *json, &pod)?;
        }
        Ok(())
    }
}

/// The slot in a pod's name, so that `web.10` sorts after `web.9`.
fn slot(pod: &str) -> u32 {
    pod.rsplit_once('.').and_then(|(_, slot)| slot.parse().ok()).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pod(name: &str) -> Pod {
        Pod { app: name[..1].into(), name: name.into(), ..Pod::default() }
    }

    /// The response's body for pages of `size` pods. The page that starts at `failing` fails.
    fn body(names: &[&str], size: usize, failing: Option<usize>) -> Result<Vec<u8>, axum::Error> {
        let pods: Vec<Pod> = names.iter().copied().map(pod).collect();
        let read = move |after: Option<String>| {
            let start = after.map_or(0, |after| after.parse().unwrap());
            let items: Vec<Pod> = pods.iter().skip(start).take(size).cloned().collect();
            let next = (items.len() == size).then(|| (start + size).to_string());
            let error = (failing == Some(start)).then(ApiError::stopping);
            std::future::ready(error.map_or(Ok(Page { items, next }), Err))
        };
        tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(async {
            let Ok(response) = respond(Grants::default(), None, read).await else {
                panic!("refused")
            };
            axum::body::to_bytes(response.into_body(), usize::MAX).await.map(Vec::from)
        })
    }

    const NAMES: [&str; 6] = ["a.10", "a.9", "b.1", "b.0", "b.2", "c.0"];

    #[test]
    fn the_body_is_the_same_wherever_its_pages_end() {
        let sorted = ["a.9", "a.10", "b.0", "b.1", "b.2", "c.0"].map(pod);
        for size in 1..=NAMES.len() + 1 {
            assert_eq!(body(&NAMES, size, None).unwrap(), serde_json::to_vec(&sorted).unwrap());
        }
        assert_eq!(body(&[], 1, None).unwrap(), b"[]");
    }

    #[test]
    fn a_page_that_fails_breaks_the_body() {
        assert!(body(&NAMES, 2, Some(4)).unwrap_err().to_string().contains("stopping"));
    }
}
