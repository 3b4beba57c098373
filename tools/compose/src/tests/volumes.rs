//! The volumes of Compose projects.

use sched::spec::Amount;

use super::*;

fn project(services: &str, flock: &Flock) -> Conversion {
    in_flock(&format!("services:\n{services}"), flock, &[]).unwrap_or_else(|e| panic!("{e}"))
}

/// One service with the volume `v`, declared with these keys.
fn declared(keys: &str) -> String {
    format!("  a: {{ image: i, volumes: [v:/v] }}\nvolumes: {{ v: {{ {keys} }} }}")
}

fn entry_names(done: &Conversion, app: &str) -> Vec<String> {
    done.spec(app).volumes.into_iter().map(|volume| volume.name).collect()
}

#[test]
fn any_number_of_services_and_replicas_share_a_volume() {
    let service = |n| format!("  s{n}: {{ image: i, scale: 2, volumes: [db_data:/data] }}\n");
    let done = of(&format!("{}volumes: {{ db_data: }}", (0..20).map(service).collect::<String>()));
    assert!(done.apps.len() == 20 && done.notes.is_empty());
    assert_eq!(done.mounts("s19"), ["/data shop/db--data"]);
    assert_eq!(entry_names(&done, "s19"), ["db-data"], "as release 5157855 named it");
    assert_eq!(done.spec("s0").replicas, 2);
}

#[test]
fn similar_names_stay_apart() {
    let done = of(
        "  a: { image: i, volumes: [a_b:/1, a-b:/2, ./a-b:/3, n:/4, _:/5, /proc:/6, proc:/7] }\n\
                   volumes: { a_b: , a-b: , _: , proc: , n: { name: a-b } }",
    );
    let mounts = done.mounts("a");
    assert_eq!(
        mounts[..4],
        ["/1 shop/a--b", "/2 shop/a-b", "/3 shop/dir---a-b", "/4 shop/shared---a-b"]
    );
    assert_eq!(mounts[5..], ["/6 Host(/proc)", "/7 shop/proc"]);
}

#[test]
fn two_keys_with_one_name_are_one_volume() {
    let done = of("  a: { image: i, volumes: [x:/x, y:/y, z:/z] }\n\
                   volumes: { x: , y: { name: shop_x }, z: { name: \"${COMPOSE_PROJECT_NAME}_x\" } }");
    assert_eq!(done.mounts("a"), ["/x shop/x", "/y shop/x", "/z shop/x"]);
}

#[test]
fn names_are_found_in_other_projects() {
    let cases: [(&str, &[&str], &str, bool); 10] = [
        ("name: x", &[], "shop/shared---x", false),
        ("name: x", &["blog/x", "shop/x"], "shop/shared---x", false),
        ("name: x", &["blog/shared---x"], "blog/shared---x", true),
        ("name: x", &["blog/shared---x", "shop/shared---x"], "shop/shared---x", false),
        ("external: true", &["blog/v"], "shop/v", true),
        ("external: true", &["shop/v", "default/v"], "shop/v", true),
        ("external: true", &["blog/shared---v", "default/v"], "default/v", true),
        ("external: true", &["shop/shared---v", "default/v"], "shop/shared---v", true),
        ("external: { name: my_blog_db_data }", &["my-blog/db--data"], "my-blog/db--data", true),
        ("external: true, name: blog/v", &["blog/v"], "blog/v", true),
    ];
    for (keys, existing, volume, is_external) in cases {
        let done = project(&declared(keys), &with_named(existing));
        assert_eq!(done.mounts("a"), [format!("/v {volume}")], "{keys} {existing:?}");
        assert_eq!(done.spec("a").volumes[0].external, is_external, "{keys} {existing:?}");
    }
}

#[test]
fn an_ambiguous_name_is_refused_unless_the_project_mounts_one_already() {
    let services = declared("name: x");
    let mut flock = with_named(&["blog/shared---x", "wiki/shared---x"]);
    let error = in_flock(&format!("services:\n{services}"), &flock, &[]).unwrap_err().to_string();
    assert!(error.contains("blog/shared---x and wiki/shared---x"), "{error}");
    flock.specs.push(project(&services, &with_named(&["wiki/shared---x"])).spec("a"));
    flock.named.insert(sched::Owner::named("default", "x"));
    assert_eq!(project(&services, &flock).mounts("a"), ["/v wiki/shared---x"]);
}

#[test]
fn a_missing_external_volume_is_created_only_by_force_or_from_existing_files() {
    let text = format!("services:\n{}", declared("external: true"));
    let is_external = |flock: &Flock, force: &[&str]| {
        in_flock(&text, flock, force).unwrap().spec("a").volumes[0].external
    };
    assert!(is_external(&Flock::default(), &[]) && !is_external(&Flock::default(), &["external"]));
    let mut flock = with_local("shop/a", &[("a", "v", "/v")]);
    flock.named = with_named(&["blog/shared---v"]).named;
    assert!(!is_external(&flock, &[]), "its own files come before another project's");
}

#[test]
fn mounts_keep_their_options_and_are_inherited() {
    let done = of(r#"
  a:
    image: i
    container_name: first
    volumes: [/anonymous, { source: v, target: /v, volume: { subpath: x/y, nocopy: true } }]
  b: { image: i, volumes_from: ["container:first:ro"], volumes: [/own] }
  c: { image: i, volumes_from: [b], volumes: ["v:/v"] }
  alone: { image: i, volumes: [/cache] }
  job: { image: i, volumes: [/cache], deploy: { mode: replicated-job } }
volumes: { v: }"#);
    let anonymous = "/anonymous shop/anonymous---a---anonymous";
    assert_eq!(done.mounts("a"), [anonymous, "/v shop/v:x/y"]);
    assert!(!done.spec("a").volumes[1].fill);
    assert_eq!(done.mounts("b")[1..], [format!("{anonymous} ro"), "/v shop/v:x/y ro".into()]);
    assert_eq!(done.mounts("c")[..2], ["/v shop/v", "/own shop/anonymous---b---own"]);
    assert_eq!(done.mounts("alone"), ["/cache Local(alone-cache)"]);
    assert_eq!(done.mounts("job"), ["/cache Scratch(job-cache)"]);
}

#[test]
fn bad_mounts_are_refused() {
    let subpath = |path: &str| {
        format!(
            "  a: {{ image: i, volumes: [{{ source: v, target: /v, volume: {{ subpath: {path} }} }}] }}\n\
             volumes: {{ v: }}"
        )
    };
    for (services, message) in [
        (subpath("../x"), "../x"),
        (subpath("/etc"), "/etc"),
        ("  a: { image: i, volumes_from: [b] }".into(), "no such service"),
        ("  a: { image: i, volumes_from: [a] }".into(), "refers back"),
        (declared("x-quelea: { sise: 1Gi }"), "unknown volume option"),
        (declared("x-quelea: { size: lots }"), "lots"),
        (
            format!(
                "  b: {{ image: i, volumes: [v:/v] }}\n{}",
                declared("x-quelea: { copy: { every: 1h, run: [sync] } }")
            ),
            "needs one service",
        ),
    ] {
        assert!(refused(&services).contains(message), "{}", refused(&services));
    }
}

#[test]
fn options_and_the_update_order_reach_the_spec() {
    let done = of(r#"
  db:
    image: i
    volumes: [{ source: v, target: /v, x-quelea: { copy: { every: 1h, keep: 7, run: [sleep, 1] } } }]
  web: { image: i, volumes: [v:/v], deploy: { update_config: { order: start-first } } }
volumes: { v: { x-quelea: { size: 2Gi, retain: 24h, replicas: 2 } } }"#);
    let (db, web) = (done.spec("db"), done.spec("web"));
    assert_eq!(db.volumes[0].replicas, Some(2));
    let copy = db.volumes[0].copy.clone().unwrap();
    assert_eq!((copy.keep, copy.run), (7, vec!["sleep".to_owned(), "1".to_owned()]));
    assert_eq!((web.volumes[0].size_bytes, &web.volumes[0].copy), (2 << 30, &None));
    assert_eq!((db.update.max_surge, web.update.max_surge), (Amount::Count(0), Amount::Count(1)));
}

#[test]
fn a_global_service_shares_no_volume() {
    let global = "  g: { image: i, volumes: [v:/v], deploy: { mode: global } }\n";
    let done = of(&format!("{global}volumes: {{ v: }}"));
    assert_eq!(done.mounts("g"), ["/v Local(v)"]);
    assert!(done.notes_text().contains("separate volume v on each"));
    assert!(refused(&format!("{global}{}", declared(""))).ends_with("--force separate-volumes"));
    let text = format!("services:\n{global}volumes: {{ v: }}");
    assert!(in_flock(&text, &with_named(&["shop/v"]), &[]).is_err(), "it would lose its files");
}

#[test]
fn nested_directories_are_the_same_files() {
    let services = "  db: { image: i, volumes: [./Data/db:/db] }\n  \
                    backup: { image: i, volumes: [\"./x/../Data/:/all:ro\"] }";
    let fresh = of(services);
    let parent = fresh.spec("backup").volumes[0].source.clone().unwrap();
    assert_eq!(fresh.mounts("db"), [format!("/db shop/{parent}:db")]);

    let child = of(services.lines().next().unwrap()).spec("db").volumes[0].source.clone().unwrap();
    let edited = project(services, &with_named(&[&format!("shop/{child}")]));
    assert_eq!(edited.mounts("db"), [format!("/db shop/{child}")]);
    assert_eq!(
        edited.mounts("backup"),
        [format!("/all shop/{parent} ro"), format!("/all/db shop/{child} ro")]
    );
}

#[test]
fn a_directory_keeps_its_volume_in_another_checkout_and_with_local_files() {
    let text =
        "name: shop\nservices: { a: { image: i, volumes: [./d:/1, ../d:/2, ~/d:/3, /d/e:/4] } }";
    let mounts = |dir: &str, home: &str, more: &[(&str, &str)], flock: Flock| {
        let file = format!("{dir}/compose.yaml");
        let vars = [("HOME".to_owned(), home.to_owned())].into();
        let files = Memory::new(&[&[(file.as_str(), text)], more].concat());
        convert(&files, &Request { vars, flock, ..request(&[&file]) }).unwrap().mounts("a")
    };
    let expected =
        ["/1 shop/dir---d", "/2 shop/up1---d", "/3 shop/home---d", "/4 shop/root---d---e"];
    assert_eq!(mounts("/one/x", "/home/a", &[], Flock::default()), expected);
    assert_eq!(mounts("/home/b/two/y", "/home/b", &[], Flock::default()), expected);
    let local = [("/one/x/d/file", "")];
    assert_eq!(mounts("/one/x", "/home/a", &local, Flock::default()), expected);
    assert_eq!(mounts("/one/x", "/home/a", &local, with_named(&["shop/dir---d"])), expected);
}

#[test]
fn a_directory_of_the_server_is_a_host_path_unless_it_is_a_volume_already() {
    let reader = "  a: { image: i, volumes: [\"/mnt/films:/films:ro\"] }\n";
    let both = format!("{reader}  b: {{ image: i, volumes: [/mnt/films:/films] }}");
    let (host, named) = (["/films Host(/mnt/films) ro"], ["/films shop/root---mnt---films ro"]);
    assert_eq!(of(reader).mounts("a"), host);
    assert_eq!(of(&both).mounts("a"), named);
    assert_eq!(project(reader, &with_named(&["shop/root---mnt---films"])).mounts("a"), named);
    assert_eq!(
        project(reader, &with_local("shop/a", &[("a", "films", "/films")])).mounts("a"),
        named
    );
    let deployed = Flock { specs: vec![of(reader).spec("a")], ..Flock::default() };
    assert_eq!(project(&both, &deployed).mounts("a"), host);
}

#[test]
fn local_volumes_of_the_release_are_found_after_edits() {
    let service = |name: &str| format!("  {name}: {{ image: i, volumes: [./{name}/state:/s] }}\n");
    let first = of(&["one", "two"].map(service).concat());
    assert_eq!(
        [entry_names(&first, "one"), entry_names(&first, "two")],
        [["state"], ["two-state"]]
    );

    let mut flock = with_local("shop/one", &[("one", "state", "/s"), ("two", "two-state", "/s")]);
    let edited = ["new", "two", "one"].map(service).concat();
    for is_interrupted in [false, true] {
        if is_interrupted {
            flock.local[1].adopted_by = Some("dir---two---state".into());
            flock.named = with_named(&["shop/dir---two---state"]).named;
        }
        let done = project(&edited, &flock);
        assert_eq!(
            [entry_names(&done, "one"), entry_names(&done, "two")],
            [["state"], ["two-state"]]
        );
        assert!(entry_names(&done, "new")[0].starts_with("state-"), "it adopts nothing");
    }
}

#[test]
fn files_of_the_release_stay_in_sight() {
    let flock = with_local("shop/web", &[("web", "data", "/all"), ("db", "db", "/db")]);
    let nested =
        "  web: { image: i, volumes: [./data:/all] }\n  db: { image: i, volumes: [./data/db:/db] }";
    assert_eq!(project(nested, &flock).mounts("db"), ["/db shop/dir---data---db"]);

    let flock = with_local("shop/web", &[("web", "web-tmp", "/tmp"), ("db", "db-tmp", "/tmp")]);
    let merged = project(
        "  web: { image: i, volumes: [/tmp] }\n  db: { image: i, volumes: [/tmp] }",
        &flock,
    );
    assert_eq!(merged.mounts("web"), ["/tmp Local(web-tmp)"]);
    assert_eq!(merged.mounts("db"), ["/tmp shop/anonymous---db---tmp"]);
    assert_eq!(entry_names(&merged, "db"), ["db-tmp"]);

    let text = "services: { a: { image: i, volumes: [{ source: v, target: /v, volume: { subpath: x } }] } }\n\
                volumes: { v: }";
    let flock = with_local("shop/a", &[("a", "v", "/v")]);
    assert!(in_flock(text, &flock, &[]).unwrap_err().to_string().contains("move them into /v/x"));
    assert!(in_flock(text, &flock, &["subpaths"]).is_ok());
}

#[test]
fn nfs_and_cifs_volumes_become_classes_of_their_own() {
    for (options, expected) in [
        (
            "type: nfs, o: 'addr=nas,rw,nfsvers=4', device: ':/media/'",
            "nfs nas:/media rw,nfsvers=4",
        ),
        ("type: nfs4, o: 'addr=fd00::5,port=7', device: /x", "nfs [fd00::5]:7:/x "),
        ("type: nfs, device: 'nas:/x'", "nfs nas:/x "),
        (
            "type: cifs, o: 'username=ann,password=pw,uid=33', device: //nas/a/b",
            "smb nas:a/b uid=33",
        ),
    ] {
        let done = of(&declared(&format!("driver_opts: {{ {options} }}")));
        let [share] = &done.shares[..] else { panic!("{options}: {:?}", done.shares) };
        assert_eq!(format!("{share:?}"), expected);
        assert_eq!(done.spec("a").volumes[0].class.as_ref(), Some(&share.class));
        assert_eq!(share.password.is_some(), share.user == "ann");
        assert!(!done.apps[0].text.contains("pw") && !done.apps[0].text.contains("nas"));
    }
    let error = refused(&declared("driver_opts: { type: nfs, device: ':/x' }"));
    assert!(error.contains("does not name a server"), "{error}");
}

#[test]
fn a_share_does_not_hide_files_that_are_on_a_disk_already() {
    let text = declared("driver_opts: { type: nfs, device: 'nas:/x' }");
    let on_disk = with_named(&["shop/v"]);
    let done = project(&text, &on_disk);
    assert!(done.shares.is_empty() && done.notes_text().contains("the server is not used"));
    assert_eq!(
        project(&text, &Flock { on_network: on_disk.named.clone(), ..on_disk }).shares.len(),
        1
    );
}
