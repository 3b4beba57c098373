//! Bad input gets a clear error and a non-zero exit code, and loses nothing.

use crate::support::{CommandOutput, Flock, hello_spec};

fn refused(said: &CommandOutput, words: &[&str]) {
    assert_ne!(said.code, 0, "{said:?}");
    for word in words {
        assert!(said.err.contains(word), "{word:?} is missing in: {}", said.err);
    }
}

#[test]
fn specs_images_and_names_that_are_wrong() {
    let flock = Flock::up("bad", 1);

    let spec = flock.file("typo.toml", &hello_spec(1, "").replace("replicas", "replcas"));
    refused(
        &flock.say(&["run", &spec]),
        &["typo.toml:2:1", "did you mean `replicas`?", "nothing was submitted"],
    );

    let spec = flock
        .file("image.toml", &hello_spec(1, "").replace("image = \"hello\"", "image = \"nope\""));
    refused(
        &flock.say(&["run", &spec]),
        &["image nope not found", "by node", "hello:latest", "quelea image import"],
    );
    assert_eq!(flock.json(&["ps"])["apps"].as_array().unwrap().len(), 0, "nothing half-done");

    let spec = flock.file("future.toml", &hello_spec(1, "kind = 7\n"));
    refused(&flock.say(&["run", &spec]), &["future.toml"]);
    refused(&flock.say(&["run", "/nonexistent.toml"]), &["/nonexistent.toml", "No such file"]);
    refused(&flock.say(&["--node", "n9", "nodes"]), &["no node \"n9\""]);
    refused(&flock.say(&["ps", "nothere"]), &["no app default/nothere", "quelea ps"]);
    refused(&flock.say(&["logs", "nothere.0"]), &["no replica default/nothere.0"]);
    refused(&flock.say(&["stop", "nothere"]), &["no app default/nothere"]);
    refused(&flock.say(&["dev", "kill", "n9"]), &["no node n9; there are n1"]);
    refused(&flock.say(&["dev"]), &["already", "quelea dev stop"]);

    let directory = flock.dir.join("root").display().to_string();
    refused(
        &flock.say(&["image", "import", &directory]),
        &["not an OCI layout", "quelea image pack"],
    );
    let file = flock.file("noise", "this is no image");
    refused(
        &flock.say(&["image", "import", &file]),
        &["the image cannot be imported", "the upload"],
    );

    let usage = flock.say(&["nodez"]);
    refused(&usage, &["node ls"]);
    assert_eq!(usage.code, 2);
}

#[test]
fn unplaceable_app_is_explained() {
    let flock = Flock::up("why", 2);
    let more = "[place]\nrequire = [\"disk == ssd\"]\n";
    let spec = flock.file("hello.toml", &hello_spec(1, more));
    let said = flock.say(&["run", "--timeout", "2", &spec]);
    refused(&said, &["is not ready after 2 s", "2", "disk == ssd"]);
    let why = flock.ok(&["why", "hello"]);
    assert!(why.contains("disk == ssd"), "{why}");
}

#[test]
fn exec_passes_code_output_and_input_and_says_what_is_missing() {
    let flock = Flock::up("exec", 1);
    let spec = flock.file("hello.toml", &hello_spec(1, ""));
    flock.ok(&["run", &spec]);
    let said = flock.say(&["exec", "hello.0", "--", "/nope"]);
    refused(&said, &["no program \"/nope\" in the image"]);
    assert!(!said.err.contains("`command`"), "that is a key of the spec: {said:?}");
    assert_eq!(said.code, 127, "as shells have it: {said:?}");
    let said = flock.say(&["exec", "hello.0", "--", "/run/quelea/peers.json"]);
    refused(&said, &["not executable"]);
    assert_eq!(said.code, 126, "as shells have it: {said:?}");
    let said = flock.say(&["exec", "hello", "--", "/hello", "get", "http://127.0.0.1:1/"]);
    assert_eq!(said.code, 1, "the program's own code: {said:?}");
    assert!(said.err.contains("cannot connect to 127.0.0.1 port 1"), "{said:?}");
    refused(
        &flock.say(&["exec", "hello", "-c", "other", "--", "/hello"]),
        &["no container other", "hello"],
    );
}

#[test]
fn a_port_in_use_and_a_missing_privilege_say_what_to_do() {
    let flock = Flock::up("port", 1);
    let pid = std::fs::read_to_string(flock.run_dir().join("nodes/n1/pid")).unwrap();
    let config = std::fs::read_to_string(flock.run_dir().join("nodes/n1/node.toml")).unwrap();
    let other = config
        .replace(
            &format!("/var/lib/quelea-dev/{}/n1", flock.name),
            &format!("{}/state", flock.dir.display()),
        )
        .replace(
            &format!("{}/nodes/n1/run", flock.run_dir().display()),
            &format!("{}/run", flock.dir.display()),
        );
    let other = flock.file("node.toml", &other);
    let quelead = std::path::Path::new(crate::support::QUELEA).with_file_name("quelead");
    // In the node's network namespace, where its agent holds the ports.
    let output = std::process::Command::new("nsenter")
        .args(["-t", pid.trim(), "-n"])
        .arg(&quelead)
        .args(["agent", "--config", &other])
        .output()
        .unwrap();
    refused(&output.into(), &["UDP 10.77.0.1:7400", "Address already in use", "another agent"]);

    let copy = flock.dir.join("quelea");
    std::fs::copy(crate::support::QUELEA, &copy).unwrap();
    let output = std::process::Command::new("setpriv")
        .args(["--reuid", "65534", "--regid", "65534", "--clear-groups"])
        .arg(&copy)
        .args(["dev"])
        .output()
        .unwrap();
    refused(&output.into(), &["need root", "sudo"]);
}

#[test]
fn an_oversized_file_is_refused_with_its_limit() {
    let flock = Flock::up("oversized", 1);
    for name in ["big.toml", "big.yaml", "big.env"] {
        std::fs::File::create(flock.path(name)).unwrap().set_len(3 << 30).unwrap();
    }
    flock.file("list.toml", &format!("app = [{}]", "1,".repeat(5 << 20)));
    flock.file("include.yaml", "include: [big.yaml]\n");
    flock.file("env.yaml", "services: { a: { image: hello, env_file: big.env } }\n");
    let lines = "plan big.toml; plan big.yaml; plan list.toml; plan -; convert include.yaml; \
        convert env.yaml; convert env.yaml --env-file /dev/zero; rack apply /dev/zero; \
        ingress set --acme-ca /dev/zero; registry set localhost --ca big.env; secret set a; \
        config set a --from-file big.env; upgrade n1 --kernel big.env --initramfs big.env";
    for line in lines.split("; ") {
        let mut command = flock.command(&Vec::from_iter(line.split(' ')));
        command.current_dir(&flock.dir).stdin(std::fs::File::open("/dev/zero").unwrap());
        let said = CommandOutput::from(command.output().unwrap());
        assert!(said.code == 1 && said.err.contains("is larger than"), "{line}: {}", said.err);
    }
}

#[test]
fn convert_and_its_errors_print_no_password() {
    let flock = Flock::named("passwords");
    let share = |device: &str, options: &str| {
        format!(
            "services: {{ a: {{ image: a, volumes: ['v:/v'] }} }}\nvolumes: {{ v: {{ driver_opts: \
             {{ type: cifs, device: '{device}', o: '{options}' }} }} }}\n"
        )
    };
    let secret = "apiVersion: v1\nkind: Secret\nmetadata: { name: s }\nstringData: { a: hunter2 }\n\
        ---\napiVersion: v1\nkind: Pod\nmetadata: { name: p }\n\
        spec: { containers: [{ name: c, image: a, envFrom: [{ secretRef: { name: s } }] }] }\n";
    for text in [
        &share("//nas/s", "username=ann,password=hunter2"),
        &share("//nas/s", "username=ann,pass=a,,hunter2,ro"),
        &share("//nas/s", "user=ann%hunter2"),
        &share("//nas/s", "ro,password2=hunter2"),
        &share("//ann:hunter2@nas/s", "ro"),
        "services: { a: { build: { context: ., args: { NPM_TOKEN: a hunter2 } } } }\n",
        secret,
    ] {
        let file = flock.file("in.yaml", text);
        assert!(flock.ok(&["convert", &file, "--show-secrets"]).contains("hunter2"), "{text}");
        for format in ["table", "json"] {
            let said = flock.say(&["convert", &file, "-o", format]);
            assert!(said.code == 0 && !format!("{said:?}").contains("hunter2"), "{said:?}");
        }
    }
    let file = flock.file("in.yaml", &share("//nas/s", "password=${A:-hunter2"));
    for line in ["", "A=\"hunter2", "A hunter2", "A=a${!hunter2}", "A!hunter2"] {
        let said = flock.say(&["convert", &file, "--env-file", &flock.file("env", line)]);
        assert!(said.code == 1 && !said.err.contains("hunter2"), "{said:?}");
    }
}

#[test]
fn exec_sees_the_limits_of_its_container_and_two_scales_print_one_list() {
    let flock = Flock::up("exec-cgroup", 1);
    flock.import_tools();
    for app in ["a", "b"] {
        flock.line(&format!("run tools --name {app} -- sleep 999"));
    }
    let cgroups = flock.line("exec a -- cat /proc/self/cgroup");
    assert!(cgroups.lines().any(|line| line == "0::/"), "{cgroups}");
    let outcomes = flock.json(&["scale", "a=0", "b=0", "--detach"]);
    assert_eq!(outcomes.as_array().map(Vec::len), Some(2), "{outcomes}");
}
