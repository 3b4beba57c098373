//! What a request contributes to the audit log.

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
}

impl AuditAction {
    /// An action on a node's machine.
    pub(crate) fn on(node: &str, verb: &str) -> Self {
        Self { verb: verb.to_owned(), what: format!("node/{node}"), ..Self::default() }
    }
}
