//! The planner's rules, and random commands against a model of the steps.

use compact::{BTreeMap, BTreeSet};
use planner::{
    App, Cause, DesiredState, Plan, Removal, Secret, SecretChange, SecretOrigin, Step, VolumeState,
    Writer,
};
use records::Submission;

/// An app of the project `shop`. It mounts the secret `pw`, and `volume` unless that is empty.
fn app(name: &str, volume: &str, keys: &str) -> Submission {
    let (entry, mount) = match volume {
        "" => Default::default(),
        _ => (
            format!("volume = [{{ name = '{volume}', kind = 'named' }}]"),
            format!("mounts = [{{ volume = '{volume}', path = '/data' }}]"),
        ),
    };
    let document = format!(
        "app = 'shop/{name}'\n{keys}\n{entry}\n\
         [[container]]\nname = 'c'\nimage = 'i'\nsecrets = [{{ name = 'pw' }}]\n{mount}"
    );
    let (namespace, project) = ("shop".into(), "compose.yaml".into());
    let app = Submission { namespace, app: name.into(), document, project, ..Default::default() };
    assert!(app.spec().is_ok(), "{:?}", app.spec());
    app
}

fn wanted(cause: Cause, apps: &[Submission]) -> DesiredState {
    let running = |app: &Submission| App::wanted(Submission { stopped: false, ..app.clone() });
    DesiredState { cause, apps: apps.iter().map(running).collect(), ..DesiredState::default() }
}

/// The words of `--force` that a plan needs.
fn refusals(plan: &Plan) -> Vec<&'static str> {
    plan.hazards
        .iter()
        .filter(|it| it.is_refused(&["all".into()]))
        .map(|it| it.kind.word())
        .collect()
}

/// The stored apps, each with the time of its last change.
#[derive(Default)]
struct Flock {
    apps: BTreeMap<String, (Submission, u64)>,
    now_ms: u64,
}

impl Flock {
    fn deployed(&self) -> Vec<App> {
        self.apps.values().map(|(app, at_ms)| App::deployed(app.clone(), *at_ms)).collect()
    }

    fn plan(&self, wanted: &DesiredState) -> Plan {
        planner::plan(&self.deployed(), wanted)
    }

    fn get(&self, name: &str) -> Submission {
        self.apps[&format!("shop/{}", name.trim_start_matches("shop/"))].0.clone()
    }

    fn store(&mut self, mut app: Submission) {
        self.now_ms += 1;
        let name = format!("shop/{}", app.app);
        app.since_ms = self.apps.get(&name).map_or(self.now_ms, |(old, _)| old.since_ms);
        app.retired &= app.stopped;
        self.apps.insert(name, (app, self.now_ms));
    }

    fn stop(&mut self, name: &str) {
        if !self.get(name).stopped {
            self.store(Submission { stopped: true, ..self.get(name) });
        }
    }

    fn take(&mut self, step: &Step) {
        match step {
            Step::Stop(apps) => apps.iter().for_each(|app| self.stop(app)),
            Step::Delete(apps) => self.apps.retain(|name, _| !apps.contains(name)),
            Step::Submit(all) => all.iter().for_each(|it| self.store(it.submission.clone())),
            Step::Retire(apps) => {
                apps.iter()
                    .for_each(|app| self.store(Submission { retired: true, ..self.get(app) }));
            }
            Step::PrepareVolumes | Step::StoreValues => {}
        }
    }

    fn apply(&mut self, wanted: &DesiredState) -> Plan {
        let plan = self.plan(wanted);
        assert_eq!(refusals(&plan), [""; 0], "{plan:#?}");
        plan.steps.iter().for_each(|step| self.take(step));
        plan
    }

    fn run(&mut self, apps: &[Submission]) -> Plan {
        self.apply(&wanted(Cause::Files, apps))
    }

    /// These files, while the node finds a database in `data`.
    fn on_database(&self, apps: &[Submission]) -> DesiredState {
        let writer = Writer { directories: vec![String::new()], ..Writer::default() };
        let running = self.apps.iter().filter(|(_, (app, _))| !app.stopped);
        let state = VolumeState {
            exclusive: [(String::new(), "it holds a database".into())].into(),
            writers: running.map(|(name, _)| (name.clone(), writer.clone())).collect(),
        };
        DesiredState {
            volumes: Some([("shop/data".into(), state)].into()),
            ..wanted(Cause::Files, apps)
        }
    }

    fn stop_all(&mut self) {
        self.deployed().iter().for_each(|app| self.stop(&app.name));
    }

    fn start_all(&self) -> DesiredState {
        let all = self.deployed();
        let own = all.iter().filter(|it| it.submission.stopped && !planner::has_left(it, &all));
        wanted(Cause::Command, &Vec::from_iter(own.map(|app| app.submission.clone())))
    }

    fn running(&self) -> Vec<&str> {
        self.apps.values().filter(|(app, _)| !app.stopped).map(|(app, _)| &*app.app).collect()
    }
}

#[test]
fn a_renamed_service_stops_first_and_never_starts_beside_its_successor() {
    let mut flock = Flock::default();
    flock.run(&[app("db", "data", "")]);
    let plan = flock.run(&[app("postgres", "data", "")]);
    assert_eq!(plan.steps[0], Step::Stop(vec!["shop/db".into()]));
    assert!(flock.get("db").excludes(&flock.get("postgres"), "shop/data"));
    flock.stop_all();
    flock.apply(&flock.start_all());
    assert_eq!(flock.running(), ["postgres"]);

    let plan = flock.plan(&wanted(Cause::Command, &[flock.get("db")]));
    assert_eq!(refusals(&plan), ["writers"]);
    plan.steps.iter().for_each(|step| flock.take(step));
    assert!(
        !flock.get("db").excludes(&flock.get("postgres"), "shop/data"),
        "nodes see the consent"
    );
}

#[test]
fn the_apps_of_an_older_client_are_told_apart_by_their_times() {
    let mut flock = Flock::default();
    for (name, volume) in [("web", "files"), ("cron", "files"), ("db", "data")] {
        flock.store(app(name, volume, ""));
    }
    flock.stop("db");
    flock.store(app("postgres", "data", ""));
    let mut again = wanted(Cause::Files, &["web", "cron", "postgres"].map(|it| flock.get(it)));
    again.unchanged = again.apps.iter().map(|app| app.name.clone()).collect();
    assert!(!flock.plan(&again).steps.iter().any(|step| matches!(step, Step::Submit(_))));
    flock.stop_all();
    flock.apply(&flock.start_all());
    assert_eq!(flock.running(), ["cron", "postgres", "web"]);
}

#[test]
fn a_database_gets_a_writer_from_another_file_only_with_consent() {
    for file in ["new.yaml", "-"] {
        let mut flock = Flock::default();
        flock.apply(&flock.on_database(&[app("db", "data", "")]));
        let other = [Submission { project: file.into(), ..app("postgres", "data", "") }];
        let on_files = flock.plan(&wanted(Cause::Files, &other));
        assert_eq!((on_files.hazards.len(), refusals(&on_files).len()), (1, 0));
        let forced = flock.plan(&flock.on_database(&other));
        assert_eq!(refusals(&forced), ["writers"]);
        forced.steps.iter().for_each(|step| flock.take(step));
        flock.apply(&flock.on_database(&other));
        assert!(flock.get("db").may_join(&flock.get("postgres"), "shop/data"), "the consent lasts");
    }
}

#[test]
fn one_file_may_add_a_service_to_a_database_but_two_files_may_not() {
    let mut flock = Flock::default();
    flock.apply(&flock.on_database(&[app("db", "data", "")]));
    let mut both = flock.on_database(&[app("db", "data", ""), app("dump", "data", "")]);
    assert!(flock.plan(&both).hazards.is_empty());
    both.files.extend(["shop/db", "shop/dump"].map(|app| (app.into(), format!("{app}.toml"))));
    assert_eq!(refusals(&flock.plan(&both)), ["writers"]);
}

#[test]
fn a_replica_or_another_namespace_is_a_further_writer() {
    let mut flock = Flock::default();
    let mut guest = flock.on_database(&[app("db", "data", "")]);
    let state = guest.volumes.as_mut().unwrap().get_mut("shop/data").unwrap();
    state.writers.entry("staging/db".into()).or_default().directories.push(String::new());
    assert_eq!(refusals(&flock.plan(&guest)), ["writers"]);

    // An older client has deployed two.
    flock.store(app("db", "data", "replicas = 2"));
    for (replicas, is_refused) in [(2, false), (3, true), (3, false), (1, false), (2, true)] {
        let plan =
            flock.plan(&flock.on_database(&[app("db", "data", &format!("replicas = {replicas}"))]));
        assert_eq!(refusals(&plan) == ["writers"], is_refused, "{replicas}");
        plan.steps.iter().for_each(|step| flock.take(step));
        assert_eq!(flock.get("db").writing_pods, replicas);
    }
}

#[test]
fn a_rollback_to_other_data_needs_consent() {
    let mut flock = Flock::default();
    flock.run(&[app("postgres", "new", ""), app("web", "", "")]);
    for (old, expected) in [
        (app("postgres", "old", ""), vec!["volumes"]),
        (app("postgres", "", ""), vec!["volumes"]),
        (app("db", "old", ""), vec!["volumes"]),
        (app("db", "new", ""), vec![]),
        (app("web", "", ""), vec![]),
    ] {
        let mut back = wanted(Cause::Revision, std::slice::from_ref(&old));
        back.removals
            .extend((old.app != "postgres").then(|| ("shop/postgres".into(), Removal::Retire)));
        assert_eq!(refusals(&flock.plan(&back)), expected, "{}", old.document);
    }
    assert_eq!(
        refusals(&flock.plan(&wanted(Cause::Command, &[app("web", "new", "")]))),
        ["writers"]
    );
}

#[test]
fn a_route_is_lost_only_on_purpose_and_its_holder_makes_room() {
    let (mut flock, route) = (Flock::default(), "publish = [{ host = 'shop.test', to = 80 }]");
    let unpublished = |name: &str| DesiredState {
        unpublished: [(format!("shop/{name}"), Vec::new())].into(),
        ..wanted(Cause::Files, &[app(name, "data", "")])
    };
    assert!(flock.plan(&unpublished("web")).hazards.is_empty(), "nothing is served yet");
    flock.run(&[app("web", "data", route)]);
    for name in ["web", "renamed"] {
        assert_eq!(refusals(&flock.plan(&unpublished(name))), ["routes"]);
    }
    let both = |more| [app("web", "data", more), app("api", "other", "")];
    flock.run(&both(route));
    let unpublished = [("shop/api".into(), vec!["shop.test".into()])].into();
    let moved = DesiredState { unpublished, ..wanted(Cause::Files, &both("")) };
    assert_eq!(refusals(&flock.plan(&moved)), ["routes"]);
    let renamed = flock.run(&[app("site", "data", route)]);
    assert_eq!((renamed.removals["shop/web"], renamed.hazards.len()), (Removal::Delete, 0));
    assert!(flock.run(&[app("site", "data", "")]).hazards[0].effect.contains("shop.test"));
}

#[test]
fn the_only_copy_of_a_secret_is_neither_replaced_nor_deleted() {
    use SecretChange::{Delete, Empty, Prune, Replace};
    use SecretOrigin::{File, Manual, Unknown};
    // Whether it is named, refused and kept.
    for (volume, origin, change, expected) in [
        ("", File, Replace, (0, 0, 0)),
        ("data", File, Replace, (1, 0, 0)),
        ("data", File, Empty, (1, 1, 0)),
        ("", Manual, Replace, (1, 1, 0)),
        ("", Unknown(0), Replace, (0, 0, 0)),
        ("", Unknown(9), Replace, (1, 1, 0)),
        ("data", File, Delete, (0, 0, 0)),
        ("data", Manual, Delete, (1, 0, 1)),
        ("data", File, Prune, (1, 0, 1)),
        ("", File, Prune, (0, 0, 0)),
    ] {
        let mut flock = Flock::default();
        flock.run(&[app("db", volume, "")]);
        let secrets = vec![Secret { name: "shop/pw".into(), origin, change }];
        let plan = flock.plan(&DesiredState { secrets, ..DesiredState::default() });
        let found = (plan.hazards.len(), refusals(&plan).len(), plan.kept_secrets.len());
        assert_eq!(found, expected, "{volume} {origin:?} {change:?}");
    }
}

#[test]
fn a_retired_app_does_not_join_its_successor_from_another_file() {
    let (mut flock, old) = (Flock::default(), app("postgres", "data", ""));
    flock.run(std::slice::from_ref(&old));
    flock.run(&[app("db", "data", "")]);
    let again = Submission { project: "production.yaml".into(), ..old };
    assert_eq!(refusals(&flock.plan(&wanted(Cause::Files, &[again]))), ["writers"]);
}

#[test]
fn dependencies_and_further_names_stop_last() {
    let order = |apps: &[Submission]| {
        let groups = planner::stop_order(wanted(Cause::Command, apps).apps.iter().collect());
        Vec::from_iter(groups.iter().map(|group| group.join(" "))).join(", ").replace("shop/", "")
    };
    let document = "app = 'shop/alias'\nservice = { apps = ['app == db'] }".into();
    let stack = [
        Submission { document, ..app("alias", "", "") },
        app("api", "", "before = ['db']"),
        app("db", "", ""),
        app("mail", "", ""),
        app("proxy", "", "before = ['api', 'gone']"),
    ];
    assert_eq!(order(&stack), "mail proxy, api, db, alias");
    assert_eq!(order(&[app("a", "", "before = ['b']"), app("b", "", "before = ['a']")]), "a b");
}

/// Each pair of running apps with a volume that both write.
fn pairs(apps: &[App]) -> BTreeSet<(String, String, String)> {
    let (running, mut found) =
        (|| apps.iter().filter(|it| !it.submission.stopped), BTreeSet::new());
    for one in running() {
        for two in running().filter(|two| one.name < two.name) {
            let volumes = one.common_volumes(two).into_iter();
            found.extend(volumes.map(|it| (one.name.clone(), two.name.clone(), it.to_owned())));
        }
    }
    found
}

#[test]
fn interrupted_commands_in_any_order_share_only_what_a_file_has_shared() {
    let mut refused = 0;
    for seed in 0..200_u64 {
        let mut draws = 0_u64;
        let mut below = |limit: usize| {
            draws += 1;
            (sched::hash::stable(&[&seed.to_le_bytes(), &draws.to_le_bytes()]) >> 16) as usize
                % limit
        };
        let (mut flock, mut shared, mut history) = (Flock::default(), BTreeSet::new(), Vec::new());
        for _ in 0..16 {
            let command = match below(5) {
                0 => flock.start_all(),
                1 => {
                    flock
                        .deployed()
                        .iter()
                        .filter(|_| below(3) > 0)
                        .for_each(|it| flock.stop(&it.name));
                    continue;
                }
                2 if !history.is_empty() => {
                    wanted(Cause::Command, std::slice::from_ref(&history[below(history.len())]))
                }
                _ => {
                    let service = |name| ["x", "y", ""].get(below(5)).map(|it| app(name, it, ""));
                    let file = Vec::from_iter(["a", "b", "c", "d"].into_iter().filter_map(service));
                    let mut command = wanted(Cause::Files, &file);
                    let is_same = |now: &App| {
                        !now.submission.stopped
                            && file.iter().any(|it| it.document == now.submission.document)
                    };
                    command
                        .unchanged
                        .extend(flock.deployed().into_iter().filter(is_same).map(|it| it.name));
                    shared.extend(pairs(&command.apps));
                    command
                }
            };
            let plan = flock.plan(&command);
            if !refusals(&plan).is_empty() {
                assert_ne!(command.cause, Cause::Files, "seed {seed}: {:?}", plan.hazards);
                refused += 1;
                continue;
            }
            for step in plan.steps.iter().take(below(16)) {
                flock.take(step);
                for pair @ (one, two, volume) in &pairs(&flock.deployed()) {
                    assert!(shared.contains(pair), "seed {seed}: {pair:?} were never in one file");
                    assert!(
                        !flock.get(one).excludes(&flock.get(two), volume),
                        "seed {seed}: {pair:?} would wait"
                    );
                }
            }
            history.extend(flock.apps.values().map(|(app, _)| app.clone()));
        }
    }
    assert!(refused > 50, "only {refused} commands met a hazard");
}
