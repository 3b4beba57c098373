//! Pagination of long lists, so that the core thread serves other work between pages.

use std::time::{Duration, Instant};

/// How long the core thread works on one page.
const PAGE_TIME: Duration = Duration::from_millis(1);

#[derive(Debug)]
pub(crate) struct Page<T> {
    pub(crate) items: Vec<T>,
    /// The cursor after which the next page begins; `None` on the last page.
    pub(crate) next: Option<String>,
}

impl<T> Page<T> {
    /// Collects entries until the page's time is up. Entries that are filtered out count as work
    /// too, so they come as `None`. `cursor` names the position of an entry.
    pub(crate) fn take<K>(
        list: impl Iterator<Item = (K, Option<T>)>,
        cursor: impl Fn(K) -> String,
    ) -> Self {
        let until = Instant::now() + PAGE_TIME;
        let mut items = Vec::new();
        for (key, item) in list {
            items.extend(item);
            if Instant::now() >= until {
                return Self { items, next: Some(cursor(key)) };
            }
        }
        Self { items, next: None }
    }
}
