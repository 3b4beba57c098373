//! A service acts for people with a key that they share.

use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;
use tools::ops::app::stop;
use tools::ops::app::wait::WaitOptions;
use tools::ops::context::{Context, Target};
use tools::ops::deploy::{remove, together};
use tools::ops::image::resolve::Pull;
use tools::ops::pod::exec;
use tools::ops::project::{lifecycle, scale};
use tools::ops::report::Silent;
use tools::ops::specs::Input;
use tools::ops::values;

use crate::support::{Flock, eventually};
use crate::trust::beside_n1;

const TIMEOUT: Duration = Duration::from_secs(90);
/// The pod is on the other node, so `exec` is relayed.
const FILE: &str = "
name: shop
services:
  web:
    image: tools
    command: /bin/hello
    stop_grace_period: 1s
    deploy:
      placement: { constraints: [node.hostname == n2] }
      update_config: { monitor: 200ms }
";

fn act(
    flock: &Flock,
    person: &str,
    work: impl AsyncFnOnce(&Context, &WaitOptions) -> anyhow::Result<()> + Send,
) {
    let target = Target {
        node: Some("n1@10.77.0.1".into()),
        flock: Some(flock.dir.join("devs")),
        detailed_exitcode: false,
        reporter: Arc::new(Silent),
        person: Some(person.into()),
    };
    beside_n1(flock, |runtime| {
        let wait = WaitOptions { detach: false, timeout: TIMEOUT, progress: Box::new(|_, _| {}) };
        runtime.block_on(work(&Context::find(&target).unwrap(), &wait)).unwrap();
    });
}

fn persons(flock: &Flock, subject: &str) -> Vec<String> {
    let history = flock.json(&["history", subject]);
    let person = |line: &Value| line.get("person").map_or("-", |it| it.as_str().unwrap()).into();
    history.as_array().unwrap().iter().map(person).collect()
}

#[test]
fn history_revisions_and_the_audit_log_name_the_person() {
    let flock = Flock::up("persons", 2);
    flock.import_tools();
    flock.line(&format!("operator add devs --namespace shop --out {}", flock.path("devs")));
    let file = flock.file("compose.yaml", FILE);
    let input = Input { what: file.clone(), pull: Pull::Never, ..Input::default() };
    act(&flock, "ann@example.com", async |it, wait| {
        together::run(it, &input, wait).await.map(drop)
    });
    let pod = flock.pods("n1", "shop/web")[0]["claim"].clone();
    act(&flock, "bob", async |it, wait| together::run(it, &input, wait).await.map(drop));
    assert_eq!(persons(&flock, "shop/web"), ["ann@example.com"], "nothing has changed");
    assert_eq!(persons(&flock, "shop/"), ["ann@example.com"]);

    act(&flock, "zoë", async |context, wait| {
        scale::scale(context, "shop/web", 2, &[], wait).await?;
        values::set_secret(context, "shop/pw", b"x", &[]).await?;
        values::set_config(context, "shop/page", b"x").await?;
        let argv = ["/bin/sleep".into(), "0".into()];
        exec::run(context, "shop/web.0", &argv, &mut |_, _| Ok(())).await.map(drop)
    });
    assert_eq!(flock.pods("n1", "shop/web")[0]["claim"], pod, "the template is the same");
    flock.line("scale shop/web 1");
    act(&flock, "bob", async |context, wait| {
        stop::stop(context, "shop/web", Some(TIMEOUT)).await?;
        lifecycle::start(context, "shop/web", &[], wait).await.map(drop)
    });
    act(&flock, "eve", async |context, _| {
        let selection = remove::Selection::app(context, "shop/web").await?;
        remove::remove(context, &selection, Some(TIMEOUT)).await.map(drop)
    });
    assert_eq!(persons(&flock, "shop/web"), ["ann@example.com", "zoë", "-", "bob", "bob", "eve"]);
    assert!(flock.line("history shop/web").contains("devs for ann@example.com"));
    assert!(!flock.line("config ls").contains("deleted"));

    for (person, verb, what) in [
        ("ann@example.com", "run", "app/shop/web"),
        ("zoë", "run", "app/shop/web"),
        ("zoë", "seal", "sealed/shop/pw"),
        ("zoë", "set", "config/shop/page"),
        ("zoë", "exec", "pod/shop/web.0"),
        ("bob", "stop", "app/shop/web"),
        ("bob", "start", "app/shop/web"),
        ("eve", "delete", "app/shop/web"),
    ] {
        eventually(&format!("the audit log has {person} {verb} {what}"), || {
            let log = flock.json(&["flock", "audit"]);
            let fields = |it: &Value| ["who", "person", "verb", "what"].map(|key| it[key].clone());
            log.as_array().unwrap().iter().any(|it| fields(it) == ["devs", person, verb, what])
        });
    }
    let log = flock.json(&["flock", "audit"]);
    assert!(
        log.as_array()
            .unwrap()
            .iter()
            .all(|it| (it["who"] == "devs") == it.get("person").is_some())
    );
}
