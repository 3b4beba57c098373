//! The other namespaces that may use a namespace's host names.
//!
//! The list is a config object, which every release replicates and backs up. Each line is `HOST
//! NAMESPACE allow` or `HOST NAMESPACE deny`. Other lines are ignored and written back.

/// The text of the config object.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HostShares(String);

fn entry(line: &str) -> Option<(&str, &str, bool)> {
    match Vec::from_iter(line.split_whitespace())[..] {
        [host, namespace, word @ ("allow" | "deny")] => Some((host, namespace, word == "allow")),
        _ => None,
    }
}

impl HostShares {
    /// The name of the config object in the owner's namespace.
    pub const CONFIG: &str = crate::Internal::HostShares.name();

    #[must_use]
    pub fn from_body(body: &[u8]) -> Self {
        Self(String::from_utf8_lossy(body).into_owned())
    }

    #[must_use]
    pub fn into_body(self) -> Vec<u8> {
        self.0.into_bytes()
    }

    /// Whether the owner has allowed or denied a name to a namespace; `None` if neither.
    #[must_use]
    pub fn decision(&self, host: &str, namespace: &str) -> Option<bool> {
        let mut entries = self.0.lines().filter_map(entry);
        entries.find(|it| (it.0, it.1) == (host, namespace)).map(|(.., is_allowed)| is_allowed)
    }

    /// The namespaces that may publish any free path of a name.
    pub fn allowed<'a>(&'a self, host: &'a str) -> impl Iterator<Item = &'a str> {
        self.0.lines().filter_map(entry).filter(move |it| it.0 == host && it.2).map(|it| it.1)
    }

    pub fn set(&mut self, host: &str, namespace: &str, is_allowed: bool) {
        let stays = |line: &&str| entry(line).is_none_or(|it| (it.0, it.1) != (host, namespace));
        let others = String::from_iter(self.0.lines().filter(stays).flat_map(|line| [line, "\n"]));
        let word = if is_allowed { "allow" } else { "deny" };
        self.0 = format!("{others}{host} {namespace} {word}\n");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_decision_replaces_the_last_and_unknown_lines_grant_nothing() {
        let mut shares = HostShares::from_body(b"a.test x allow /only\na.test ci allow");
        assert_eq!(Vec::from_iter(shares.allowed("a.test")), ["ci"]);
        shares.set("a.test", "ci", false);
        assert_eq!(shares.decision("a.test", "ci"), Some(false));
        assert_eq!(shares.decision("b.test", "ci"), None);
        assert_eq!(shares.into_body(), b"a.test x allow /only\na.test ci deny\n");
    }
}
