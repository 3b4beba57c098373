//! What `cargo xtask compare` has shown of Docker, Swarm and Kubernetes.

use super::*;

/// A flock whose image `checked` has a health check.
fn flock() -> Flock {
    let test = vec!["CMD".to_owned(), "check".to_owned()];
    let check = HealthCheck { test, interval_ms: 1_000, timeout_ms: 7_000, ..Default::default() };
    let checked = Image { health_check: Some(check), ..Image::default() };
    Flock {
        images: [("checked".into(), checked), ("i".into(), Image::default())].into(),
        ..Flock::default()
    }
}

/// Also checks that the same file then changes nothing.
fn deploy(flock: &mut Flock, text: &str) -> Conversion {
    let done = in_flock(text, flock, &[]).unwrap();
    flock.specs.retain(|spec| done.apps.iter().all(|app| app.name != spec.app));
    flock.specs.extend(done.apps.iter().map(|app| done.spec(&app.name)));
    assert_eq!(in_flock(text, flock, &[]).unwrap().apps, done.apps);
    done
}

const WAITS: &str = "web: { image: i, depends_on: { db: { condition: service_healthy } } }";

#[test]
fn the_check_of_an_image_runs_where_the_file_relies_on_it() {
    for (keys, other, probe) in [
        ("", "", None),
        ("", WAITS, Some("every = \"1s\", timeout = \"7s\"")),
        ("healthcheck: { interval: 2s }", "", Some("every = \"2s\", timeout = \"7s\"")),
        ("deploy: { mode: replicated }", "", Some("live = { exec = [\"check\"]")),
        ("healthcheck: { test: [CMD, own] }", WAITS, Some("exec = [\"own\"]")),
        ("healthcheck: { disable: true }", WAITS, None),
        ("healthcheck: { test: [NONE] }", WAITS, None),
    ] {
        let done = deploy(
            &mut flock(),
            &format!("services: {{ db: {{ image: checked, {keys} }}, {other} }}"),
        );
        let text = &done.apps[0].text;
        assert!(probe.map_or(!text.contains("ready"), |it| text.contains(it)), "{keys}: {text}");
        assert_eq!(
            done.notes_text().contains("no health check"),
            probe.is_none() && other == WAITS
        );
    }
    let (mut flock, alone) = (flock(), "services:\n  db: { image: checked }");
    let texts = [alone, &format!("{alone}\n  {WAITS}"), alone];
    assert_eq!(
        texts.map(|it| deploy(&mut flock, it).container("db").ready.is_some()),
        [false, true, true]
    );
}

#[test]
fn only_a_stack_heals_itself() {
    for (keys, other, is_live, restart) in [
        ("", "", false, Restart::OnFailure),
        ("labels: [autoheal=true]", "", true, Restart::OnFailure),
        ("", "b: { image: i, deploy: { mode: global } }", true, Restart::Always),
        ("deploy: { mode: replicated }", WAITS, false, Restart::OnFailure),
    ] {
        let text = format!(
            "services: {{ db: {{ image: i, healthcheck: {{ test: t }}, {keys} }}, {other} }}"
        );
        let db = deploy(&mut flock(), &text).container("db");
        assert_eq!((db.live.is_some(), db.restart), (is_live, restart), "{text}");
    }
}

const TMPFS: &str =
    "volumes: { v: { driver_opts: { type: tmpfs } }, w: { driver_opts: { type: tmpfs } } }";

#[test]
fn a_tmpfs_volume_is_shared_by_its_containers() {
    for (keys, other, is_shared) in [
        ("", "", false),
        ("scale: 2", "", true),
        ("", "volumes: ['v:/w:ro']", true),
        ("", "volumes_from: [a]", true),
    ] {
        let text = format!(
            "services: {{ a: {{ image: i, volumes: ['v:/v'], {keys} }}, b: {{ image: i, {other} }} }}\n{TMPFS}"
        );
        let done = deploy(&mut flock(), &text);
        assert_eq!(done.mounts("a") == ["/v shop/v"], is_shared, "{text}");
        assert_eq!(done.notes_text().contains("on disk"), is_shared, "{text}");
    }
}

#[test]
fn an_upgrade_changes_no_deployed_app() {
    // With the first text in place of `@`, a file has the result that 0.4 had for the second.
    for (services, old, new) in [
        (
            "db: { image: checked }, web: { image: i, depends_on: { db: { condition: @ } } }",
            "service_started",
            "service_healthy",
        ),
        ("a: { image: i, healthcheck: { test: t }, @ }", "", "deploy: { mode: replicated }"),
        ("a: { image: i, volumes: ['v:/v'] }, b: { image: i, volumes: ['@:/v'] }", "w", "v"),
        ("a: { image: i, @ }", "", "init: false"),
        (
            "a: { image: i, restart: always, deploy: { restart_policy: { condition: @ } } }",
            "any",
            "none",
        ),
    ] {
        let [old, new] =
            [old, new].map(|it| format!("services: {{ {} }}\n{TMPFS}", services.replace('@', it)));
        let texts = |done: &Conversion| Vec::from_iter(done.apps.iter().map(|it| it.text.clone()));
        let mut flock = flock();
        let (before, after) = (deploy(&mut flock, &old), deploy(&mut flock, &new));
        assert_eq!(texts(&before), texts(&after));
        assert!(after.notes_text().contains("--force reconvert"), "{new}");
        assert_ne!(texts(&before), texts(&in_flock(&new, &flock, &["reconvert"]).unwrap()));
    }
}

fn exposed(name: &str, kind: &str) -> String {
    load_balancer("").replace("LoadBalancer", kind).replace(": a", &format!(": {name}")) + "---\n"
}

fn ports(done: &Conversion, app: &str) -> Vec<u16> {
    done.spec(app).publish.iter().map(|it| it.port).collect()
}

#[test]
fn open_ports_are_free_and_stay() {
    let ports_of_others = vec![("30000-32763/tcp".into(), "other/turn".into())];
    let mut crowded = Flock { ports: ports_of_others, ..flock() };
    let text = exposed("a", "NodePort") + &exposed("b", "NodePort");
    let done = deploy(&mut crowded, &text);
    assert_eq!([ports(&done, "a"), ports(&done, "b")].concat(), [32764, 32765, 32766, 32767]);
    crowded.ports.clear();
    assert_eq!(deploy(&mut crowded, &text).apps, done.apps);

    let mut flock = flock();
    let done = deploy(&mut flock, &text.replace("NodePort", "LoadBalancer"));
    assert!(ports(&done, "a") == [80, 443] && ports(&done, "b")[0] >= 30_000);
    assert_eq!(ports(&deploy(&mut flock, &text), "a"), [80, 443], "as release 0.4 published it");

    let text = "services: { x: &x { image: i, ports: ['80-89:1'] }, y: *x, z: { image: i, ports: ['82:1'] } }";
    let done = deploy(&mut flock, text);
    assert_eq!([ports(&done, "x"), ports(&done, "y")], [[81], [83]]);
}

#[test]
fn labels_reach_the_app_and_run_no_job_again() {
    let labels = |done: Conversion| format!("{:?}", done.spec("a").selectable_labels());
    let done =
        of("  a: { image: i, labels: [tier=x, app=b, site=s, quelea/runs-as=c, 'text=a b'] }");
    assert_eq!(labels(done), r#"{"app": "b", "namespace": "shop", "text": "_", "tier": "x"}"#);
    assert!(labels(fresh(&pod("", "").replace("app: a", "tier: x"))).contains("tier"));
    let (mut flock, job) =
        (flock(), "services: { a: { image: i, deploy: { mode: replicated-job } } }");
    let images = ["i,", "i, labels: [tier=x],", "j, labels: [tier=x],"];
    let has_it =
        images.map(|it| labels(deploy(&mut flock, &job.replace("i,", it))).contains("tier"));
    assert_eq!(has_it, [false, false, true]);
}

#[test]
fn small_differences_are_corrected_or_noted() {
    for (keys, result) in [
        ("cap_drop: [ALL]", "ip_unprivileged_port_start"),
        ("cap_drop: [ALL], network_mode: host", "caps = []"),
        ("init: false", "init = false"),
        ("restart: always, deploy: { restart_policy: { condition: none } }", "restart = \"never\""),
        ("deploy: { mode: global }", "shop_a"),
        ("command: []", "clears the image's CMD"),
        ("labels: [keep]", "keep = \"_\""),
        ("tmpfs: /t", "64 MiB"),
        ("environment: { ID: '{{.Task.Slot}}' }", "$QUELEA_SLOT"),
    ] {
        let done = deploy(&mut flock(), &format!("services: {{ a: {{ image: i, {keys} }} }}"));
        assert!((done.notes_text() + &done.apps[0].text).contains(result), "{keys}");
    }
}

#[test]
fn a_new_pod_has_the_grace_period_of_kubernetes() {
    let (mut flock, text) = (flock(), pod("", ""));
    deploy(&mut flock, &pod("terminationGracePeriodSeconds: 10", ""));
    let texts = [text.clone(), text.replace("image: i", "image: j")];
    assert_eq!(
        texts.map(|it| deploy(&mut flock, &it).container("a").stop.grace_ms),
        [10_000, 30_000]
    );
}
