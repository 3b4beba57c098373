//! A pod's containers, in little memory. Every node keeps every spec, but runs or places few of
//! them, and a decoded container takes five times its encoded size.

use std::borrow::Cow;
use std::fmt;
use std::ops::{Deref, DerefMut};
use std::sync::OnceLock;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::Container;

/// Acts as a `Vec<Container>`. Once [packed](Self::pack), the first dereference decodes it for
/// good, so code that visits all apps uses [`peek`](Self::peek).
#[derive(Clone)]
pub struct Containers {
    /// Read only while `decoded` is unset.
    packed: Box<[u8]>,
    decoded: OnceLock<Vec<Container>>,
}

impl Containers {
    /// Keeps only the encoded form.
    pub fn pack(&mut self) {
        if let Some(Ok(bytes)) = self.decoded.get().map(postcard::to_vec)
            && postcard::from_bytes::<Vec<Container>>(&bytes).ok().as_ref() == self.decoded.get()
        {
            *self = Self { packed: bytes.as_slice().into(), decoded: OnceLock::new() };
        }
    }

    /// The containers, without keeping them decoded.
    #[must_use]
    pub fn peek(&self) -> Cow<'_, [Container]> {
        self.decoded.get().map_or_else(|| self.unpack().into(), Cow::from)
    }

    /// Whether only the encoded form is kept.
    #[must_use]
    pub fn is_packed(&self) -> bool {
        self.decoded.get().is_none()
    }

    fn unpack(&self) -> Vec<Container> {
        postcard::from_bytes(&self.packed).expect(
            "internal error: cannot decode a spec's \
                 containers",
        )
    }
}

impl From<Vec<Container>> for Containers {
    fn from(containers: Vec<Container>) -> Self {
        Self { packed: Box::default(), decoded: containers.into() }
    }
}

impl Deref for Containers {
    type Target = Vec<Container>;

    fn deref(&self) -> &Vec<Container> {
        self.decoded.get_or_init(|| self.unpack())
    }
}

impl DerefMut for Containers {
    fn deref_mut(&mut self) -> &mut Vec<Container> {
        *self = self.decoded.take().unwrap_or_else(|| self.unpack()).into();
        self.decoded.get_mut().expect("internal error: a spec's containers were not decoded")
    }
}

impl<'a> IntoIterator for &'a Containers {
    type Item = &'a Container;
    type IntoIter = std::slice::Iter<'a, Container>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

impl PartialEq for Containers {
    fn eq(&self, other: &Self) -> bool {
        self.peek() == other.peek()
    }
}

impl fmt::Debug for Containers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.peek().fmt(f)
    }
}

impl Serialize for Containers {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.peek().serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Containers {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Vec::deserialize(deserializer).map(Self::from)
    }
}

#[cfg(test)]
mod tests {
    use crate::spec::{Spec, keys};

    #[test]
    fn the_example_of_every_key_packs_and_keeps_its_meaning() {
        let examples = keys::SECTIONS.iter().flat_map(|s| s.keys.iter().map(|key| s.whole(key)));
        let specs: Vec<Spec> = examples.filter_map(|text| Spec::read_stored(&text).ok()).collect();
        assert!(specs.len() > 80, "{}", specs.len());
        let summary = |s: &Spec| (s.template(), s.cpu_milli(), s.ports(), s.demands(), s.ends());
        for spec in specs {
            let mut packed = spec.clone();
            packed.containers.pack();
            assert_eq!((&packed, summary(&packed)), (&spec, summary(&spec)));
            assert!(packed.containers.is_packed(), "{spec:?}");
        }
    }

    #[test]
    fn a_change_after_packing_is_kept() {
        let text = "app = \"web\"\n[[container]]\nname = \"c\"\nimage = \"nginx\"\n";
        let mut containers = Spec::read_stored(text).unwrap().containers;
        containers.pack();
        containers[0].pids = 7;
        assert_eq!(containers.peek()[0].pids, 7);
        containers.pack();
        assert_eq!(containers[0].pids, 7);
    }
}
