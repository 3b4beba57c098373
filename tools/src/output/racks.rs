//! The forecast of each rack's loss in `quelea status`.

use sched::RackLoss;

/// Further names in a list are only counted.
const NAMES_MAX: usize = 4;
/// Further racks get no details, except with `-o wide`.
const DETAILED_MAX: usize = 3;

/// The first names, and how many more there are.
#[must_use]
pub fn some_of(names: &[impl AsRef<str>]) -> String {
    let shown = Vec::from_iter(names.iter().take(NAMES_MAX).map(AsRef::as_ref)).join(", ");
    match names.len().saturating_sub(NAMES_MAX) {
        0 => shown,
        more => format!("{shown} and {more} more"),
    }
}

fn names<'a>(losses: impl IntoIterator<Item = &'a &'a RackLoss>) -> String {
    some_of(&Vec::from_iter(losses.into_iter().map(|loss| &loss.rack)))
}

/// The verdict, then the racks whose loss matters, worst first. Empty without racks.
#[must_use]
pub fn describe(losses: &[RackLoss], is_wide: bool) -> Vec<String> {
    if losses.is_empty() {
        return Vec::new();
    }
    let (survived, fatal): (Vec<_>, Vec<_>) = losses.iter().partition(|loss| loss.survives);
    let mut lines = vec![match fatal.len() {
        0 => "the flock survives the loss of any one rack".to_owned(),
        1 => format!("the flock does NOT survive the loss of rack {}", names(&fatal)),
        _ => format!("the flock does NOT survive the loss of any one of {}", names(&fatal)),
    }];
    let (harmless, degraded): (Vec<_>, Vec<_>) =
        survived.into_iter().partition(|loss| !is_wide && effects(loss).is_empty());
    let harmful = [fatal, degraded].concat();
    let (detailed, rest) =
        harmful.split_at(if is_wide { harmful.len() } else { harmful.len().min(DETAILED_MAX) });
    for loss in detailed {
        let head = format!("if {} is lost: {}", loss.rack, replacements(loss.replaced));
        lines.push([vec![head], effects(loss)].concat().join("\n  "));
    }
    if !rest.is_empty() {
        lines.push(format!("for {}, see `quelea status -o wide`", names(rest)));
    }
    match harmless[..] {
        [] => {}
        [loss] => lines.push(format!("if {} is lost: {}", loss.rack, replacements(loss.replaced))),
        _ => lines.push(format!(
            "if one of {} is lost: all its replicas start elsewhere",
            names(&harmless)
        )),
    }
    lines
}

fn replacements(count: u32) -> String {
    match count {
        0 => "no replica starts elsewhere".to_owned(),
        1 => "1 replica starts elsewhere".to_owned(),
        _ => format!("{count} replicas start elsewhere"),
    }
}

/// All that goes wrong, one line each.
fn effects(loss: &RackLoss) -> Vec<String> {
    let flock = [
        (loss.keeps_majority, "the other nodes are no majority of the flock"),
        (loss.has_room, "the other racks lack room for its replicas"),
    ];
    let flock = flock.into_iter().filter(|(holds, _)| !holds).map(|(_, text)| text.to_owned());
    let lists = [
        ("apps that stop", &loss.stopped_apps),
        ("apps that keep no majority of their replicas", &loss.apps_without_majority),
        ("replicated volumes that lose their majority", &loss.volumes_without_majority),
        ("replicated volumes that lose their only current copy", &loss.volumes_without_copy),
        ("unreachable volumes", &loss.unreachable_volumes),
    ];
    let lists = lists.into_iter().filter(|(_, names)| !names.is_empty());
    let lists = lists.map(|(what, names)| format!("{what}: {}", some_of(names)));
    let waiting = loss.waiting.iter();
    let waiting =
        waiting.map(|(reason, pods)| format!("not replaced: {} ({reason})", some_of(pods)));
    flock.chain(lists).chain(waiting).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn racks(count: usize) -> Vec<RackLoss> {
        let harmless = |number| RackLoss {
            rack: format!("r{number}"),
            survives: true,
            keeps_majority: true,
            has_room: true,
            replaced: 2,
            ..RackLoss::default()
        };
        (1..=count).map(harmless).collect()
    }

    #[test]
    fn harmless_racks_share_a_line() {
        assert!(describe(&[], false).is_empty());
        let wanted = [
            "the flock survives the loss of any one rack",
            "if one of r1, r2, r3, r4 and 36 more is lost: all its replicas start elsewhere",
        ];
        assert_eq!(describe(&racks(40), false), wanted);
    }

    #[test]
    fn the_worst_rack_comes_first_and_the_output_stays_short() {
        let mut all = racks(40);
        for loss in &mut all[1..] {
            loss.waiting.insert("why".into(), vec!["shop/db.0".into()]);
        }
        (all[39].survives, all[39].stopped_apps) = (false, vec!["shop/db".into()]);
        let lines = describe(&all, false);
        assert_eq!(lines[0], "the flock does NOT survive the loss of rack r40");
        let worst = "if r40 is lost: 2 replicas start elsewhere\n  apps that stop: shop/db\n  \
                     not replaced: shop/db.0 (why)";
        assert_eq!(lines[1], worst);
        let rest = "for r4, r5, r6, r7 and 32 more, see `quelea status -o wide`";
        assert_eq!(lines[4..], [rest, "if r1 is lost: 2 replicas start elsewhere"]);
        assert_eq!(describe(&all, true).len(), 41);
    }
}
