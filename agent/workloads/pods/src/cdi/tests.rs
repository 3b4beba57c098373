//! Tests of reading CDI specs into an inventory.

use containers::pod::ContainerSpec;
use serde_json::{Value, json};

use super::*;

/// Two GPUs in the layout of `nvidia-ctk cdi generate`.
const NVIDIA: &str = r#"---
cdiVersion: 0.7.0
kind: nvidia.com/gpu
devices:
    - name: "0"
      containerEdits:
        deviceNodes:
            - path: /dev/nvidia0
              major: 195
              fileMode: 438
              permissions: rwm
        additionalGids: [0, 44, 100000]
    - name: "1"
      containerEdits:
        deviceNodes:
            - path: /dev/nvidia1
        additionalGids: [44]
    - name: GPU-aaaa
      containerEdits:
        deviceNodes:
            - path: /dev/nvidia0
    - name: GPU-bbbb
      containerEdits:
        deviceNodes:
            - path: /dev/nvidia1
    - name: all
      containerEdits:
        deviceNodes:
            - path: /dev/nvidia0
            - path: /dev/nvidia1
containerEdits:
    env:
        - NVIDIA_VISIBLE_DEVICES=void
    deviceNodes:
        - path: /dev/nvidiactl
    hooks:
        - hookName: createContainer
          path: /usr/bin/nvidia-cdi-hook
          args:
            - nvidia-cdi-hook
            - update-ldcache
    mounts:
        - hostPath: /usr/lib/libcuda.so.1.2
          containerPath: /usr/lib/libcuda.so.1.2
          options: [ro, nosuid, nodev, rbind, rprivate]
"#;

/// Builds from `(path, text)` pairs on a host that has every path except those in `missing`.
fn build(files: &[(&str, &str)], missing: &[&str]) -> Inventory {
    let file = |(path, text): &(&str, &str)| SpecFile {
        path: path.into(),
        priority: usize::from(path.starts_with("/run")),
        text: Ok((*text).to_owned()),
    };
    Inventory::build(&Vec::from_iter(files.iter().map(file)), &|path| {
        let real_path = path.to_str()?.replace("by-path/pci-0-card", "card0").into();
        let file = HostFile { real_path, is_device: path.starts_with("/dev") };
        (!missing.iter().any(|gone| path == Path::new(gone))).then_some(file)
    })
}

/// A spec of the kind `a.test/gpu`; each device has a name and nodes below `/dev`.
fn spec_of(devices: &[(&str, &str)]) -> String {
    let device = |(name, nodes): &(&str, &str)| {
        let nodes = nodes.split(' ').map(|node| json!({"path": format!("/dev/{node}")}));
        json!({"name": name, "containerEdits": {"deviceNodes": Vec::from_iter(nodes)}})
    };
    let devices = Vec::from_iter(devices.iter().map(device));
    json!({"cdiVersion": "0.6.0", "kind": "a.test/gpu", "devices": devices}).to_string()
}

fn spec_with(edits: &Value) -> String {
    let devices = json!([{"name": "0", "containerEdits": edits}]);
    json!({"cdiVersion": "1.0.0", "kind": "a.test/gpu", "devices": devices}).to_string()
}

fn names(inventory: &Inventory) -> Vec<&str> {
    inventory.kinds.values().flatten().map(|device| device.name.as_str()).collect()
}

fn container_with(inventory: &Inventory, devices: &[&str]) -> ContainerSpec {
    let mut container = ContainerSpec::new("c", "/root", ["x"]);
    let devices = Vec::from_iter(devices.iter().map(|name| (*name).to_owned()));
    inventory.resolve(&devices).unwrap().iter().for_each(|edits| edits.apply(&mut container));
    container
}

#[test]
fn a_gpu_with_several_names_is_counted_once() {
    let inventory = build(&[("/etc/nvidia.yaml", NVIDIA)], &[]);
    assert_eq!(inventory.problems, [""; 0]);
    assert_eq!(names(&inventory), ["0", "1"]);
    assert_eq!(inventory.find("nvidia.com/gpu=GPU-bbbb").unwrap().name, "1");
    let error = inventory.resolve(&["nvidia.com/gpu=all".into()]).unwrap_err();
    assert_eq!(error.to_string(), "device nvidia.com/gpu=all is not available on this node");
}

#[test]
fn groups_shared_nodes_and_partitions_are_recognised() {
    for (devices, expected) in [
        (
            &[("0", "card0 kfd"), ("1", "card1 kfd"), ("all", "card0 card1 kfd")][..],
            &["0", "1"][..],
        ),
        (&[("all", "card0"), ("0", "card0")], &["0"]),
        (&[("all", "dxg")], &["all"]),
        (&[("pair", "a b switch"), ("0", "a"), ("1", "b"), ("2", "c")], &["0", "1", "2"]),
        (&[("0", "gpu0"), ("0:0", "gpu0 cap1"), ("0:1", "gpu0 cap2")], &["0:0", "0:1"]),
        (&[("card0", "dri/card0"), ("pci-0", "dri/by-path/pci-0-card")], &["card0"]),
    ] {
        assert_eq!(names(&build(&[("/etc/a.json", &spec_of(devices))], &[])), expected);
    }
}

#[test]
fn common_edits_are_applied_once() {
    let inventory = build(&[("/etc/nvidia.yaml", NVIDIA)], &[]);
    let both = container_with(&inventory, &["nvidia.com/gpu=0", "nvidia.com/gpu=1"]);
    let nodes = |c: &ContainerSpec| Vec::from_iter(c.devices.iter().map(|d| d.name.clone()));
    assert_eq!(nodes(&both), ["nvidiactl", "nvidia0", "nvidia1"]);
    assert_eq!(both.env, [("NVIDIA_VISIBLE_DEVICES".into(), "void".into())]);
    assert_eq!(both.groups, ["44"]);
    assert_eq!((both.hooks.len(), both.hooks[0].timeout_ms), (1, 60_000));
    assert_eq!((both.binds.len(), both.binds[0].read_only), (1, true));
    assert_eq!(nodes(&container_with(&inventory, &["nvidia.com/gpu=1"])), ["nvidiactl", "nvidia1"]);
}

#[test]
fn devices_with_missing_files_are_left_out() {
    let files = [("/etc/nvidia.yaml", NVIDIA)];
    let inventory = build(&files, &["/dev/nvidia0"]);
    assert_eq!(names(&inventory), ["1"]);
    assert_eq!(
        inventory.problems,
        ["/etc/nvidia.yaml: device nvidia.com/gpu=0 is not available to pods: /dev/nvidia0 does \
          not exist; load the driver, or regenerate the CDI spec"]
    );
    for path in ["/dev/nvidiactl", "/usr/lib/libcuda.so.1.2", "/usr/bin/nvidia-cdi-hook"] {
        let inventory = build(&files, &[path]);
        assert!(inventory.kinds.is_empty() && inventory.problems[0].contains(path), "{path}");
    }
}

#[test]
fn the_later_directory_wins_and_a_conflict_within_one_is_reported() {
    let old = spec_of(&[("0", "old"), ("stale-name", "new"), ("1", "other")]);
    let new = spec_of(&[("0", "new")]);
    let inventory = build(&[("/etc/a.json", &old), ("/run/a.json", &new)], &[]);
    assert_eq!((names(&inventory), inventory.problems.len()), (vec!["0", "1"], 0));
    assert_eq!(container_with(&inventory, &["a.test/gpu=0"]).devices[0].name, "new");

    let inventory = build(&[("/etc/a.json", &new), ("/etc/b.json", &new)], &[]);
    assert!(inventory.kinds.is_empty());
    assert_eq!(
        inventory.problems,
        ["/etc/a.json: device a.test/gpu=0 is not available to pods: it is also defined in \
             /etc/b.json; remove one of the files"]
    );
}

#[test]
fn mounts_become_binds_nodes_or_tmpfs() {
    let link = "/dev/dri/by-path/pci-0-card";
    let text = spec_with(&json!({
        "deviceNodes": [{"path": "/dev/a", "hostPath": "/dev/b", "permissions": "r"}],
        "mounts": [
            {"hostPath": link, "containerPath": link, "type": "none", "options": ["bind", "rw"]},
            {"hostPath": "/var/lib/x", "containerPath": "//data/./x/"},
            {"hostPath": "/sys/class", "containerPath": "/sys/class", "options": ["ro"]},
            {"hostPath": "tmpfs", "containerPath": "/t", "type": "tmpfs", "options": ["size=2M"]},
        ],
    }));
    let container = container_with(&build(&[("/etc/a.json", &text)], &[]), &["a.test/gpu=0"]);
    let [node, by_path] = &container.devices[..] else { panic!("{:?}", container.devices) };
    assert_eq!((&*node.name, &*node.source, node.read_only), ("a", Path::new("/dev/b"), true));
    assert_eq!(by_path.name, "dri/by-path/pci-0-card");
    let [bind] = &container.binds[..] else { panic!("{:?}", container.binds) };
    assert_eq!((&*bind.target, bind.read_only), ("/data/x", false));
    assert_eq!(container.tmpfs[0].size_bytes, 2 << 20);
}

#[test]
fn a_bad_file_is_explained_and_does_not_affect_the_others() {
    let hook = json!({"hooks": [{"hookName": "later", "path": "/x"}]});
    for (text, expected) in [
        ("".to_owned(), "`cdiVersion` is missing"),
        ("{\"a\": ".into(), "invalid JSON: EOF while parsing"),
        ("a: 1\n  b: 2".into(), "invalid YAML: line 2: "),
        ("cdiVersion: 2.0.0".into(), "`cdiVersion` (\"2.0.0\") is not supported"),
        ("cdiVersion: 0.5.0\nkind: gpu".into(), "`kind` (\"gpu\") must have the form"),
        ("cdiVersion: 0.5.0\nkind: a/b".into(), "`devices` must list 1 to 1024 devices"),
        (spec_of(&[("0", "a"), ("0", "b")]), "`devices[1].name` (\"0\") must be unique"),
        (spec_of(&[("0", "../etc/passwd")]), "must not contain `..`"),
        (spec_with(&json!({"env": ["X"]})), "containerEdits.env[0]` (\"X\") must have the form"),
        (spec_with(&json!({"netDevices": []})), "containerEdits.netDevices` is not supported"),
        (spec_with(&json!({"mounts": [{"containerPath": "/x"}]})), "hostPath` is missing"),
        (spec_with(&hook), "is not the name of an OCI hook"),
    ] {
        let inventory = build(&[("/etc/bad.yaml", &text), ("/etc/nvidia.yaml", NVIDIA)], &[]);
        let [problem] = &inventory.problems[..] else { panic!("{:?}", inventory.problems) };
        assert!(problem.starts_with("/etc/bad.yaml: ") && problem.contains(expected), "{problem}");
        assert_eq!(names(&inventory), ["0", "1"]);
    }
}

#[test]
fn load_reads_specs_and_ignores_other_files() {
    let dir = scratch::temp_dir("cdi");
    fs::write(dir.join("a.json"), spec_of(&[("0", "null"), ("1", "no-such-node")])).unwrap();
    fs::write(dir.join("a.json.bak"), "not a spec").unwrap();
    fs::create_dir(dir.join("b.yaml")).unwrap();
    let inventory = Inventory::load(&[dir.join("missing"), dir.clone()]);
    fs::remove_dir_all(dir).unwrap();
    assert_eq!(names(&inventory), ["0"]);
    assert_eq!(inventory.problems.len(), 2, "{:?}", inventory.problems);
}
