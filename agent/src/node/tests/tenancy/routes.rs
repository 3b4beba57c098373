//! Host names, backends and ports: the rules that go on holding after a spec was admitted.

use axum::http::Method;
use client::types::IngressRoute;
use netshim::policy::Party;
use records::Submission;
use sched::Owner;
use sched::volume::ReplicaReport;

use super::{Tenants, document, is_refused};
use crate::node::command::ReportReplica;

const GUARDED: &str = "publish = [{ host = 'admin.test', to = 80, basic_auth = 'secret:staff' }]";
const FRONT: &str = "app = 'ci/front'\nservice.apps = ['namespace == shop']\n";

fn site(app: &str, path: &str) -> String {
    document(app, &format!("publish = [{{ host = 'a.test', path = '{path}', to = 80 }}]"), "")
}

impl Tenants {
    fn until_backends(&mut self, app: (&str, &str), count: usize) {
        self.rig.until(&format!("{app:?} has {count} backends"), |rig| {
            let directory = rig.node.services.directory();
            directory
                .apps
                .get(&(app.0.into(), app.1.into()))
                .is_some_and(|it| it.pods.len() == count)
        });
    }

    fn until_conflict(&mut self, app: (&str, &str), words: &str) {
        self.rig.until(words, |rig| {
            rig.node.services.port_conflicts(app.0, app.1).concat().contains(words)
        });
    }
}

#[test]
fn a_service_that_came_first_gets_no_app_that_is_closed_to_it() {
    for publish in ["{ host = 'front.test', to = 80 }", "{ port = 8000, to = 80 }"] {
        let mut flock = Tenants::new("");
        let front = format!("{FRONT}publish = [{publish}]");
        flock.run(&front).unwrap();
        for (rules, backends) in [
            (String::new(), 1),
            (GUARDED.into(), 0),
            (format!("{GUARDED}\nallow.from = ['0.0.0.0/0', 'namespace == ci on 80']"), 1),
            (format!("{GUARDED}\nallow.from = ['0.0.0.0/0', 'namespace == ci on 81']"), 0),
        ] {
            flock.rig.run(&document("shop/admin", &rules, "")).unwrap();
            flock.until_backends(("ci", "front"), backends);
        }
        flock.until_conflict(("ci", "front"), "leads to shop/admin");
        // As `quelea flock operator rm` does.
        let (same, updates) = (flock.submission(&front).encode(), flock.rig.node.services.updates);
        flock.rig.put("s/ci/front", Some(same)).unwrap();
        flock.rig.until("it is applied", |rig| rig.node.services.updates > updates);
        flock.until_backends(("ci", "front"), 0);
        flock.submit(&Submission { stopped: true, ..flock.submission(&front) }).unwrap();
    }
}

#[test]
fn stored_specs_do_not_open_an_app_by_forward_auth_or_by_its_address() {
    let mut flock = Tenants::new("");
    flock.rig.up(&document("shop/db", "allow.from = []", ""), 1);
    let ip = flock.rig.pods()[0].ip.parse().unwrap();
    let auth = "publish = [{ host = 'ci.test', to = 80, forward_auth = 'http://db.shop' }]";
    flock.inherit(&document("ci/web", auth, ""));
    flock.inherit(&format!("app = 'ci/raw'\nservice.external = ['{ip}']"));
    flock.until_backends(("ci", "web"), 1);
    flock.until_backends(("ci", "raw"), 0);
    let ingress = Party::Pod(flock.rig.node.network.ipam().prefix4().unwrap().gateway());
    assert!(flock.rig.node.services.rules.judge(ingress, Party::Pod(ip), Some(80)).is_err());
}

#[test]
fn the_owner_of_a_name_sees_its_guests_and_can_remove_them() {
    let mut flock = Tenants::new("");
    flock.run(&site("ci/site", "/")).unwrap();
    flock.rig.run(&site("blog/posts", "/blog")).unwrap();
    let (_, listed) = flock.call(Method::GET, &client::routes::ingress(), "");
    let listed: Vec<IngressRoute> = serde_json::from_str(&listed).unwrap();
    let listed = Vec::from_iter(listed.iter().map(|it| (&*it.path, &*it.app, &*it.owner)));
    assert_eq!(listed, [("/blog", "blog/posts", "ci"), ("/", "ci/site", "ci")]);
    is_refused(flock.run(&site("ci/blog", "/blog")), "published by blog/posts");
    flock.rig.put("c/ci/quelea-hosts", Some(b"a.test blog deny".into())).unwrap();
    flock.until_conflict(("blog", "posts"), "belongs to namespace ci");
    flock.run(&site("ci/blog", "/blog")).unwrap();
}

#[test]
fn no_part_of_a_submission_takes_a_name() {
    let mut flock = Tenants::new("");
    flock.rig.run(&site("shop/site", "/")).unwrap();
    flock.inherit(&site("ci/api", "/api"));
    flock.run(&site("ci/api", "/api")).unwrap();
    let (kept, login) =
        (flock.submission(&site("ci/api", "/api")), flock.submission(&site("ci/api", "/login")));
    is_refused(flock.submit(&kept.clone().or_else(Some(login.clone()))), "belongs to");
    is_refused(flock.submit(&Submission { stopped: true, ..login.clone() }), "belongs to");
    let host_owners = [("a.test".into(), "ci".into())].into();
    is_refused(flock.submit(&Submission { host_owners, since_ms: 0, ..kept }), "the owner of");
    let (record, restore) = (flock.signed_app(&login).encode(), "/v1/records?restore=true");
    assert_eq!(flock.call(Method::POST, restore, record.clone()).0, 403);
    assert_eq!(flock.rig.call(Method::POST, restore, flock.rig.caller("alice"), record).0, 200);
}

#[test]
fn a_replicated_volume_takes_its_port_from_an_app_that_had_it() {
    let mut flock = Tenants::new("");
    let publishing = |app, entry| document(app, &format!("publish = [{{ {entry} }}]"), "");
    is_refused(flock.rig.run(&publishing("shop/a", "port = 7563")), "reserved");
    let range = publishing("ci/old", "port = 7499, end_port = 7501");
    flock.inherit(&range);
    flock.run(&format!("replicas = 2\n{range}")).unwrap();
    flock.rig.until("the range is open", |rig| rig.machine.published.len() == 1);
    let report = Some(ReplicaReport { port: 7500, ..ReplicaReport::default() });
    flock.rig.command(ReportReplica { set: 1, owner: Owner::named("shop", "data"), report });
    flock.rig.until("the port is left out", |rig| {
        rig.machine
            .published
            .iter()
            .map(|it| (it.port, it.end_port))
            .eq([(7499, 7499), (7501, 7501)])
    });
    flock.until_conflict(("ci", "old"), "7500/tcp is used by a replicated volume");
    flock.rig.run(&publishing("shop/neo4j", "port = 7687")).unwrap();
    flock.run(&publishing("ci/search", "port = 7700, address = '127.0.0.1'")).unwrap();
}
