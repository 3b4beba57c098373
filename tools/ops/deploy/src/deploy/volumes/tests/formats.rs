//! A random edit of a project has the same hazards as Compose file, as manifests and as specs.

use client::types::{VolumeWriter, VolumeWriters};
use planner::{App, Step};
use serde_json::{Value, json};

use super::*;
use crate::deploy::sources::SourceSet;
use crate::deploy::wanted;
use crate::release::writers;
use crate::specs;
use ops_context::report::Silent;

/// Only this volume holds a database.
const DATABASE: &str = "rows";

#[derive(Clone, Debug)]
struct Service {
    name: String,
    image: &'static str,
    replicas: usize,
    volume: &'static str,
    path: &'static str,
    is_read_only: bool,
    host: Option<String>,
}

type Format = (&'static str, fn(&[Service]) -> String);

const FORMATS: [Format; 3] =
    [("compose.yaml", compose), ("shop.yaml", manifests), ("shop.toml", toml)];

fn compose(project: &[Service]) -> String {
    let (mut services, mut volumes) = (json!({}), json!({}));
    for Service { name, image, replicas, volume, path, is_read_only, host } in project {
        let mount =
            json!({"type": "volume", "source": volume, "target": path, "read_only": is_read_only});
        services[name] =
            json!({"image": image, "deploy": {"replicas": replicas}, "volumes": [mount]});
        volumes[volume] = json!({});
        if let Some(host) = host {
            services[name]["labels"] =
                json!([format!("traefik.http.routers.{name}.rule=Host(`{host}`)")]);
        }
    }
    format!("name: shop\nservices: {services}\nvolumes: {volumes}\n")
}

fn manifests(project: &[Service]) -> String {
    let mut objects = BTreeSet::new();
    let mut add = |version: &str, kind: &str, name: &str, spec: Value| {
        let metadata = json!({"name": name, "namespace": "shop"});
        objects.insert(format!(
            "---\napiVersion: {version}\nkind: {kind}\nmetadata: {metadata}\nspec: {spec}\n"
        ));
    };
    for Service { name, image, replicas, volume, path, is_read_only, host } in project {
        let mount = json!({"name": volume, "mountPath": path, "readOnly": is_read_only});
        let pod = json!({
            "containers": [{"name": name, "image": image, "volumeMounts": [mount]}],
            "volumes": [{"name": volume, "persistentVolumeClaim": {"claimName": volume}}],
        });
        let template = json!({"metadata": {"labels": {"app": name}}, "spec": pod});
        add("apps/v1", "Deployment", name, json!({"replicas": replicas, "template": template}));
        add("v1", "PersistentVolumeClaim", volume, json!({"accessModes": ["ReadWriteOnce"]}));
        if let Some(host) = host {
            add("v1", "Service", name, json!({"selector": {"app": name}, "ports": [{"port": 80}]}));
            let backend = json!({"service": {"name": name, "port": {"number": 80}}});
            let paths = json!([{"path": "/", "pathType": "Prefix", "backend": backend}]);
            add(
                "networking.k8s.io/v1",
                "Ingress",
                name,
                json!({"rules": [{"host": host, "http": {"paths": paths}}]}),
            );
        }
    }
    objects.into_iter().collect()
}

fn toml(project: &[Service]) -> String {
    let spec = |Service { name, image, replicas, volume, path, is_read_only, host }: &Service| {
        let route =
            host.iter().map(|it| format!("publish = [{{ host = '{it}', tls = 'none', to = 80 }}]"));
        format!(
            "app = 'shop/{name}'\nreplicas = {replicas}\n{}\n\
             [[volume]]\nname = '{volume}'\nkind = 'named'\n\
             [[container]]\nname = '{name}'\nimage = '{image}'\n\
             mounts = [{{ volume = '{volume}', path = '{path}', read_only = {is_read_only} }}]\n---\n",
            String::from_iter(route)
        )
    };
    project.iter().map(spec).collect()
}

/// What a node with these apps answers.
fn answer(owner: &Owner, deployed: &[App]) -> VolumeWriters {
    let writer = VolumeWriter { directories: vec![String::new()], ..VolumeWriter::default() };
    let apps = deployed.iter().filter(|it| it.spec.as_ref().unwrap().writes_at(owner, ""));
    let has_database = owner.app == DATABASE && !deployed.is_empty();
    VolumeWriters {
        databases: has_database.then(|| (String::new(), "PostgreSQL".into())).into_iter().collect(),
        apps: apps.map(|it| (it.name.clone(), writer.clone())).collect(),
    }
}

fn plan(change: &Change, deployed: &[App]) -> (VolumePlan, planner::Plan) {
    let with =
        |case: Case, app: &App| case.with(&app.submission.project, app.spec.clone().unwrap());
    let Case { inventory, choices } = deployed.iter().fold(Case::default(), with);
    let volumes = decide::plan(&Stack { change, inventory: &inventory }, &choices);
    let mut wanted = wanted::outline(change, &volumes);
    wanted.apps.extend(change.sources.iter().map(|it| {
        let (app, document, project) =
            (it.spec.app.clone(), it.document.clone(), it.project.clone());
        let (namespace, level) = ("shop".into(), sched::spec::defaults::LEVEL);
        App::wanted(Submission {
            namespace,
            app,
            document,
            project,
            level,
            ..Submission::default()
        })
    }));
    let state = |(owner, _): (Owner, _)| {
        (
            owner.to_string(),
            writers::state_of(&owner, answer(&owner, deployed), false, &wanted.apps),
        )
    };
    wanted.volumes = Some(change.specs().flat_map(Spec::named_volumes).map(state).collect());
    (volumes, planner::plan(deployed, &wanted))
}

/// Everything that the second of two deployments refuses, warns of or stops, each by its kind.
fn hazards((file, print): Format, projects: [&[Service]; 2]) -> BTreeSet<(String, String)> {
    let dir = scratch::temp_dir("formats");
    let args = specs::Input { what: dir.join(file).display().to_string(), ..Default::default() };
    let [old, mut new] = projects.map(|project| {
        std::fs::write(&args.what, print(project)).unwrap();
        specs::change(&args.all(), &args.compose, &Silent).unwrap()
    });
    let mut deployed = Vec::new();
    for step in plan(&old, &[]).1.steps {
        if let Step::Submit(updates) = step {
            deployed.extend(updates.into_iter().map(|it| App::deployed(it.submission, 1)));
        }
    }
    new.set = SourceSet::between(&args, &old, &deployed, &new);
    let (volumes, plan) = plan(&new, &deployed);
    let hazards = plan
        .hazards
        .iter()
        .map(|it| (it.kind.word().into(), format!("{} {}", it.effect, it.is_refused(&[]))));
    let mut found = BTreeSet::from_iter(hazards);
    found.extend(plan.removals.iter().map(|(app, removal)| (format!("{removal:?}"), app.clone())));
    found.extend(volumes.refusals.into_iter().map(|text| (FORCE_WORD.into(), text)));
    found.extend(volumes.unused.into_iter().map(|it| ("unused".into(), it.volume)));
    found
}

#[test]
fn an_edit_has_the_same_hazards_in_each_format() {
    let mut kinds = BTreeSet::new();
    for seed in 0..100_u64 {
        let mut draws = 0_u64;
        let mut below = |limit: usize| {
            draws += 1;
            (sched::hash::stable(&[&seed.to_le_bytes(), &draws.to_le_bytes()]) >> 16) as usize
                % limit
        };
        let old = ["db", "web", "worker"].map(|name| Service {
            name: name.into(),
            image: name,
            replicas: 1,
            volume: if name == "db" { DATABASE } else { [DATABASE, "files"][below(2)] },
            path: "/data",
            is_read_only: name != "db" && below(3) == 0,
            host: (below(2) == 0).then(|| format!("{name}.test")),
        });
        let mut new = old.to_vec();
        for number in 0..=below(3) {
            let at = below(new.len());
            match below(9) {
                0 => new[at].name = format!("renamed{number}"),
                1 => new[at].volume = [DATABASE, "files", "other"][below(3)],
                2 => new[at].replicas = below(4),
                3 => new[at].is_read_only ^= true,
                4 => new[at].host = None,
                5 => new[at].path = "/srv",
                6 => new.push(Service {
                    name: format!("added{number}"),
                    host: None,
                    ..new[at].clone()
                }),
                7 if new.len() > 2 => drop(new.remove(at)),
                _ => new[at].image = "other",
            }
        }
        new.sort_by_key(|it| it.name.clone());
        let [compose, manifests, specs] = FORMATS.map(|format| hazards(format, [&old, &new]));
        assert_eq!((&compose, &compose), (&manifests, &specs), "seed {seed}: {old:?} to {new:?}");
        kinds.extend(compose.into_iter().map(|(kind, _)| kind));
    }
    for kind in ["writers", "routes", FORCE_WORD, "unused", "Retire", "Delete"] {
        assert!(kinds.contains(kind), "no edit has led to {kind}");
    }
}
