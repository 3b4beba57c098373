//! What a killed client leaves behind: no one-off pod, but the changes that were accepted.

use std::fs::File;
use std::io::Read as _;
use std::os::unix::process::ExitStatusExt as _;
use std::process::{Child, Stdio};
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::support::{Flock, eventually, hello_spec, within};

/// Starts a command through n1 whose input and output are both backed up.
fn start(flock: &Flock) -> Child {
    let args = ["--node", "n1", "app", "run-once", "-i", "hello", "--", "flood", "50000000"];
    let input = File::open("/dev/zero").unwrap();
    let mut client = flock.command(&args).stdin(input).stdout(Stdio::piped()).spawn().unwrap();
    client.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
    client
}

fn job_phases(flock: &Flock) -> Vec<String> {
    let all = flock.json(&["--node", "n2", "ps"]);
    let jobs = all["apps"].as_array().unwrap().iter().filter(|app| app["kind"] == "job");
    jobs.map(|job| job["phase"].as_str().unwrap().to_owned()).collect()
}

#[test]
fn a_one_off_pod_ends_with_its_client() {
    let flock = Flock::up("lease", 3);
    let more = "mounts = [{ volume = 'data', path = '/data' }]\n\
                [[volume]]\nname = 'data'\nkind = 'named'\nsource = 'pg--data'\n";
    flock.ok(&["volume", "create", "pg_data", "--on", "n2"]);
    flock.ok(&["run", &flock.file("hello.toml", &hello_spec(1, more))]);
    flock.ok(&["stop", "hello"]);

    let mut client = start(&flock);
    client.kill().unwrap();
    client.wait().unwrap();
    eventually("the pod of a killed client ends", || job_phases(&flock) == ["completed"]);
    flock.ok(&["volume", "export", "pg_data", &flock.path("data.tar")]);
    flock.ok(&["volume", "import", "pg_data", &flock.path("data.tar"), "--replace"]);

    let client = start(&flock);
    kill(Pid::from_raw(client.id().cast_signed()), Signal::SIGTERM).unwrap();
    assert_eq!(client.wait_with_output().unwrap().status.code(), Some(143));
    assert!(job_phases(&flock).is_empty(), "it deletes its job, and the one before");

    // No FIN or RST reaches the pod's node.
    let mut client = start(&flock);
    flock.sh_in("link", "ip link set n1 nomaster").unwrap();
    within(Duration::from_secs(60), "the pod ends", || job_phases(&flock) == ["completed"]);
    client.kill().unwrap();
    client.wait().unwrap();

    flock.line("--node n2 node forget n1");
    eventually("no completed job is left to run again", || job_phases(&flock).is_empty());
}

#[test]
fn an_interrupted_change_says_that_it_goes_on() {
    let flock = Flock::up("interrupt", 1);
    let spec = flock.file("hello.toml", &hello_spec(1, "[update]\nwatch = '60s'\n"));
    let client = flock.command(&["run", &spec]).stderr(Stdio::piped()).spawn().unwrap();
    eventually("it is submitted", || flock.ok(&["ps"]).contains("hello.0"));
    kill(Pid::from_raw(client.id().cast_signed()), Signal::SIGTERM).unwrap();
    let output = client.wait_with_output().unwrap();
    assert_eq!(output.status.signal(), Some(15));
    assert!(String::from_utf8_lossy(&output.stderr).contains("Repeat the command"));
}

#[test]
fn a_one_off_command_is_named_by_stop_and_its_job_blocks_no_deletion() {
    let flock = Flock::up("leftover", 2);
    let more = "mounts = [{ volume = 'data', path = '/data' }]\n\
                [[volume]]\nname = 'data'\nkind = 'named'\n";
    flock.ok(&["run", "--detach", &flock.file("hello.toml", &hello_spec(1, more))]);
    let mut client = start(&flock);
    assert!(flock.say(&["stop", "default/"]).err.contains("`run-once`, and still runs"));
    client.kill().unwrap();
    client.wait().unwrap();
    eventually("its pod ends", || job_phases(&flock) == ["completed"]);
    flock.refuses("volume rm data", "mounted by");
    assert_eq!(job_phases(&flock), ["completed"], "a refusal changes nothing");
    flock.line("rm hello");
    flock.line("volume rm data");
}
