//! Keeps a change from losing the only copy of a secret, or one that guards data.

use compact::BTreeSet;

use crate::{App, Hazard, HazardKind, Transition};

/// A stored secret that a change touches.
#[derive(Clone, Debug)]
pub struct Secret {
    /// `NAMESPACE/NAME`.
    pub name: String,
    pub origin: SecretOrigin,
    pub change: SecretChange,
}

/// Where the stored value came from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SecretOrigin {
    File,
    /// `quelea secret set`.
    Manual,
    /// An older client or a recovery stored it, at this time in Unix milliseconds.
    Unknown(u64),
}

/// What happens to the stored value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SecretChange {
    Replace,
    /// It is replaced by a Helm chart, which may make up a new value each time.
    Render,
    /// It is replaced by nothing, as by a variable that is not set.
    Empty,
    /// It is deleted with the apps of a file that still defines it.
    Delete,
    /// It is deleted with an app that has left its file.
    Prune,
}

/// Returns the secrets that must not be deleted.
pub(crate) fn check(transition: &Transition<'_>, hazards: &mut Vec<Hazard>) -> BTreeSet<String> {
    let mut kept = BTreeSet::new();
    for Secret { name, origin, change } in &transition.wanted.secrets {
        let readers = Vec::from_iter(transition.deployed.values().filter(|app| app.reads(name)));
        let deployed_ms = |app: &App| match app.submission.revision_ms {
            0 => app.signed_ms,
            at_ms => at_ms,
        };
        let is_manual = match origin {
            SecretOrigin::Unknown(at_ms) => {
                !readers.is_empty() && readers.iter().all(|app| deployed_ms(app) < *at_ms)
            }
            origin => *origin == SecretOrigin::Manual,
        };
        let guarded = readers.iter().find(|app| app.has_data()).map(|app| &app.name);
        let (effect, remedy) = match (change, guarded) {
            (SecretChange::Replace | SecretChange::Render | SecretChange::Empty, _)
                if is_manual =>
            {
                (
                    format!(
                        "secret {name} was changed outside of the project's files, as by `quelea secret \
                     set`; this would overwrite it with their value"
                    ),
                    Some(format!(
                        "to keep it, save `quelea secret get {name}` in its file or variable"
                    )),
                )
            }
            (SecretChange::Empty, Some(app)) => (
                format!("secret {name} would become empty, and may guard the data of {app}"),
                Some("check its file or variable".to_owned()),
            ),
            (SecretChange::Render, Some(app)) => (
                format!(
                    "the chart has a new value for secret {name}, but the data of {app} may still \
                     need the old one; many charts generate a password at each `helm template`"
                ),
                Some(format!("put `quelea secret get {name}` into the chart's values")),
            ),
            (SecretChange::Replace, Some(app)) => (
                format!(
                    "secret {name} changes, but the data of {app} may still need the old value"
                ),
                None,
            ),
            (SecretChange::Delete | SecretChange::Prune, _)
                if is_manual || (*change == SecretChange::Prune && guarded.is_some()) =>
            {
                kept.insert(name.clone());
                let text = "is kept, because the flock may have its only copy";
                (format!("secret {name} {text}; `quelea secret rm {name}` deletes it"), None)
            }
            _ => continue,
        };
        hazards.push(Hazard { kind: HazardKind::Secrets, object: name.clone(), effect, remedy });
    }
    kept
}
