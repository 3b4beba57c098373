//! Keeps values that many entries share as one on their way to the overlay process. Serde would
//! copy them for each entry: a namespace's policy for each of its apps, for example.

use std::sync::Arc;

use compact::BTreeMap;
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize)]
pub(crate) struct SharedValues<T> {
    values: Vec<Arc<T>>,
    /// The position of each value, by its address.
    #[serde(skip)]
    positions: BTreeMap<usize, usize>,
}

impl<T> SharedValues<T> {
    pub(crate) fn new() -> Self {
        Self { values: Vec::new(), positions: BTreeMap::new() }
    }

    pub(crate) fn add(&mut self, value: Option<&Arc<T>>) -> Option<usize> {
        let value = value?;
        Some(*self.positions.entry(Arc::as_ptr(value).addr()).or_insert_with(|| {
            self.values.push(value.clone());
            self.values.len() - 1
        }))
    }

    pub(crate) fn get(&self, position: Option<usize>) -> Option<Arc<T>> {
        self.values.get(position?).cloned()
    }
}
