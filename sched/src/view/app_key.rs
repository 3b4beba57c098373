//! The key of every table of apps.

use std::fmt;
use std::sync::Arc;

use crate::record::ClaimRecord;
use crate::spec::Spec;

/// It sorts before every character of a name, so keys sort by namespace first.
const SEPARATOR: &str = "\0";

/// An app's namespace and name in one allocation, which clones share.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct AppKey(Arc<str>);

impl AppKey {
    pub(crate) fn new(namespace: &str, app: &str) -> Self {
        Self([namespace, SEPARATOR, app].concat().into())
    }

    pub(crate) fn of(record: &ClaimRecord) -> Self {
        Self::new(&record.namespace, &record.app)
    }

    pub(crate) fn of_spec(spec: &Spec) -> Self {
        Self::new(&spec.namespace, &spec.app)
    }

    pub(crate) fn namespace(&self) -> &str {
        self.names().0
    }

    pub(crate) fn app(&self) -> &str {
        self.names().1
    }

    /// Namespace and name.
    pub(crate) fn names(&self) -> (&str, &str) {
        let at = self.0.bytes().position(|byte| byte == 0).unwrap_or(0);
        (&self.0[..at], &self.0[at + 1..])
    }

    pub(crate) fn to_names(&self) -> (String, String) {
        let (namespace, app) = self.names();
        (namespace.to_owned(), app.to_owned())
    }

    /// Whether a claim is of this app.
    pub(crate) fn owns(&self, record: &ClaimRecord) -> bool {
        let rest = self.0.strip_prefix(record.namespace.as_str());
        rest.and_then(|rest| rest.strip_prefix(SEPARATOR)) == Some(&record.app)
    }
}

impl fmt::Display for AppKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.namespace(), self.app())
    }
}

impl fmt::Debug for AppKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn keys_behave_like_pairs(a in ("[a-]{0,2}", "[a-]{0,2}"), b in ("[a-]{0,2}", "[a-]{0,2}")) {
            let (key, other) = (AppKey::new(&a.0, &a.1), AppKey::new(&b.0, &b.1));
            prop_assert_eq!((key.to_names(), key.cmp(&other)), (a.clone(), a.cmp(&b)));
            let claim = ClaimRecord { namespace: b.0.clone(), app: b.1.clone(), ..Default::default() };
            prop_assert_eq!(key.owns(&claim), a == b);
        }
    }
}
