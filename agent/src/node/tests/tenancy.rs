//! What a key that is limited to one namespace can do to another.

mod disk_quota;
mod routes;
mod table;

use axum::http::Method;
use identity::OperatorKey;
use records::{Key, KeyRecord, Submission};

use crate::node::tenancy;
use crate::rig::{Options, Rig};

type Answer = Result<(), (u16, String)>;

/// A node with the administrator `alice`, and `robot`, who has every verb but only in `ci`.
struct Tenants {
    rig: Rig,
    robot: OperatorKey,
}

/// An app with one container. `top` has its other keys, and `container` ends with a comma.
fn document(app: &str, top: &str, container: &str) -> String {
    format!("app = '{app}'\n{top}\ncontainer = [{{ {container} name = 'c', image = 'hello:1' }}]")
}

impl Tenants {
    fn new(config: &str) -> Self {
        let mut rig = Rig::with(&Options { config, ..Options::default() });
        let granted = KeyRecord { namespaces: vec!["ci".into()], ..KeyRecord::default() };
        let dir = rig.dir.join("robot");
        rig.submit(rig.bundle.issue_operator("robot", &granted, &dir).unwrap()).unwrap();
        rig.settle();
        Self { rig, robot: OperatorKey::open(&dir).unwrap() }
    }

    /// A submission that names the owners of its hosts, as `quelea` does.
    fn submission(&self, document: &str) -> Submission {
        let (plain, names) = (self.rig.submission(document), tenancy::hosts(self.rig.cluster()));
        let hosts = Vec::from_iter(plain.spec().unwrap().webs().flat_map(|web| web.hosts.clone()));
        let owner =
            |host: &String| (host.clone(), names.owner(host).unwrap_or(&plain.namespace).into());
        Submission { host_owners: hosts.iter().map(owner).collect(), ..plain.clone() }
    }

    fn signed(&self, key: &str, body: Vec<u8>) -> gossip::Record {
        self.robot.record(key, self.rig.cluster().signed_record(key).as_ref(), Some(body))
    }

    fn signed_app(&self, app: &Submission) -> gossip::Record {
        self.signed(&Key::App(&app.namespace, &app.app).to_string(), app.encode())
    }

    /// Submits as `robot`.
    fn submit(&mut self, app: &Submission) -> Answer {
        self.rig.submit(self.signed_app(app))?;
        self.rig.settle();
        Ok(())
    }

    fn run(&mut self, document: &str) -> Answer {
        self.submit(&self.submission(document))
    }

    /// Stores an app of `robot` that a node of an older release has admitted.
    fn inherit(&mut self, document: &str) {
        let input = gossip::Input::PutSigned(self.signed_app(&self.rig.submission(document)));
        self.rig.node.cluster.step_gossip(input, &mut self.rig.node.out);
        self.rig.settle();
    }

    /// Calls the API as `robot`.
    fn call(&mut self, method: Method, path: &str, body: impl Into<Vec<u8>>) -> (u16, String) {
        self.rig.call(method, path, self.rig.caller("robot"), body.into())
    }
}

#[track_caller]
fn is_refused(answer: Answer, words: &str) {
    let (_, message) = answer.expect_err(words);
    assert!(message.contains(words), "{message}");
}
