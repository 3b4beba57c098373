//! What a request contributes to the audit log.

use records::NodeSettings;

/// A longer detail is cut.
pub(crate) const DETAIL_BYTES_MAX: usize = 1024;

/// An action for the audit log. A handler attaches one to its response if the route does not
/// determine it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct AuditAction {
    pub(crate) signer: Option<String>,
    pub(crate) verb: String,
    pub(crate) what: String,
    /// Generations of the app.
    pub(crate) before: u64,
    pub(crate) after: u64,
    pub(crate) host_access: Vec<String>,
    /// See [`client::types::Change::detail`].
    pub(crate) detail: String,
}

impl AuditAction {
    /// An action on a node's machine.
    pub(crate) fn on(node: &str, verb: &str) -> Self {
        Self { verb: verb.to_owned(), what: format!("node/{node}"), ..Self::default() }
    }
}

/// The differences between two records of node settings, as `quelea node set` takes them.
pub(crate) fn changed_settings(bodies: [Option<&[u8]>; 2]) -> String {
    let [old, new] = bodies
        .map(|body| body.and_then(|it| NodeSettings::decode(it).ok()).unwrap_or_default().values);
    let set = new.iter().filter(|(key, value)| old.get(*key) != Some(*value));
    // A proxy's URL may have a password.
    let set = set.map(|(key, value)| match value.rsplit_once('@') {
        Some((_, host)) => format!("{key}=\"…@{host}"),
        None => format!("{key}={value}"),
    });
    let removed = old.keys().filter(|key| !new.contains_key(*key)).map(|key| format!("{key}-"));
    Vec::from_iter(set.chain(removed)).join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changed_settings_are_logged_without_passwords() {
        let body = |pairs: &[(&str, &str)]| {
            NodeSettings {
                values: pairs.iter().map(|&(key, value)| (key.into(), value.into())).collect(),
                ..NodeSettings::default()
            }
            .encode()
        };
        let old = body(&[("a", "1"), ("b", "1"), ("c", "1")]);
        let new = body(&[("a", "1"), ("b", "2"), ("proxy", "\"http://ann:sesame@p\"")]);
        assert_eq!(changed_settings([Some(&old), Some(&new)]), "b=2 proxy=\"…@p\" c-");
    }
}
