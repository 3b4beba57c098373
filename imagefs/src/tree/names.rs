//! A directory's entries in byte order, stored compactly so that a node with 512 MiB can index
//! 400,000 files. They are kept in sorted lists of bounded length, so insertion is cheap in any
//! order.

use super::NodeId;

/// A full list is split, unless names arrive in order.
const LIST_MAX: usize = 512;

#[derive(Debug, Clone, Default)]
pub(crate) struct Names {
    /// No list is empty, and each sorts after the previous one.
    lists: Vec<List>,
}

#[derive(Debug, Clone, Default)]
struct List {
    text: Vec<u8>,
    entries: Vec<Entry>,
}

#[derive(Debug, Clone, Copy)]
struct Entry {
    at: u32,
    /// At most [`super::NAME_BYTES_MAX`].
    length: u8,
    id: NodeId,
}

impl List {
    fn name(&self, entry: &Entry) -> &[u8] {
        let at = entry.at as usize;
        self.text.get(at..at + usize::from(entry.length)).unwrap_or_default()
    }

    fn find(&self, name: &[u8]) -> Result<usize, usize> {
        self.entries.binary_search_by(|entry| self.name(entry).cmp(name))
    }

    fn insert(&mut self, index: usize, name: &[u8], id: NodeId) {
        let at = u32::try_from(self.text.len()).unwrap_or(u32::MAX);
        let length = u8::try_from(name.len()).unwrap_or(u8::MAX);
        self.text.extend_from_slice(name);
        self.entries.insert(index, Entry { at, length, id });
    }

    /// Takes the upper half out.
    fn split(&mut self) -> List {
        let (mut lower, mut upper) = (List::default(), List::default());
        for (n, entry) in self.entries.iter().enumerate() {
            let half = if n < self.entries.len() / 2 { &mut lower } else { &mut upper };
            half.insert(half.entries.len(), self.name(entry), entry.id);
        }
        *self = lower;
        upper
    }
}

impl Names {
    /// The index of the list that holds, or would hold, a name.
    fn list(&self, name: &[u8]) -> usize {
        let begins = |list: &List| list.entries.first().is_some_and(|e| list.name(e) <= name);
        self.lists.partition_point(begins).saturating_sub(1)
    }

    pub(crate) fn get(&self, name: &[u8]) -> Option<NodeId> {
        let list = self.lists.get(self.list(name))?;
        list.entries.get(list.find(name).ok()?).map(|entry| entry.id)
    }

    /// Inserts or replaces an entry.
    pub(crate) fn insert(&mut self, name: &[u8], id: NodeId) {
        let at = self.list(name);
        let last = at + 1 >= self.lists.len();
        let Some(list) = self.lists.get_mut(at) else {
            let mut first = List::default();
            first.insert(0, name, id);
            return self.lists.push(first);
        };
        match list.find(name) {
            Ok(found) => {
                if let Some(entry) = list.entries.get_mut(found) {
                    entry.id = id;
                }
            }
            Err(index) if list.entries.len() < LIST_MAX => list.insert(index, name, id),
            Err(index) if last && index == list.entries.len() => {
                list.text.shrink_to_fit();
                let mut next = List::default();
                next.insert(0, name, id);
                self.lists.push(next);
            }
            Err(_) => {
                let upper = list.split();
                self.lists.insert(at + 1, upper);
                self.insert(name, id);
            }
        }
    }

    /// All, in byte order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&[u8], NodeId)> {
        self.lists
            .iter()
            .flat_map(|list| list.entries.iter().map(move |entry| (list.name(entry), entry.id)))
    }
}

#[cfg(test)]
mod tests {
    use compact::BTreeMap;

    use super::*;

    #[test]
    fn names_are_as_in_a_map_whatever_their_order() {
        for step in [1u32, 7, 4_999, 9_999] {
            let (mut names, mut map) = (Names::default(), BTreeMap::new());
            for n in 0..12_000u32 {
                // 10,000 different ones, in the order of the step; the last 2,000 replace others.
                let name = format!("f{}", n * step % 10_000).into_bytes();
                names.insert(&name, n);
                map.insert(name, n);
            }
            assert!(names.iter().eq(map.iter().map(|(name, id)| (name.as_slice(), *id))), "{step}");
            assert!(map.iter().all(|(name, id)| names.get(name) == Some(*id)), "{step}");
            assert!(names.get(b"").is_none() && names.get(b"zz").is_none());
        }
    }
}
