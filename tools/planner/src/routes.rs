//! Finds the host names that a change takes offline.

use compact::BTreeSet;

use crate::{App, Hazard, HazardKind, Transition};

/// Each host name with its path.
fn routes(app: &App) -> impl Iterator<Item = String> {
    app.publish().iter().filter_map(|publish| publish.web.as_ref()).flat_map(|web| {
        web.hosts.iter().map(|host| format!("{host}{}", web.path.trim_end_matches('/')))
    })
}

pub(crate) fn check(transition: &Transition<'_>, hazards: &mut Vec<Hazard>) {
    let wanted = transition.wanted;
    let served = BTreeSet::from_iter(wanted.apps.iter().flat_map(routes));
    // Such an app may be a renamed one.
    let has_new_unpublished = wanted.unpublished.keys().any(|it| transition.deployed(it).is_none());
    for old in transition.outgoing().filter(|old| old.runs()) {
        let lost = BTreeSet::from_iter(routes(old).filter(|route| !served.contains(route)));
        if lost.is_empty() {
            continue;
        }
        // The host name may have moved to an app that had none.
        let heirs = wanted.unpublished.iter().filter(|(app, _)| !wanted.inactive.contains(*app));
        let is_still_meant = heirs.flat_map(|(_, hosts)| hosts).any(|host| lost.contains(host));
        let (name, lost) = (&old.name, Vec::from_iter(lost).join(", "));
        let is_accident = is_still_meant
            || wanted.unpublished.contains_key(name)
            || (has_new_unpublished && transition.wanted(name).is_none());
        let effect = match is_accident {
            true => format!(
                "{lost} would go offline: {name} serves it now, and the file's routes cannot be \
                 translated"
            ),
            false => format!("{name} no longer serves {lost} after this change"),
        };
        let remedy = is_accident.then(|| "remove the setting that the note above names".to_owned());
        hazards.push(Hazard { kind: HazardKind::Routes, object: name.clone(), effect, remedy });
    }
}
