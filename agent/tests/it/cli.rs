//! `quelead` explains wrong usage and exits with a code other than zero.

#![allow(clippy::unwrap_used, reason = "a failure is a failed test")]

use std::process::{Command, Output};

fn quelead(args: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_quelead")).args(args).output().unwrap()
}

fn stderr(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

#[test]
fn usage_and_version() {
    let help = quelead(&["--help"]);
    assert!(help.status.success());
    assert!(String::from_utf8_lossy(&help.stdout).contains("quelead agent"));
    let version = quelead(&["--version"]);
    assert!(String::from_utf8_lossy(&version.stdout).starts_with("quelead "));
}

#[test]
fn wrong_usage_is_code_2() {
    for (args, words) in [
        (&[][..], "missing command"),
        (&["agnet"][..], "unknown command \"agnet\""),
        (&["agent", "--confg", "x"][..], "--confg"),
        (&["agent", "--namespace"][..], "--namespace"),
    ] {
        let output = quelead(args);
        assert_eq!(output.status.code(), Some(2), "{args:?}");
        assert!(stderr(&output).contains(words), "{args:?}: {}", stderr(&output));
    }
}

#[test]
fn a_configuration_that_is_wrong_is_named() {
    skip::unless_root();
    let output = quelead(&["agent", "--config", "/nonexistent/node.toml"]);
    assert_eq!(output.status.code(), Some(1));
    assert!(stderr(&output).contains("/nonexistent/node.toml"), "{}", stderr(&output));

    let path = std::env::temp_dir().join(format!("quelead-cli-{}.toml", std::process::id()));
    std::fs::write(&path, "name = \"n1\"\naddress = \"10.0.0.1\"\nlabel = 3\n").unwrap();
    let output = quelead(&["agent", "--config", path.to_str().unwrap()]);
    std::fs::remove_file(&path).unwrap();
    assert_eq!(output.status.code(), Some(1));
    let text = stderr(&output);
    assert!(text.contains("line 3") && text.contains("label"), "{text}");
}

#[test]
fn init_is_for_pid_1() {
    let output = quelead(&["init", "--namespace"]);
    assert!(!output.status.success());
    assert!(stderr(&output).contains("PID 1"), "{}", stderr(&output));
}

/// As systemd does for a unit with PrivateTmp= or ProtectHome=.
#[test]
fn an_agent_in_a_mount_namespace_of_its_own_does_not_start() {
    if !skip::root("an_agent_in_a_mount_namespace_of_its_own_does_not_start") {
        return;
    }
    let words = ["agent", "--config", "/nonexistent.toml"];
    let agent = env!("CARGO_BIN_EXE_quelead");
    let apart = Command::new("unshare").args(["--mount", agent]).args(words).output().unwrap();
    let said = String::from_utf8_lossy(&apart.stderr);
    assert!(!apart.status.success(), "{said}");
    assert!(said.contains("PrivateTmp=") && said.contains("ProtectHome="), "{said}");
    let here = Command::new(agent).args(words).output().unwrap();
    let said = String::from_utf8_lossy(&here.stderr);
    assert!(said.contains("/nonexistent.toml") && !said.contains("PrivateTmp="), "{said}");
}

#[test]
fn the_decompressor_has_no_privileges_while_it_reads() {
    skip::unless_root();
    use std::io::{Read as _, Write as _};
    use std::process::Stdio;

    let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_quelead"));
    let mut child =
        command.arg("decompress").stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    child.stdin.as_mut().unwrap().write_all(b"plain").unwrap();
    child.stdout.as_mut().unwrap().read_exact(&mut [0; 5]).unwrap();
    let status = std::fs::read_to_string(format!("/proc/{}/status", child.id())).unwrap();
    for line in
        ["CapPrm:\t0000000000000000", "CapBnd:\t0000000000000000", "Seccomp:\t2", "NoNewPrivs:\t1"]
    {
        assert!(status.contains(line) && !status.contains("Uid:\t0"), "{status}");
    }
    assert!(child.wait().unwrap().success());
}

/// The import checks each layer's digest, so a byte that the sandbox loses or changes fails it.
#[test]
fn a_layer_larger_than_the_shared_memory_passes_through_the_sandbox() {
    skip::unless_root();
    let dir = scratch::temp_dir("sandbox");
    let (root, layout) = (dir.join("root"), dir.join("layout"));
    std::fs::create_dir_all(&root).unwrap();
    let lines: String = (0..1_200_000_u64).map(|n| format!("{:x}\n", n.wrapping_mul(n))).collect();
    std::fs::write(root.join("lines"), &lines).unwrap();
    let options = imagefs::PackOptions { reference: "large".into(), ..Default::default() };
    imagefs::pack(&root, &layout, &options).unwrap();
    let store = imagefs::Store::open(dir.join("store")).unwrap().with_sandbox(|| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_quelead"));
        command.arg("decompress");
        command
    });
    let layer = store.import(&layout, None, &mut |_| {}).unwrap().layers.remove(0);
    assert!(layer.size_bytes > lines.len() as u64);
    let blobs = std::fs::read_dir(layout.join("blobs/sha256")).unwrap();
    let packed = blobs.map(|blob| blob.unwrap().metadata().unwrap().len()).max().unwrap();
    assert!((2 << 20..layer.size_bytes / 2).contains(&packed), "compressed to {packed} bytes");
    std::fs::remove_dir_all(dir).unwrap();
}
