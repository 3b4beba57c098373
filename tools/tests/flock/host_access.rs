//! Host access with its grant, without it, and with the grant of another namespace.

use std::process::Command;

use testkit::link::get;

use crate::support::{Flock, eventually};

const FILE: &str = "
x-idle: &idle { image: tools, entrypoint: [/bin/sleep, '999'], deploy: &quick { update_config: { monitor: 200ms } } }
services:
  server: { image: hello, network_mode: host, ports: ['8080:8080'], deploy: *quick }
  client: { <<: *idle, extra_hosts: ['node:host-gateway'] }
  monitor: { <<: *idle, pid: host, volumes: ['/:/host:ro'] }
  admin: { <<: *idle, privileged: true }
  clock: { <<: *idle, cap_add: [SYS_TIME] }
";

/// Each service, and a script that succeeds only with its access.
const PROOFS: [(&str, &str); 5] = [
    ("client", "hello get http://node:8080/ || hello get http://${QUELEA_POD_IP%.*}.1:8080/"),
    ("monitor", "case $(cat /proc/*/comm) in *quelead*) ;; *) exit 1; esac"),
    ("monitor", "test -e /host/proc/1 -a -e /host/usr/bin -a ! -w /host/etc"),
    ("admin", "echo 99 >/proc/sys/net/ipv4/ip_default_ttl && : </dev/net/tun"),
    ("clock", "case $(cat /proc/self/status) in *CapEff:?00000000820405fb*) ;; *) exit 1; esac"),
];

fn succeeds(flock: &Flock, app: &str, script: &str) -> bool {
    flock.command(&["exec", app, "--", "sh", "-c", script]).output().unwrap().status.success()
}

#[test]
fn access_takes_a_grant_for_the_namespace_and_a_deployment() {
    let flock = Flock::up("host-access", 2);
    flock.import_tools();
    let file = flock.file("compose.yaml", FILE);
    let check = |project: &str, has_access: bool| {
        for (app, script) in PROOFS {
            assert_eq!(
                succeeds(&flock, &format!("{project}/{app}"), script),
                has_access,
                "{project}: {script}"
            );
        }
    };
    let said = flock.say(&["run", &file, "--project", "ops"]).err;
    assert!(said.contains("grants.namespace.ops.host_access+=pid,rootfs`"), "{said}");
    assert!(flock.line("ps ops/admin").contains("lacks host access: privileged"));
    assert!(flock.line("why ops/server").contains("host_access+=network"));
    flock.refuses("node set n2 grants.host_access+=pid", "one namespace");
    flock.line("node set n2 grants.namespace.ops.host_access+=network,gateway,pid,rootfs,privileged,SYS_TIME");
    check("ops", false);

    eventually("the plan shows it", || {
        flock.say(&["plan", &file, "--project", "ops"]).err.contains("has host access: network")
    });
    flock.ok(&["run", &file, "--project", "ops"]);
    check("ops", true);
    assert!(flock.line("ps ops/monitor -o wide").contains("pid,rootfs"));
    assert!(flock.line("flock audit").contains("with host access: privileged"));
    let answers =
        |node| flock.on_link(|| get(([10, 77, 0, node], 8080).into(), "x").is_ok()).unwrap();
    assert_eq!([1, 2].map(answers), [false, true]);
    assert!(succeeds(&flock, "ops/clock", "hello get http://server:8080/"));
    assert!(!succeeds(&flock, "ops/clock", PROOFS[0].1));

    testkit::output(Command::new("kill").args(["-KILL", &flock.agent_of("n2").unwrap()])).unwrap();
    eventually("the next agent restores both ways", || {
        succeeds(
            &flock,
            "ops/client",
            "hello get http://server:8080/ && hello get http://node:8080/",
        )
    });

    let beside = FILE
        .replace("'8080:8080'", "")
        .replace("{ update_", "{ placement: { constraints: [node.hostname == n2] }, update_");
    flock.ok(&["run", &flock.file("compose.yaml", &beside), "--project", "guest"]);
    check("guest", false);
}

/// Makes an image of this machine's programs, with an ext4 file system in /disk.
const IMAGE: &str = r#"mkdir -p image/bin image/etc image/run image/mnt disk; echo inside >disk/note
    for name in busybox avahi-daemon prometheus-node-exporter; do cp $(which $name) image/bin; done
    ldd image/bin/[ap]* | grep -o '/lib[^ ]*' | sort -u | xargs cp -L --parents -t image
    ln -s busybox image/bin/sh; mkfs.ext4 -q -d disk image/disk 4M
    echo avahi:x:0:0::/:/bin/sh >image/etc/passwd; echo avahi:x:0: >image/etc/group
    printf '[server]\nenable-dbus=no\nhost-name=printer\n' >image/etc/avahi.conf"#;
const PROGRAMS: &str = "
services:
  exporter:
    { image: debian, network_mode: host, pid: host, volumes: ['/:/host:ro,rslave'],
      entrypoint: [prometheus-node-exporter, --path.rootfs=/host] }
  avahi:
    { image: debian, network_mode: host,
      entrypoint: [avahi-daemon, --no-drop-root, --no-chroot, --no-rlimits, -f, /etc/avahi.conf] }
  admin: { image: debian, privileged: true, entrypoint: [busybox, sleep, '999'] }
";

/// Whether a multicast query for printer.local is answered with the node's address.
fn is_announced() -> bool {
    let (socket, mut answer) = (std::net::UdpSocket::bind("10.77.0.254:0").unwrap(), [0; 512]);
    socket.set_read_timeout(Some(std::time::Duration::from_secs(2))).unwrap();
    let query = b"\0\x01\0\0\0\x01\0\0\0\0\0\0\x07printer\x05local\0\0\x01\0\x01";
    socket.send_to(query, "224.0.0.251:5353").unwrap();
    socket.recv(&mut answer).is_ok_and(|length| answer[..length].ends_with(&[10, 77, 0, 1]))
}

#[test]
fn node_exporter_avahi_and_mount_work_only_with_the_grant() {
    let flock = Flock::up("host-programs", 1);
    testkit::output(Command::new("sh").args(["-ec", IMAGE]).current_dir(&flock.dir)).unwrap();
    flock.ok(&["image", "push", &flock.path("image"), "--tag", "debian"]);
    let file = flock.file("compose.yaml", PROGRAMS);
    let observe = |project: &str| {
        let metrics = flock
            .sh_in("link", "curl --noproxy '*' -sm 9 10.77.0.1:9100/metrics")
            .unwrap_or_default();
        let has_root = |line: &str| {
            line.starts_with("node_filesystem_size") && line.contains("mountpoint=\"/\"")
        };
        let mount = "busybox mount -o loop /disk /mnt && busybox grep inside /mnt/note && busybox umount /mnt";
        [
            metrics.contains("device=\"mesh0\"") && metrics.lines().any(has_root),
            flock.on_link(is_announced).unwrap(),
            succeeds(&flock, &format!("{project}/admin"), mount),
        ]
    };
    flock.ok(&["run", &file, "--project", "ops"]);
    assert_eq!(observe("ops"), [false; 3]);
    flock.line("node set n1 grants.namespace.ops.host_access+=network,pid,rootfs,privileged");
    flock.ok(&["run", &file, "--project", "guest"]);
    assert_eq!(observe("guest"), [false; 3]);
    flock.ok(&["run", &file, "--project", "ops"]);
    assert_eq!(observe("ops"), [true; 3]);
}

#[test]
fn api_opens_one_port_of_the_own_node_whatever_the_rules_of_the_app_say() {
    let flock = Flock::up("api-access", 2);
    flock.import_tools();
    let run = |app: &str, access: &str| {
        let spec = format!(
            "app = '{app}'\nallow = {{ from = [], to = [] }}\nplace.require = ['node == n1']\n\
             [[container]]\nname = 'c'\nimage = 'tools'\ncommand = ['/bin/sleep', '999']\n{access}"
        );
        flock.ok(&["run", &flock.file("app.toml", &spec)]);
    };
    flock.line("node set all grants.namespace.ops.host_access+=api");
    eventually("the grant is known", || {
        run("ops/granted", "host_access = ['api']");
        succeeds(&flock, "ops/granted", "test \"$QUELEA_API\" = n1@10.77.0.1:7402")
    });
    run("ops/plain", "");
    run("shop/asking", "host_access = ['api']");

    // The API speaks TLS, so a request in plain HTTP fails, but only after it has connected.
    let is_refused = |app: &str, address: &str| {
        let url = format!("http://{address}/");
        let said = flock.say(&["exec", app, "--", "hello", "get", &url]);
        assert!(!said.err.contains("no replica"), "{}", said.err);
        said.err.contains("cannot connect to")
    };
    let server = crate::trust::beside_n1(&flock, |_| std::net::TcpListener::bind("0.0.0.0:8099"));
    assert!(!is_refused("ops/granted", "10.77.0.1:7402"));
    let passes = |app, to| flock.json(&["flock", "net", "trace", app, to])["passes"] == true;
    assert!(passes("ops/granted", "10.77.0.1:7402"));
    assert!(!passes("ops/granted", "10.77.0.2:7402") && !passes("ops/plain", "10.77.0.1:7402"));
    for (app, address) in [
        ("ops/granted", "10.77.0.1:8099"),
        ("ops/granted", "10.77.0.2:7402"),
        ("ops/plain", "10.77.0.1:7402"),
        ("shop/asking", "10.77.0.1:7402"),
    ] {
        assert!(is_refused(app, address), "{app} reaches {address}");
    }
    drop(server.unwrap());
}
