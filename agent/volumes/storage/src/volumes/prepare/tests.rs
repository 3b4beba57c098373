//! Tests of preparing a pod's volumes.

use std::fs;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown, symlink};

use containers::pod::{ContainerSpec, PodSpec};
use containers::userns::IdMap;

use super::*;
use crate::volumes;

/// The host id of the pods' root user.
const OUTSIDE: u32 = 1 << 16;
const NAMED: &str = "kind = \"named\"\nsource = \"files\"";
const LOCAL: &str = "kind = \"local\"\nsize = \"1Mi\"";

fn polling() -> QuotaMode {
    QuotaMode::Polling("a test".into())
}

/// An app in `shop` that mounts the volume `data` at `/srv`. The arguments add keys to the top
/// level, the volume and the mount.
fn app(name: &str, top: &str, volume: &str, mount: &str) -> Spec {
    let text = format!(
        "app = \"shop/{name}\"\n{top}\n[[volume]]\nname = \"data\"\n{volume}\n\
         [[container]]\nname = \"c\"\nimage = \"i\"\n\
         mounts = [{{ volume = \"data\", path = \"/srv\"{mount} }}]"
    );
    Spec::parse(&text, "app.toml").unwrap_or_else(|d| panic!("{}", d[0]))
}

fn access(path: &Path) -> (u32, u32, u32) {
    let seen = fs::symlink_metadata(path).unwrap();
    (seen.uid(), seen.gid(), seen.mode() & 0o7777)
}

fn write(path: &Path, text: &str, mode: u32) {
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, text).unwrap();
    fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
}

fn names(dir: &Path) -> String {
    mark::Disk::names(&Real, dir).join(" ")
}

/// A node's state directory, with the images of its apps.
struct Node(PathBuf);

impl Node {
    fn new(test: &str) -> Self {
        skip::unless_root();
        Self(::scratch::temp_dir(test))
    }

    fn home(&self) -> PathBuf {
        Places::of(&self.0, &Owner::named("shop", "files")).home()
    }

    /// Creates the named volume for these apps, and returns its directory.
    fn create(&self, size_bytes: u64, apps: &[&str]) -> PathBuf {
        let owner = Owner::named("shop", "files");
        let record = sched::volume::VolumeRecord { size_bytes, ..Default::default() };
        let apps = Vec::from_iter(apps.iter().map(|app| format!("shop/{app}")));
        volumes::create(&self.0, &owner, 1, &record.volume(&owner), &apps, &polling()).unwrap();
        self.home().join("files")
    }

    /// Gives an app's image the directory `/srv`. Each file holds the app's name.
    fn image(&self, app: &str, uid: u32, mode: u32, files: &[&str]) {
        let dir = self.0.join(app).join("srv");
        fs::create_dir_all(&dir).unwrap();
        files.iter().for_each(|file| write(&dir.join(file), app, 0o644));
        chown(&dir, Some(OUTSIDE + uid), Some(OUTSIDE + uid)).unwrap();
        fs::set_permissions(&dir, fs::Permissions::from_mode(mode)).unwrap();
    }

    fn pod<'a>(&'a self, spec: &'a Spec) -> PodVolumes<'a> {
        PodVolumes { state: &self.0, spec, slot: 2 }
    }

    fn start(&self, spec: &Spec) -> Result<bool, MountError> {
        let roots = Roots { paths: &[Some(self.0.join(&spec.app))], ids: IdMap::slot(1).unwrap() };
        self.pod(spec).prepare(1, roots, &polling())
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

#[test]
fn created_volumes_are_listed() {
    let node = Node::new("prepare-local");
    assert!(volumes::list(&node.0).is_empty());
    let db = app(
        "db",
        "",
        &format!("{LOCAL}\n[[volume]]\nname = \"tmp\"\nsize = \"1Mi\""),
        " }, { volume = \"tmp\", path = \"/t\"",
    );
    node.image("db", 999, 0o750, &[]);
    assert!(!node.pod(&db).exist());
    for _ in 0..2 {
        assert!(!node.start(&db).unwrap(), "its size is not enforced");
    }
    assert!(node.pod(&db).exist());
    let dir = volumes::slot_dir(&node.0, "shop", "db", 2).join("data");
    assert_eq!(access(&dir), (999, 999, 0o750), "as the image has it");
    let found = volumes::list(&node.0);
    assert_eq!(found.len(), 1);
    assert_eq!((found[0].owner.slot, found[0].volumes.join(" ")), (2, "data".into()));
    let binds = node.pod(&db).binds(&db.containers[0]);
    assert_eq!((binds.len(), &binds[0].source, binds[0].target.as_str()), (1, &dir, "/srv"));
}

#[test]
fn a_pod_never_creates_a_named_volume() {
    let node = Node::new("prepare-missing");
    let web = app("web", "", NAMED, ", read_only = true, subpath = \"a/b\"");
    assert!(matches!(node.start(&web), Err(MountError::Missing { .. })));
    assert_eq!(names(&node.0), "");

    let dir = node.create(0, &[]);
    assert!(node.start(&web).unwrap());
    let bind = node.pod(&web).binds(&web.containers[0]).remove(0);
    assert_eq!((&bind.source, bind.subpath.as_deref(), bind.read_only), (&dir, Some("a/b"), true));

    let start_in = |state| {
        mark::write(&Real, &node.home(), &Mark { state, ..Mark::default() }).unwrap();
        node.start(&web).unwrap_err().to_string()
    };
    let moved = start_in(State::MovedOn { to: "n2".into(), epoch: 2 });
    assert!(moved.starts_with("volume shop/files was moved to n2"), "{moved}");
    assert!(start_in(State::Deleted).contains("is not the current one"));
    fs::remove_dir(&dir).unwrap();
    assert!(start_in(State::Live).contains("shop/files is missing") && !dir.exists());
}

#[test]
fn an_adopted_local_volume_does_not_start_empty() {
    let node = Node::new("prepare-adopted");
    let db = app("db", "", LOCAL, "");
    node.start(&db).unwrap();
    let (from, to) = (Owner::replica("shop", "db", 2), Owner::named("shop", "files"));
    let volume = sched::volume::VolumeRecord::default().volume(&to);
    volumes::adopt(&node.0, &from, "data", &to, 1, &volume, &polling()).unwrap();
    let refused = node.start(&db).unwrap_err().to_string();
    assert!(refused.contains("file again") && refused.contains("source = \"files\""), "{refused}");
    assert!(!node.pod(&db).exist());
    node.start(&app("db", "", NAMED, "")).unwrap();
}

#[test]
fn a_named_size_is_not_reserved_by_the_replica() {
    let node = Node::new("prepare-both");
    node.create(1 << 30, &[]);
    let both = format!("{LOCAL}\n[[volume]]\nname = \"more\"\n{NAMED}\nsize = \"1Gi\"");
    node.start(&app("db", "", &both, " }, { volume = \"more\", path = \"/more\"")).unwrap();
    let home = volumes::slot_dir(&node.0, "shop", "db", 2);
    assert_eq!(read_mark(&home).unwrap().unwrap().bytes, 1 << 20);
    assert!(!home.join("more").exists());
}

#[test]
fn an_empty_named_volume_is_filled_in_place() {
    let node = Node::new("prepare-fill");
    let dir = node.create(0, &[]);
    let inode = fs::metadata(&dir).unwrap().ino();
    node.image("web", 33, 0o750, &["index", "css/main"]);
    node.start(&app("web", "", &format!("{NAMED}\nfill = false"), "")).unwrap();
    node.start(&app("web", "", NAMED, ", subpath = \"part\"")).unwrap();
    assert_eq!((names(&dir), access(&dir)), (String::new(), (0, 0, 0o1777)));

    let web = app("web", "", NAMED, "");
    node.start(&web).unwrap();
    assert_eq!((names(&dir), access(&dir)), ("css index".into(), (33, 33, 0o750)));
    assert_eq!(fs::metadata(&dir).unwrap().ino(), inode, "other pods have it mounted");
    assert_eq!(names(&node.home()), ".files.json files");
    fs::remove_file(dir.join("index")).unwrap();
    node.start(&web).unwrap();
    assert_eq!(names(&dir), "css", "it is not empty");
}

#[test]
fn apps_of_the_first_deployment_get_one_turn_and_overwrite_nothing() {
    let node = Node::new("prepare-turns");
    let dir = node.create(0, &["worker", "web", "proxy"]);
    node.image("web", 33, 0o755, &["index", "logs/readme", "logs/today", "link/file"]);
    node.image("proxy", 0, 0o755, &["welcome"]);
    node.image("late", 0, 0o755, &["late"]);
    node.start(&app("worker", "", NAMED, "")).unwrap();
    write(&dir.join("logs/today"), "worker", 0o644);
    let beside = node.0.join("beside");
    fs::create_dir(&beside).unwrap();
    symlink(&beside, dir.join("link")).unwrap();

    node.image("worker", 0, 0o755, &["second-turn"]);
    for name in ["worker", "late", "web", "proxy"] {
        node.start(&app(name, "", NAMED, "")).unwrap();
    }
    assert_eq!((names(&dir), access(&dir)), ("index link logs".into(), (33, 33, 0o755)));
    assert_eq!(names(&dir.join("logs")), "readme today");
    assert_eq!(fs::read_to_string(dir.join("logs/today")).unwrap(), "worker");
    assert_eq!(names(&beside), "");
}

#[test]
fn the_owner_of_an_empty_named_volume_does_not_depend_on_the_order_of_pods() {
    for order in [["db", "backup", "reader"], ["reader", "backup", "db"]] {
        let node = Node::new("prepare-order");
        let dir = node.create(0, &order);
        node.image("db", 999, 0o700, &[]);
        node.image("backup", 0, 0o755, &[]);
        node.image("reader", 70, 0o755, &[]);
        for name in order {
            let mount = if name == "reader" { ", read_only = true" } else { "" };
            node.start(&app(name, "", NAMED, mount)).unwrap();
        }
        assert_eq!(access(&dir), (999, 999, 0o700), "{order:?}");
    }
}

#[test]
fn an_interrupted_fill_is_discarded_or_finished() {
    let node = Node::new("prepare-crash");
    let dir = node.create(0, &["web", "proxy"]);
    write(&node.home().join(".new/files/half"), "", 0o644);
    node.start(&app("worker", "", NAMED, "")).unwrap();
    assert_eq!((names(&dir), node.home().join(".new").exists()), (String::new(), false));

    write(&dir.join("first"), "web", 0o644);
    write(&node.home().join(".staged/files/second"), "web", 0o644);
    node.image("proxy", 0, 0o755, &["welcome"]);
    for _ in 0..2 {
        node.start(&app("proxy", "", NAMED, "")).unwrap();
        assert_eq!(names(&dir), "first second");
    }
    assert_eq!(names(&node.home()), ".files.json files");
}

#[test]
fn files_over_the_size_of_a_named_volume_change_nothing() {
    let node = Node::new("prepare-small");
    let dir = node.create(64 << 10, &["web"]);
    node.image("web", 33, 0o700, &[]);
    fs::write(node.0.join("web/srv/big"), vec![1; 100_000]).unwrap();
    let refused = node.start(&app("web", "", NAMED, ""));
    assert!(matches!(refused, Err(MountError::Volume(Error::TooSmall { .. }))), "{refused:?}");
    assert_eq!((names(&dir), access(&dir)), (String::new(), (0, 0, 0o1777)));
    assert_eq!(names(&node.home()), ".files.json .fill files");
}

#[test]
fn fs_group_changes_a_writable_volume_once_and_follows_no_link() {
    let node = Node::new("prepare-group");
    let dir = node.create(0, &[]);
    let beside = node.0.join("beside/file");
    write(&beside, "", 0o600);
    write(&dir.join("a/table"), "", 0o600);
    write(&dir.join("a/program"), "", 0o4700);
    symlink(&beside, dir.join("file-link")).unwrap();
    symlink(beside.parent().unwrap(), dir.join("directory-link")).unwrap();
    let group = "fs_group = 2000";
    node.start(&app("reader", group, NAMED, ", read_only = true")).unwrap();
    assert_eq!(access(&dir), (0, 0, 0o1777));

    let db = app("db", group, NAMED, "");
    node.start(&db).unwrap();
    assert_eq!(access(&dir), (0, 2000, 0o3777));
    assert_eq!(access(&dir.join("a")).2 & 0o2070, 0o2070);
    assert_eq!(access(&dir.join("a/table")), (0, 2000, 0o660));
    assert_eq!(access(&dir.join("a/program")), (0, 2000, 0o770));
    assert_eq!((access(&beside), access(beside.parent().unwrap()).1), ((0, 0, 0o600), 0));
    write(&dir.join("a/table"), "", 0o600);
    node.start(&db).unwrap();
    assert_eq!(access(&dir.join("a/table")).2, 0o600, "the root was right");
}

#[test]
fn scratch_volumes_lie_beside_the_layers() {
    let node = Node::new("prepare-scratch");
    let spec = app("job", "fs_group = 2000", "kind = \"scratch\"", ", subpath = \"part\"");
    let mut pod = PodSpec::new("c1", "/");
    pod.containers.push(ContainerSpec::new("c", "/", ["x"]));
    let roots = Roots { paths: &[None], ids: IdMap::slot(1).unwrap() };
    let place = scratch::Scratch { layers: &node.0, slot: 1, disk_bytes: 0, bounding: &polling() };
    place.add(&spec, roots, &mut pod).unwrap();
    let [bind] = pod.containers[0].binds.as_slice() else { panic!("{pod:?}") };
    assert_eq!(bind.source, scratch::dir(&node.0, "data"));
    assert_eq!((access(&bind.source), bind.subpath.as_deref()), ((0, 2000, 0o2777), Some("part")));
    assert!(node.pod(&spec).binds(&spec.containers[0]).is_empty() && !node.pod(&spec).exist());
}
