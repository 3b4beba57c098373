//! Private images: which login pulls them, and which namespaces may run them.

use imagefs::ImageRecord;
use records::registry::{RegistryRoute, login_name};
use records::sealed::{Bind, Circle, Rule, seal};
use records::{Key, Submission};

use crate::node::images::registries;
use crate::rig::{Rig, image, spec};

const ORIGIN: &str = "ghcr.io/acme/web";

pub(super) fn private() -> ImageRecord {
    ImageRecord { origin: ORIGIN.into(), ..image("web:1") }
}

/// An app of this namespace that needs the private image.
fn submission(rig: &Rig, app: &str) -> Submission {
    let document = spec("web", "").replace("app = \"web\"", &format!("app = \"{app}\""));
    let images = [("web:1".to_owned(), private().encode())].into();
    Submission { images, ..rig.submission(&document) }
}

fn submit(rig: &mut Rig, app: &str) -> Result<(), (u16, String)> {
    let submission = submission(rig, app);
    let key = Key::App(&submission.namespace, &submission.app).to_string();
    rig.put(&key, Some(submission.encode()))
}

/// A login for `ghcr.io/acme` that these nodes can read.
pub(super) fn log_in(rig: &mut Rig, namespace: &str, rule: Rule) {
    let name = login_name("ghcr.io/acme");
    let rev = rig.operator.next_rev(None);
    let bind = Bind { namespace, name: &name, generation: rev };
    let circle = Circle(vec![rule]);
    let readers = circle.readers(namespace, &rig.shared.trust).unwrap();
    let (sealed, _) = seal(b"ann:secret", circle, &readers, &bind).unwrap();
    let key = Key::Sealed(namespace, &name).to_string();
    let record = rig.operator.record_at(rev, &key, None, Some(sealed.encode()));
    rig.submit(record).unwrap();
    rig.settle();
}

#[test]
fn an_image_is_pulled_with_matching_routes_and_logins() {
    let mut rig = Rig::new();
    log_in(&mut rig, "shop", Rule::Node("n1".into()));
    for prefix in ["ghcr.io", "docker.io"] {
        let route = RegistryRoute { mirrors: vec!["https://m:5000".into()], ..Default::default() };
        rig.put(&Key::Registry(prefix).to_string(), Some(route.encode())).unwrap();
    }
    submit(&mut rig, "shop/web").unwrap();
    rig.until("it is asked for", |rig| !rig.machine.orders.is_empty());
    let known = &rig.machine.orders[0].known;
    let routes: Vec<&str> = known.routes.iter().map(|route| &*route.key).collect();
    assert_eq!((routes, known.logins.len()), (vec!["m/ghcr.io"], 1));
    assert_eq!(rig.machine.orders[0].pullers, [("n1".to_owned(), None)]);
}

#[test]
fn only_nodes_that_can_read_the_login_ask_the_registry() {
    let mut rig = Rig::new();
    rig.peer("n2", &[]);
    log_in(&mut rig, "default", Rule::Node("n2".into()));
    submit(&mut rig, "web").unwrap();
    rig.until("somebody asks", |rig| {
        !rig.machine.orders.is_empty() || !rig.peers["n2"].pods.is_empty()
    });
    let known = registries::access(&private(), rig.cluster());
    let all = vec![("n1".to_owned(), ()), ("n2".to_owned(), ())];
    assert_eq!(
        registries::login_readers(all.clone(), &private(), &known, rig.cluster()),
        [("n2".to_owned(), ())]
    );
    assert_eq!(
        registries::login_readers(all.clone(), &image("web:1"), &known, rig.cluster()),
        all,
        "it needs no login"
    );
}

#[test]
fn a_private_image_is_denied_to_other_namespaces() {
    let mut rig = Rig::new();
    log_in(&mut rig, "shop", Rule::Node("n1".into()));
    submit(&mut rig, "shop/web").unwrap();
    let (status, words) = submit(&mut rig, "lab/web").unwrap_err();
    assert_eq!(status, 403);
    assert!(words.contains("a login of the namespace shop; to use it in lab, run `quelea"));
    log_in(&mut rig, "lab", Rule::Node("n1".into()));
    submit(&mut rig, "lab/web").unwrap();

    // Every namespace may use a named image.
    let mut rig = Rig::new();
    log_in(&mut rig, "shop", Rule::Node("n1".into()));
    submit(&mut rig, "shop/web").unwrap();
    rig.put(&Key::ImageName("web:1").to_string(), Some(private().encode())).unwrap();
    submit(&mut rig, "lab/web").unwrap();
}
