//! The spec keys for affinity, taints, priority, counted devices and autoscaling.

use compact::BTreeMap;
use sched::Spec;
use sched::spec::{Demand, Features, Scale, ScaleMetric, built_in_features};

const HOST: &str = "[[publish]]\nhost = \"shop.example.com\"\nto = 80\n";

fn text(top: &str, rest: &str) -> String {
    format!("app = \"shop/web\"\n{top}\n[[container]]\nname = \"c\"\nimage = \"i:1\"\n{rest}\n")
}

#[track_caller]
fn parse(text: &str) -> Spec {
    Spec::parse(text, "a.toml").unwrap_or_else(|errors| panic!("{}", errors[0]))
}

#[track_caller]
fn spec(rest: &str) -> Spec {
    parse(&text("", rest))
}

/// The text has exactly one error, whose message or help contains `part`.
#[track_caller]
fn assert_refused(text: &str, part: &str) {
    let errors = Spec::parse(text, "a.toml").expect_err(text);
    let first = format!("{} {}", errors[0].message, errors[0].help.as_deref().unwrap_or(""));
    assert!(errors.len() == 1 && first.contains(part), "wanted `{part}`, got {errors:#?}");
}

#[test]
fn affinity_selects_by_name_and_label_within_the_namespace() {
    let place = spec(
        r#"[place]
with = ["cache", "infra/cache"]
apart = [{ apps = "tier == db", by = "rack" }, { apps = "tier == db and namespace", by = "host" }]"#,
    )
    .place;
    let entries = || place.with.iter().chain(&place.apart);
    let shown: Vec<String> = entries().map(ToString::to_string).collect();
    assert_eq!(
        shown,
        ["cache", "infra/cache", "`tier == db` by rack", "`tier == db and namespace`"]
    );
    assert_eq!((place.apart[0].by.as_deref(), &place.apart[1].by), (Some("rack"), &None));
    for (app, tier, selected) in [
        ("shop/cache", "x", [true, false, false, false]),
        ("infra/cache", "x", [false, true, false, false]),
        ("shop/pg", "db", [false, false, true, true]),
        ("infra/pg", "db", [false, false, false, true]),
    ] {
        let other = text(&format!("labels = {{ tier = \"{tier}\" }}"), "").replace("shop/web", app);
        let other = parse(&other);
        let found: Vec<bool> = entries().map(|entry| entry.selects("shop", &other)).collect();
        assert_eq!(found, selected, "{app}");
    }
}

#[test]
fn the_first_untolerated_taint_is_found() {
    let labels = [("rack", "r1"), ("taint/dedicated", "db"), ("taint/gpu", "a"), ("tainted", "y")];
    let labels = BTreeMap::from(labels.map(|(key, value)| (key.to_owned(), value.to_owned())));
    for (tolerate, untolerated) in [
        ("", Some("dedicated")),
        (r#""gpu", "dedicated=web""#, Some("dedicated")),
        (r#""dedicated = db""#, Some("gpu")),
        (r#""gpu", "dedicated=db""#, None),
        (r#""*""#, None),
    ] {
        let place = spec(&format!("[place]\ntolerate = [{tolerate}]")).place;
        assert_eq!(place.untolerated(&labels), untolerated, "{tolerate}");
        assert_eq!(place.untolerated(&BTreeMap::new()), None);
    }
}

#[test]
fn counted_devices_are_summed_and_need_no_grant() {
    let pod = spec(
        r#"devices = ["kvm", "nvidia.com/gpu=2"]
[[container]]
name = "d"
image = "i:1"
devices = ["nvidia.com/gpu", "amd.com/gpu=3"]"#,
    );
    let first = &pod.containers[0];
    assert_eq!(first.counted_devices().collect::<Vec<_>>(), [("nvidia.com/gpu", 2)]);
    assert_eq!(first.granted_devices().collect::<Vec<_>>(), ["kvm"]);
    assert_eq!(pod.devices(), [("amd.com/gpu".into(), 3), ("nvidia.com/gpu".into(), 3)].into());
    assert_eq!(pod.demands(), [Demand::Device("kvm".into()), Demand::Scheduling(1)]);
    let template = |entry: &str| spec(&format!("devices = [\"{entry}\"]")).template();
    assert_eq!(template("a.com/b"), template("a.com/b=1"));
    assert_ne!(template("a.com/b"), template("a.com/b=2"));
}

#[test]
fn scale_has_defaults_and_reads_every_target() {
    let defaults = Scale {
        min: 1,
        max: 5,
        cpu_percent: Some(70),
        memory_percent: None,
        requests_milli: None,
        latency_ms: None,
        metric: None,
        down_after_ms: 300_000,
        spill_over: [].into(),
    };
    assert_eq!(spec("[scale]\nmax = 5").scale, Some(defaults.into()));
    let full = spec(&format!(
        r#"memory = "1Gi"
{HOST}[scale]
min = 0
max = 10
memory = "80%"
requests = 0.5
latency = "200ms"
metric = {{ http = ":9100", name = "queue_length", target = 30 }}
spill_over = {{ oslo = 2 }}
down_after = "1m""#
    ));
    let (path, name) = ("/metrics".into(), "queue_length".into());
    let wanted = Scale {
        min: 0,
        max: 10,
        cpu_percent: None,
        memory_percent: Some(80),
        requests_milli: Some(500),
        latency_ms: Some(200),
        metric: Some(ScaleMetric { port: 9100, path, name, target_milli: 30_000 }),
        down_after_ms: 60_000,
        spill_over: [("oslo".into(), 2)].into(),
    };
    assert_eq!((full.scale, full.replicas), (Some(wanted.into()), 1));
    assert_eq!(spec("[scale]\nmin = 3\nmax = 5").replicas, 3);
    assert_eq!(parse(&text("replicas = 4", "[scale]\nmin = 3\nmax = 5")).replicas, 4);
}

#[test]
fn scheduling_keys_keep_the_template_and_exclude_older_nodes() {
    let plain = spec("");
    assert!(plain.partition.duplicates && plain.place.priority == 0);
    for (rest, needs_new_build) in [
        ("[place]\nwith = [\"cache\"]", true),
        ("[place]\napart = [\"web\"]", true),
        ("[place]\npriority = -1000", true),
        ("[scale]\nmax = 3", true),
        ("[place]\ntolerate = [\"*\"]", false),
        ("[partition]\nduplicates = false\nreplace_after = \"1ms\"", false),
    ] {
        let spec = spec(rest);
        assert_ne!(spec, plain, "{rest}");
        assert_eq!(spec.template(), plain.template(), "{rest}");
        assert_eq!(spec.lacking(&Features::new()).is_some(), needs_new_build, "{rest}");
        assert_eq!(spec.lacking(&built_in_features()), None, "{rest}");
    }
}

#[test]
fn errors_name_the_way_out() {
    let metric = |fields: &str| format!("[scale]\nmax = 3\nmetric = {{ {fields} }}");
    let many = format!("[place]\napart = {:?}", ["a"; 9]);
    let local = "[[volume]]\nname = \"d\"\nkind = \"local\"\n[scale]\nmax = 3";
    let tool = "[[container]]\nname = \"t\"\nexec = [\"/bin/t\"]\ndevices = [\"a.com/b\"]";
    for (top, rest, part) in [
        ("", "[place]\nwith = \"cache\"", "with = [\"cache\"]"),
        ("", "[place]\nwith = [3]", "expects strings or tables"),
        ("", "[place]\nwith = [\"10.0.0.0/8\"]", "selects apps, not addresses"),
        ("", "[place]\napart = [{ by = \"rack\" }]", "`apps` is missing in `apart`"),
        ("", "[place]\napart = [{ apps = \"a\", by = \"a b\" }]", "not a node label"),
        ("", &many, "give the apps a label"),
        ("", "[place]\nunique = \"rack\"", "by = \"rack\""),
        ("kind = \"daemon\"", "[place]\napart = [\"a\"]", "a daemon cannot have `apart`"),
        ("kind = \"singleton\"", "", "duplicates = false"),
        ("", "[place]\ntolerate = [\"taint/gpu\"]", "write \"gpu\""),
        ("", "[place]\ntolerate = [\"gpu:NoSchedule\"]", "`KEY=VALUE`"),
        ("", "[place]\npriority = 1001", "between -1000 and 1000"),
        ("", "devices = [\"nvidia.com/gpu=all\"]", "\"nvidia.com/gpu=1\""),
        ("", "devices = [\"nvidia.com/gpu=GPU-8f6e\"]", "give a count"),
        ("", "devices = [\"nvidia.com/gpu=0\"]", "from 1 to 64"),
        ("", "devices = [\"dev/kvm\"]", "[grants] devices"),
        ("", "devices = [\"a.com/b\", \"a.com/b=2\"]", "twice"),
        ("", "devices = [\"a.com/b=64\", \"a.com/c\"]", "ask for 65 of 2"),
        ("", r#"devices = ["a.b/a", "a.b/b", "a.b/c", "a.b/d", "a.b/e"]"#, "ask for 5 of 5"),
        ("", tool, "run an image"),
        ("", "[scale]\nmin = 2", "max = 10"),
        ("", "[scale]\nmin = 4\nmax = 3", "less than `min`"),
        ("replicas = 9", "[scale]\nmax = 3", "1 to 3"),
        ("kind = \"job\"", "[scale]\nmax = 3", "only a service"),
        ("", local, "set `replicas`"),
        ("", "[scale]\nmax = 3\ncpu = 70", "write \"70%\""),
        ("", "[scale]\nmax = 3\nmemory = \"80%\"", "container `c` has no limit"),
        ("", "[scale]\nmax = 3\nrequests = 5", "add [[publish]]"),
        ("", "[scale]\nmax = 3\nlatency = \"1s\"", "add [[publish]]"),
        ("", "[scale]\nmax = 3\nmin = 0", "add [[publish]]"),
        ("", "[scale]\nmax = 3\nspill_over = { oslo = -1 }", "a number of replicas"),
        ("", "[scale]\nmax = 3\ndown_after = \"0s\"", "between 1s and 24h"),
        ("", &metric("http = \":80\", name = \"q\""), "target = 30"),
        ("", &metric("http = \":80\", name = \"q\", target = 0"), "from 0.001"),
        ("", &metric("http = \":80\", name = \"q{a}\", target = 1"), "without labels"),
        ("", &metric("http = \"80\", name = \"q\", target = 1"), "write `:80`"),
    ] {
        assert_refused(&text(top, rest), part);
    }
}
