//! Each check fails for a wrong history, and passes for the nearest right one.

use super::*;
use crate::project::Project;
use crate::step::{Action, VolumeVerb};
use crate::view::{App, End, Occasion, Plan, Volume, Writes, parse_writes};

fn run(project: &Project, end: End) -> Turn {
    Turn::new(Action::Run { project: project.clone(), remove_orphans: false }, end)
}

fn writer(id: u64, app: &str) -> Pod {
    Pod { id, app: app.into(), node: "n1".into(), volume: Some("data".into()), ..Pod::default() }
}

fn open(found: &str, is_alone: bool) -> Access {
    Access::Open { found: parse_writes(found), is_alone }
}

/// The project runs, and its volume has two writes of process 1.
fn view_of(project: &Project) -> View {
    let mut view = View { secret: Some(project.secret), has_route: true, ..View::default() };
    for (id, (name, service)) in (1..).zip(&project.services) {
        let record = service.version.into();
        let app = App { record, desired: 1, is_at_rest: true, ..App::default() };
        view.apps.insert(name.clone(), app);
        let (stamp, volume) = (project.stamp(service), service.volume.clone());
        view.pods.push(Pod { stamp, volume, ..writer(id, name) });
    }
    let volume = Volume { node: "n1".into(), size_bytes: 0, writes: [(1, 2)].into() };
    view.volumes.insert("data".into(), volume);
    view
}

fn deployed() -> (Model, View) {
    let (mut model, view) = (Model::default(), view_of(&Project::first()));
    model.access(&writer(1, "db"), &open("", true)).unwrap();
    model.access(&writer(1, "db"), &Access::Write(2)).unwrap();
    pass(&mut model, run(&Project::first(), End::Success), &view);
    (model, view)
}

fn pass(model: &mut Model, turn: Turn, view: &View) {
    let turns = [turn];
    model.begin(&turns);
    model.check(&turns, view).unwrap();
    model.commit(&turns, view.clone());
}

fn with_version(app: &str, version: u32) -> Project {
    let mut project = Project::first();
    project.services.get_mut(app).unwrap().version = version;
    project
}

fn word(verdict: Verdict) -> String {
    verdict.map_or_else(|it| format!("{} {}", it.rule, it.kind), |()| "ok".into())
}

fn judge(model: &Model, turn: &Turn, view: &View) -> String {
    word(model.check(std::slice::from_ref(turn), view))
}

#[test]
fn an_acknowledged_write_must_be_on_the_disk() {
    let (mut model, mut view) = deployed();
    model.access(&writer(1, "db"), &Access::Write(3)).unwrap();
    for (text, verdict) in [("1:1 1:2 1:3", "ok"), ("1:1 1:3 1:4", "1 lost-writes")] {
        view.volumes.get_mut("data").unwrap().writes = parse_writes(text);
        assert_eq!(word(model.check(&[], &view)), verdict);
    }
}

#[test]
fn a_lost_disk_excuses_a_missing_volume_but_no_empty_start() {
    let (mut model, mut view) = deployed();
    view.volumes.clear();
    assert_eq!(word(model.check(&[], &view)), "1 lost-volume");
    model.lose_disk("n1");
    assert_eq!(word(model.check(&[], &view)), "ok");
    assert_eq!(word(model.access(&writer(9, "db"), &open("", true))), "2 empty-volume");
}

#[test]
fn a_command_permits_only_its_own_loss_and_only_once() {
    let restore = VolumeVerb::Restore(Some("n1".into()));
    for (verb, end, found, verdict) in [
        (VolumeVerb::Abandon, End::Success, "", "ok"),
        (VolumeVerb::Abandon, End::Refusal, "", "2 empty-volume"),
        (VolumeVerb::Abandon, End::Success, "1:1", "1 lost-writes"),
        (restore.clone(), End::Success, "1:1", "ok"),
        (restore, End::Success, "", "2 empty-volume"),
        (VolumeVerb::Import { replace: true }, End::Success, "1:1", "ok"),
        (VolumeVerb::Import { replace: false }, End::Success, "1:1", "1 lost-writes"),
    ] {
        let (mut model, view) = deployed();
        let turn = Turn::new(Action::Volume("data".into(), verb), end);
        let turns = [Turn { archive: Writes::from([(1, 1)]), ..turn }];
        model.begin(&turns);
        assert_eq!(word(model.access(&writer(8, "db"), &open(found, true))), verdict, "{turns:?}");
        model.commit(&turns, view);
        model.access(&writer(8, "db"), &Access::Write(1)).ok();
        assert!(model.access(&writer(9, "db"), &open(found, true)).is_err(), "{turns:?}");
    }
}

#[test]
fn a_second_writer_needs_consent_or_a_file_with_both() {
    let start = Turn::new(Action::Start(None), End::Success);
    let mut both = Project::first();
    both.services.insert("pg".into(), both.services["db"].clone());
    for (turn, app, verdict) in [
        (start.clone(), "pg", "2 two-writers"),
        (Turn { consents: vec!["writers".into()], ..start }, "pg", "ok"),
        (run(&both, End::Success), "pg", "ok"),
        (run(&both, End::Success), "db", "2 two-writers"),
    ] {
        let (mut model, _) = deployed();
        model.begin(&[turn]);
        assert_eq!(word(model.access(&writer(9, app), &open("1:1 1:2", false))), verdict);
    }
}

#[test]
fn a_writer_must_not_go_on_after_another_has_opened_a_copy() {
    let (mut model, _) = deployed();
    model.access(&Pod { node: "n2".into(), ..writer(9, "db") }, &open("1:1 1:2", true)).unwrap();
    assert_eq!(word(model.access(&writer(1, "db"), &Access::Write(3))), "2 two-copies-written");
}

#[test]
fn a_rotated_secret_goes_only_with_consent() {
    let (mut model, view) = deployed();
    let rotation = Turn::new(Action::SetSecret(7), End::Success);
    pass(&mut model, rotation, &View { secret: Some(7), ..view.clone() });
    let turn = run(&Project::first(), End::Success);
    assert_eq!(judge(&model, &turn, &view), "1 secret-reverted");
    assert_eq!(judge(&model, &Turn { consents: vec!["secrets".into()], ..turn }, &view), "ok");
}

#[test]
fn a_setting_that_only_one_node_has_needs_a_warning() {
    let (model, view) = deployed();
    let action = Action::Setting { name: "quota".into(), word: "w".into(), is_set: true };
    let turn = Turn { occasion: Occasion::CutOff, ..Turn::new(action, End::Success) };
    assert_eq!(judge(&model, &turn, &view), "1 lost-setting");
    assert_eq!(judge(&model, &Turn { output: "it is only on n1".into(), ..turn }, &view), "ok");
}

#[test]
fn a_command_that_fails_changes_nothing_or_says_so() {
    let ((model, old), project) = (deployed(), with_version("web", 2));
    for (end, output, verdict) in [
        (End::Refusal, "", "3 refusal-changes-apps"),
        (End::Interruption { is_silent: true }, "", "3 silent-interruption"),
        (End::Interruption { is_silent: false }, "", "ok"),
        (End::Rollback, "shop/db stays", "3 half-undone"),
        (End::Rollback, "shop/web stays", "ok"),
    ] {
        let turn = Turn { output: output.into(), ..run(&project, end) };
        assert_eq!(judge(&model, &turn, &view_of(&project)), verdict);
        assert_eq!(judge(&model, &turn, &old), "ok");
    }
    let repetition = Turn { occasion: Occasion::Repetition, ..run(&project, End::Refusal) };
    assert_eq!(judge(&model, &repetition, &old), "3 cannot-repeat");
}

#[test]
fn success_must_have_happened_as_planned() {
    let ((model, old), project) = (deployed(), with_version("web", 2));
    let (new, turn) = (view_of(&project), run(&project, End::Success));
    assert_eq!(judge(&model, &turn, &old), "4 no-effect-of-run");
    assert_eq!(judge(&model, &turn, &View { has_route: false, ..new.clone() }), "4 route-lost");
    assert_eq!(judge(&model, &Turn::new(Action::Rebalance, End::Success), &new), "4 side-effect");
    for (is_accepted, unchanged, verdict) in
        [(true, "db", "ok"), (true, "web", "4 plan-omits"), (false, "db", "4 plan-refuses")]
    {
        let (unchanged, output) = ([unchanged.into()].into(), "shop/web".into());
        let plan = Some(Plan { is_accepted, unchanged, output });
        assert_eq!(judge(&model, &Turn { plan, ..turn.clone() }, &new), verdict);
    }
}

#[test]
fn a_rollback_returns_to_the_release_before() {
    let ((mut model, old), project) = (deployed(), with_version("db", 2));
    pass(&mut model, run(&project, End::Success), &view_of(&project));
    let rollback = Turn::new(Action::Rollback(None), End::Success);
    assert_eq!(judge(&model, &rollback, &view_of(&project)), "4 rollback-incomplete");
    assert_eq!(judge(&model, &rollback, &old), "ok");
}

#[test]
fn an_outage_needs_a_cause_an_alert_and_advice_that_helps() {
    let (model, healthy) = deployed();
    let mut view = View { pods: healthy.pods[1..].into(), ..healthy.clone() };
    let advice = "fix: see `quelea volume ls`, or run `quelea volume move shop/data --to n1`";
    for (why, has_alert, verdict) in [
        ("0 of 1 ready", true, "5 unexplained"),
        (advice, false, "5 no-alert"),
        (advice, true, "ok"),
    ] {
        let app = App { why: why.into(), has_alert, desired: 1, ..App::default() };
        view.apps.insert("db".into(), app);
        assert_eq!(word(model.check(&[], &view)), verdict);
    }
    let [action] = view.advice().try_into().unwrap();
    let turn = Turn { occasion: Occasion::Advice, ..Turn::new(action, End::Success) };
    assert_eq!(judge(&model, &turn, &view), "5 useless-advice");
    assert_eq!(judge(&model, &turn, &healthy), "ok");
}

#[test]
fn the_latest_source_has_what_was_backed_up_unless_the_operator_has_chosen_other_data() {
    let restore = |verb| Turn::new(Action::Volume("data".into(), verb), End::Success);
    let whole = view_of(&Project::first());
    let mut other = whole.clone();
    other.volumes.get_mut("data").unwrap().writes = [(9, 1)].into();
    for (chosen, verdict) in [(&whole, "1 restore-loses-writes"), (&other, "ok")] {
        let mut vault = backups::Vault::default();
        vault.commit(&[Turn::new(Action::Backup("now".into()), End::Success)], &whole, &whole);
        vault.commit(&[restore(VolumeVerb::RestoreSource("4f1c".into()))], &whole, chosen);
        assert_eq!(word(vault.check(&restore(VolumeVerb::RestoreLatest), &other)), verdict);
    }
}

/// The project on racks, with the replicas of both apps on these nodes.
fn on_racks(nodes: &[&str]) -> View {
    let mut view = View::default();
    for app in ["db", "web"] {
        view.apps.insert(app.into(), App { desired: 3, is_at_rest: true, ..App::default() });
        let pod = |(slot, node): (u32, &&str)| Pod { slot, node: (*node).into(), ..writer(1, app) };
        view.pods.extend((0..).zip(nodes).map(pod));
    }
    view
}

#[test]
fn maintenance_takes_one_replica_and_none_of_an_app_that_lacks_one() {
    let [one, two, three] = [1, 2, 3].map(|count| on_racks(&["n1", "n2", "n3"][..count]));
    let drain = |fewest: &View| Turn {
        fewest_replicas: View::count_replicas(&fewest.pods),
        ..Turn::new(Action::Drain("n3".into()), End::Success)
    };
    assert!(racks::check_gate(&drain(&two), &three, &three).is_ok());
    assert!(racks::check_gate(&drain(&one), &one, &one).is_ok());
    for (fewest, before, now) in [(&one, &three, &three), (&one, &two, &two), (&two, &two, &one)] {
        assert_eq!(word(racks::check_gate(&drain(fewest), before, now)), "6 over-budget");
    }
}

#[test]
fn pods_spread_again_in_a_whole_flock_and_volumes_stay_apart_always() {
    assert!(racks::check_spread(&on_racks(&["n4", "n2", "n3"])).is_ok());
    let mut view = on_racks(&["n1", "n4", "n2"]);
    assert_eq!(word(racks::check_spread(&view)), "7 spread-stays-broken");
    view.off.insert("n3".into());
    assert!(racks::check_spread(&view).is_ok());
    let volume = |node: &str| (node.to_owned(), Volume { node: node.into(), ..Volume::default() });
    view.volumes = ["n1", "n4"].map(volume).into();
    assert_eq!(word(racks::check_spread(&view)), "7 volumes-in-one-rack");
}
