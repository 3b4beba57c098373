//! A project of manifests in several files, of which a command names only some.

use crate::support::Flock;

const WEB: &str = "spec: {template: {metadata: {labels: {app: web}}, spec: {
  terminationGracePeriodSeconds: 1,
  containers: [{name: web, image: tools, command: [sleep, '999'], envFrom: [{secretRef: {name: web}}]}]}}}";
const ROUTE: &str = "spec: {rules: [{host: shop.test, http: {paths: [
  {path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}}]}";

#[test]
fn one_file_is_merged_into_its_project_and_taken_out_again() {
    let flock = Flock::up("merged", 1);
    flock.import_tools();
    std::fs::create_dir(flock.path("shop")).unwrap();
    let file = |version: &str, kind: &str, rest: &str| {
        let text = format!(
            "apiVersion: {version}\nkind: {kind}\nmetadata: {{name: web, namespace: shop}}\n{rest}\n"
        );
        flock.file(&format!("shop/{kind}.yaml"), &text)
    };
    let has_route = || flock.line("app spec shop/web").contains("shop.test");
    file("apps/v1", "Deployment", WEB);
    file("v1", "Secret", "stringData: {WORD: sesame}");
    file("v1", "Service", "spec: {selector: {app: web}, ports: [{port: 80}]}");
    let route = file("networking.k8s.io/v1", "Ingress", ROUTE);
    flock.ok(&["run", &flock.path("shop")]);

    flock.ok(&["run", &file("apps/v1", "Deployment", &WEB.replace("999", "998"))]);
    assert!(has_route());
    assert_eq!(flock.ok(&["exec", "shop/web", "--", "sh", "-c", "echo $WORD"]), "sesame\n");
    flock.ok(&["rm", &route]);
    assert!(!has_route());
    flock.ok(&["run", &route]);
    assert!(has_route());

    flock.refuses(&format!("rm {} --project staging", flock.path("shop")), "--project");
    flock.ok(&["rm", &flock.path("shop")]);
    assert_eq!(flock.line("secret ls -o name") + &flock.line("app ls -o name"), "");
}

#[test]
fn an_orphan_that_a_rollback_has_brought_back_is_named() {
    let flock = Flock::up("returned", 1);
    let dir = flock.path("shop");
    std::fs::create_dir(&dir).unwrap();
    for app in ["db", "web", "old"] {
        let spec = "update.watch = '100ms'\ncontainer = [{ name = 'c', image = 'hello' }]";
        flock.file(&format!("shop/{app}.toml"), &format!("app = 'shop/{app}'\n{spec}"));
    }
    flock.ok(&["run", &dir]);
    std::fs::remove_file(flock.path("shop/old.toml")).unwrap();
    (0..2).for_each(|_| drop(flock.ok(&["run", &dir, "--remove-orphans"])));
    flock.line("rollback shop");
    assert!(flock.say(&["run", &dir]).err.contains("shop/old is no longer in"));
}
