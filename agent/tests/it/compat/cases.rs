//! The cases: images, their options for podman and for a spec, and their scripts.
//!
//! Each line of output is a behaviour: its first word is the name, and the rest is compared. Its
//! full name is `<group>/<case>/<name>`.

use std::fs;
use std::os::unix::fs::{PermissionsExt as _, chown, symlink};
use std::path::Path;

#[derive(Clone, Default)]
pub(crate) struct Case {
    /// `<group>/<case>`.
    pub name: &'static str,
    pub user: &'static str,
    pub workdir: &'static str,
    pub entrypoint: Vec<String>,
    pub cmd: Vec<String>,
    pub env: Vec<String>,
    /// The image's `VOLUME` directories.
    pub volumes: Vec<String>,
    /// Options of `podman run`, and the arguments behind the image.
    pub podman: Vec<String>,
    pub podman_args: Vec<String>,
    /// The equivalent lines in and above `[[container]]`.
    pub spec: String,
    pub top: &'static str,
    /// It has a terminal.
    pub terminal: bool,
}

fn strings(words: &[&str]) -> Vec<String> {
    words.iter().map(|word| (*word).to_owned()).collect()
}

/// A container that runs a script of `sh`.
pub(crate) fn script(name: &'static str, script: &str) -> Case {
    Case { name, entrypoint: strings(&["/bin/sh", "-c", script]), ..Case::default() }
}

impl Case {
    fn ask(mut self, podman: &[&str], spec: &str) -> Self {
        self.podman = strings(podman);
        self.spec = spec.to_owned();
        self
    }
}

/// The image: busybox in a root as Debian lays it out, and files of every kind.
pub(crate) fn fill(root: &Path) -> std::io::Result<()> {
    for dir in [
        "usr/bin",
        "usr/lib",
        "etc",
        "run",
        "var/lib",
        "tmp",
        "srv/www",
        "home/app",
        "root",
        "opt/bin",
        "files/dir",
        "target/deep",
    ] {
        fs::create_dir_all(root.join(dir))?;
    }
    fs::copy("/usr/bin/busybox", root.join("usr/bin/busybox"))?;
    let applets = "[ awk basename cat chmod chown chroot cp cut date dd df dirname du echo env expr false find grep head hostname id ip kill \
        link ln ls md5sum mkdir mkfifo mknod mktemp mount mv nc od printf ps pwd readlink realpath rm rmdir sed seq setsid sh sha256sum sleep \
        sort stat stty su sync tail tar test touch tr true truncate tty umount uname uniq wc whoami xargs";
    for applet in applets.split_whitespace() {
        symlink("busybox", root.join("usr/bin").join(applet))?;
    }
    symlink("usr/bin", root.join("bin"))?;
    symlink("usr/bin", root.join("sbin"))?;
    symlink("/run", root.join("var/run"))?;
    symlink("/target", root.join("link"))?;
    symlink("target/deep", root.join("relative"))?;
    symlink("/target/file", root.join("etc/linked.conf"))?;
    symlink("/srv/www", root.join("www"))?;
    let file = |path: &str, text: &str, mode: u32| {
        fs::write(root.join(path), text)?;
        fs::set_permissions(root.join(path), fs::Permissions::from_mode(mode))
    };
    file(
        "etc/passwd",
        "root:x:0:0:root:/root:/bin/sh\nweb:x:33:33:web:/var/www:/bin/false\napp:x:1001:1001:app:/home/app:/bin/sh\nnohome:x:1002:1002:::\nnobody:x:65534:65534:nobody:/nonexistent:/bin/false\n",
        0o644,
    )?;
    file(
        "etc/group",
        "root:x:0:\nstaff:x:50:app\naudio:x:29:web,app\nweb:x:33:\napp:x:1001:\nnogroup:x:65534:\n",
        0o644,
    )?;
    file("target/file", "of the image\n", 0o644)?;
    let show = "#!/bin/sh\necho count $#\nn=0\nfor a in \"$@\"; do n=$((n+1)); printf 'arg%d <%s>\\n' $n \"$(printf %s \"$a\" | tr '\\n' '~')\"; done\n";
    file("usr/bin/show", show, 0o755)?;
    file("opt/bin/other", show, 0o755)?;
    file("srv/www/here", show, 0o755)?;
    file("usr/bin/plain", "echo plain\n", 0o755)?;
    file("usr/bin/crlf", "#!/bin/sh\r\necho crlf\r\n", 0o755)?;
    file("usr/bin/lost", "#!/bin/nothing\n", 0o755)?;
    file("usr/bin/dull", "#!/bin/sh\necho dull\n", 0o644)?;
    file("usr/bin/optioned", "#!/bin/sh -e\nfalse\necho went on\n", 0o755)?;
    file("usr/bin/nested", "#!/usr/bin/show one two\n", 0o755)?;
    file("files/secret", "for root\n", 0o600)?;
    file("files/closed", "for nobody\n", 0o000)?;
    file("files/of-app", "its own\n", 0o600)?;
    chown(root.join("files/of-app"), Some(1001), Some(1001))?;
    chown(root.join("home/app"), Some(1001), Some(1001))?;
    fs::hard_link(root.join("target/file"), root.join("files/hard"))?;
    symlink("loop", root.join("files/loop"))?;
    symlink("/nowhere", root.join("files/dangling"))?;
    file("files/größe", "utf-8\n", 0o644)?;
    file(&format!("files/{}", "n".repeat(200)), "long\n", 0o644)?;
    fs::set_permissions(root.join("tmp"), fs::Permissions::from_mode(0o1777))?;
    let zones = root.join("usr/share/zoneinfo");
    fs::create_dir_all(zones.join("Europe"))?;
    // A minimal TZif file, version 1, of one zone at UTC+2.
    let mut zone = b"TZif".to_vec();
    zone.extend([0; 16]);
    for count in [0u32, 0, 0, 0, 1, 4] {
        zone.extend(count.to_be_bytes());
    }
    zone.extend(7200i32.to_be_bytes());
    zone.extend([0, 0]);
    zone.extend(b"EET\0");
    fs::write(zones.join("Europe/Testing"), zone)?;
    Ok(())
}

const IDS: &str = "echo uid $(id -u); echo gid $(id -g); echo groups $(id -G | tr ' ' '\\n' | sort -nu); echo home \"$HOME\"";
const PLACE: &str = "echo pwd $(pwd); echo physical $(pwd -P); echo mode $(stat -c %a .); touch x 2>/dev/null; echo writable $?";

fn users(list: &mut Vec<Case>) {
    for (name, user) in [
        ("users/none", ""),
        ("users/root", "root"),
        ("users/name", "app"),
        ("users/number", "1001"),
        ("users/name-group", "app:staff"),
        ("users/numbers", "1001:50"),
        ("users/unknown", "1234"),
        ("users/unknown-group", "1234:5678"),
        ("users/name-number", "app:5678"),
        ("users/no-shell", "web"),
        ("users/nobody", "nobody"),
    ] {
        list.push(Case { user, ..script(name, IDS) });
    }
    list.push(
        Case { user: "app", ..script("users/asked", IDS) }
            .ask(&["--user", "web:audio"], "user = \"web:audio\""),
    );
    list.push(
        Case { user: "app", ..script("users/back-to-root", IDS) }
            .ask(&["--user", "0"], "user = \"0\""),
    );
    list.push(Case { user: "ghost", ..script("users/missing", IDS) });
    let home = "echo home \"$HOME\"; cd ~ 2>/dev/null; echo reached $? $(pwd)";
    list.push(Case { user: "app", ..script("home/user", home) });
    list.push(Case { user: "nohome", ..script("home/without", home) });
    list.push(Case { user: "web", ..script("home/missing", home) });
    list.push(Case { user: "app", env: strings(&["HOME=/srv"]), ..script("home/of-image", home) });
    list.push(
        Case { user: "app", ..script("home/asked", home) }
            .ask(&["--env", "HOME=/opt"], "env = { HOME = \"/opt\" }"),
    );
}

fn workdirs(list: &mut Vec<Case>) {
    for (name, workdir) in [
        ("workdir/none", ""),
        ("workdir/there", "/srv/www"),
        ("workdir/slash", "/srv/www/"),
        ("workdir/new", "/new/deep"),
        ("workdir/link", "/www"),
        ("workdir/link-absolute", "/var/run"),
    ] {
        list.push(Case { workdir, ..script(name, PLACE) });
    }
    list.push(
        Case { workdir: "/srv", ..script("workdir/asked", PLACE) }
            .ask(&["--workdir", "/opt"], "workdir = \"/opt\""),
    );
    list.push(Case { workdir: "/home/app", user: "app", ..script("workdir/of-user", PLACE) });
    list.push(Case { workdir: "/files/secret", ..script("workdir/file", PLACE) });
}

fn entrypoints(list: &mut Vec<Case>) {
    let case = |name, entrypoint: &[&str], cmd: &[&str]| Case {
        name,
        entrypoint: strings(entrypoint),
        cmd: strings(cmd),
        ..Case::default()
    };
    list.push(case("entrypoint/both", &["/usr/bin/show", "a"], &["b", "c"]));
    list.push(case("entrypoint/cmd", &[], &["/usr/bin/show", "x"]));
    list.push(case("entrypoint/shell", &["/bin/sh", "-c", "show one 'two three'"], &["ignored"]));
    list.push(case("entrypoint/path", &["show"], &["x"]));
    list.push(Case {
        env: strings(&["PATH=/opt/bin:/usr/bin"]),
        ..case("entrypoint/own-path", &["other"], &["x"])
    });
    list.push(Case { workdir: "/srv/www", ..case("entrypoint/relative", &["./here"], &["x"]) });
    list.push(case(
        "entrypoint/odd",
        &["show", "", " a  b ", "it's \"so\"", "*", "$HOME", "two\nlines", "größe", "--", "-x"],
        &[],
    ));
    list.push(case("entrypoint/interpreter", &["/usr/bin/nested"], &["x"]));
    list.push(case("entrypoint/option", &["/usr/bin/optioned"], &[]));
    let mut args =
        case("entrypoint/args", &["show", "a"], &["b"]).ask(&[], "args = [\"c\", \"d\"]");
    args.podman_args = strings(&["c", "d"]);
    list.push(args);
    let mut command = case("entrypoint/command", &["false"], &["b"]);
    command = command.ask(&["--entrypoint", "[\"show\",\"e\"]"], "command = [\"show\", \"e\"]");
    list.push(command);
    for (name, program) in [
        ("entrypoint/missing", "/usr/bin/nothing"),
        ("entrypoint/nowhere", "nothing"),
        ("entrypoint/directory", "/usr/bin"),
        ("entrypoint/mode", "/usr/bin/dull"),
        ("entrypoint/no-interpreter", "/usr/bin/lost"),
        ("entrypoint/crlf", "/usr/bin/crlf"),
        ("entrypoint/no-shebang", "/usr/bin/plain"),
    ] {
        list.push(case(name, &[program], &[]));
    }
}

const CAPS: &str =
    "for c in Inh Prm Eff Bnd Amb; do echo Cap$c $(grep Cap$c /proc/self/status | cut -f2); done";
const RIGHTS: &str = "t() { n=$1; shift; \"$@\" >/dev/null 2>&1; echo $n $?; }; cd /tmp; touch f; t chown chown 5:5 f; t read-closed cat /files/closed; \
    t chmod chmod 600 f; t mknod mknod d c 1 3; t mount mount -t tmpfs none /srv; t chroot chroot / true; \
    t hostname hostname other; t low-port timeout 0.1 nc -l -p 80; t setuid su app -c true; t kill kill -0 1; t date date -s 2020-01-01; \
    t link ip link set lo mtu 1400; t write-proc sh -c 'echo 1 > /proc/sys/net/ipv4/ip_forward'";

fn capabilities(list: &mut Vec<Case>) {
    list.push(script("caps/default", CAPS));
    list.push(script("caps/compat", CAPS).ask(&[], "profile = \"compat\""));
    list.push(Case { user: "app", ..script("caps/user", CAPS) }.ask(&[], "profile = \"compat\""));
    list.push(script("caps/none", CAPS).ask(&["--cap-drop", "all"], "caps = []"));
    let two = "caps = [\"NET_ADMIN\", \"NET_RAW\"]";
    list.push(
        script("caps/two", CAPS).ask(&["--cap-drop", "all", "--cap-add", "NET_ADMIN,NET_RAW"], two),
    );
    list.push(script("rights/root", RIGHTS).ask(&[], "profile = \"compat\""));
    list.push(
        Case { user: "app", ..script("rights/user", RIGHTS) }.ask(&[], "profile = \"compat\""),
    );
    list.push(script("rights/none", RIGHTS).ask(&["--cap-drop", "all"], "caps = []"));
    list.push(
        script("rights/network", "ip link set lo mtu 1400; echo mtu $?; cat /sys/class/net/lo/mtu")
            .ask(&["--cap-drop", "all", "--cap-add", "NET_ADMIN,NET_RAW"], two),
    );
}

fn limits(list: &mut Vec<Case>) {
    let limits = "for l in 'open files' 'core file size' 'stack size' 'locked memory' 'file size' 'address space' 'cpu time' 'data size' \
        'nice priority' 'realtime priority' 'file locks' 'msgqueue size'; do \
        echo \"$l\" | tr ' \\n' '-\\n' | tr '\\n' ' '; grep -i \"max $l\" /proc/self/limits | cut -c27-66 | tr -s ' '; done";
    list.push(script("limits/default", limits));
    let podman = [
        "--ulimit",
        "nofile=100:200",
        "--ulimit",
        "core=0:0",
        "--ulimit",
        "stack=4194304:8388608",
        "--ulimit",
        "fsize=1048576:1048576",
    ];
    let spec = "rlimits = { nofile = \"100:200\", core = 0, stack = \"4194304:8388608\", fsize = 1048576 }";
    list.push(script("limits/asked", limits).ask(&podman, spec));
    let felt = "dd if=/dev/zero of=/tmp/x bs=1M count=2 2>/dev/null; echo size $(stat -c %s /tmp/x); ulimit -n 150; echo raised $?; ulimit -n 300 2>/dev/null; echo beyond $?";
    list.push(script("limits/felt", felt).ask(&podman, spec));
    list.push(script("limits/shm", "df -k /dev/shm | tail -1 | awk '{print \"kib\", $2}'; echo mode $(stat -c %a /dev/shm); touch /dev/shm/x; echo writable $?"));
}

fn signals(list: &mut Vec<Case>) {
    for (name, signal) in [
        ("signals/term", "TERM"),
        ("signals/int", "INT"),
        ("signals/hup", "HUP"),
        ("signals/kill", "KILL"),
        ("signals/usr1", "USR1"),
        ("signals/pipe", "PIPE"),
        ("signals/segv", "SEGV"),
        ("signals/alrm", "ALRM"),
    ] {
        list.push(script(name, &format!("sh -c 'kill -{signal} $$'; echo code $?")));
    }
    let masks = "for m in SigBlk SigIgn SigCgt; do echo $m $(grep $m /proc/self/status | cut -f2 | tail -c 8); done";
    list.push(script("signals/masks", masks));
    list.push(script(
        "signals/trapped",
        "trap 'echo got term; exit 3' TERM; kill -TERM $$; sleep 1; echo went on",
    ));
    list.push(script(
        "signals/to-init",
        "trap 'echo got hup; exit 4' HUP; (sleep 0.05; kill -HUP 1; sleep 1) & wait; echo went on",
    ));
    list.push(script("signals/orphans", "(sleep 0.05 &) ; sleep 0.2; echo zombies $(grep -l 'State:.Z' /proc/[0-9]*/status 2>/dev/null | wc -l)"));
    list.push(script("signals/exit", "exit 42"));
    list.push(script("signals/output-of-init", "echo written > /proc/1/fd/1"));
    list.push(script("signals/pid", "echo pid $$; echo parent $PPID"));
}

fn terminals(list: &mut Vec<Case>) {
    let ask = |case: Case| Case { terminal: true, ..case.ask(&["-t"], "stdin = \"terminal\"") };
    list.push(ask(script("terminal/is", "for n in 0 1 2; do test -t $n; echo fd$n $?; done; echo term $TERM; test -c /dev/tty; echo tty-there $?; (: > /dev/tty) 2>/dev/null; echo tty-opens $?")));
    list.push(ask(script("terminal/name", "echo name $(tty); echo mode $(stat -c %a $(tty)); echo owner $(stat -c %u $(tty)); test -c /dev/console; echo console $?")));
    list.push(Case { user: "app", ..ask(script("terminal/user", "echo owner $(stat -c %u $(tty)); (: > /dev/tty) 2>/dev/null; echo opens $?; (: > $(tty)) 2>/dev/null; echo by-name $?")) });
    list.push(ask(script("terminal/modes", "stty -a | tr ';' '\\n' | grep -E 'intr|quit|erase|eof|susp' | sed 's/ *= */ /; s/^ *//'; stty -a | tr ' ' '\\n' | grep -E '^-?(icanon|isig|echo|opost|onlcr|icrnl)$' | sed 's/^\\(-*\\)\\(.*\\)/\\2 \\1on/'")));
    list.push(script("terminal/without", "for n in 0 1 2; do test -t $n; echo fd$n $?; done; (: > /dev/tty) 2>/dev/null; echo tty-opens $?; head -c 1 | wc -c | sed 's/^ */input /'"));
}

fn mounts(list: &mut Vec<Case>) {
    let look = |path: &str| {
        format!(
            "grep -c \" {path} \" /proc/self/mountinfo | sed 's/^/mounted /'; cd {path}; ls -A | sort | head -3 | tr '\\n' ' ' | sed 's/^/holds /'; echo; echo mode $(stat -c %a .); touch {path}/new; echo writable $?; df -k {path} | tail -1 | awk '{{print \"kib\", $2}}'"
        )
    };
    for (name, asked, real) in [
        ("mounts/plain", "/srv", "/srv"),
        ("mounts/link", "/var/run", "/run"),
        ("mounts/link-relative", "/relative", "/target/deep"),
        ("mounts/below-link", "/link/deep", "/target/deep"),
        ("mounts/new", "/some/where", "/some/where"),
        ("mounts/new-below-link", "/link/new", "/target/new"),
    ] {
        let podman = format!("{asked}:size=1m,mode=1777,notmpcopyup");
        let spec = format!("tmpfs = [{{ path = \"{asked}\", size = \"1Mi\" }}]");
        list.push(script(name, &look(real)).ask(&["--tmpfs", &podman], &spec));
    }
    let both = "tmpfs = [{ path = \"/var/run/app\", size = \"1Mi\" }, { path = \"/run\", size = \"1Mi\" }]";
    let podman = [
        "--tmpfs",
        "/var/run/app:size=1m,mode=1777,notmpcopyup",
        "--tmpfs",
        "/run:size=1m,mode=1777,notmpcopyup",
    ];
    list.push(script("mounts/nested", "echo count $(grep -cE ' /run(/app)? ' /proc/self/mountinfo); touch /run/app/x; echo writable $?").ask(&podman, both));
    let root = "touch /x 2>/dev/null; echo root $?; touch /tmp/x 2>/dev/null; echo tmp $?; touch /dev/shm/x; echo shm $?; touch /run/x 2>/dev/null; echo run $?; echo x > /etc/hosts; echo hosts $?";
    list.push(
        script("mounts/read-only", root)
            .ask(&["--read-only", "--read-only-tmpfs=false"], "read_only = true"),
    );
    list.push(script("mounts/hosts", "echo '10.0.0.9 db' >> /etc/hosts; echo added $?; grep -c db /etc/hosts | sed 's/^/lines /'; grep -c localhost /etc/hosts | awk '{print \"localhost\", ($1 > 0)}'"));
    let mut hosts =
        script("mounts/extra-hosts", "grep -w db /etc/hosts | tr '\\t' ' ' | sed 's/^/entry /'")
            .ask(&["--add-host", "db:10.0.0.9"], "");
    hosts.top = "hosts = { db = \"10.0.0.9\" }";
    list.push(hosts);
}

fn files(list: &mut Vec<Case>) {
    let kinds = "cd /files; cat hard | sed 's/^/hard /'; echo links $(stat -c %h hard); cat loop 2>/dev/null; echo loop $?; cat dangling 2>/dev/null; echo dangling $?; \
        cat größe | sed 's/^/utf8 /'; cat n*n | sed 's/^/long /'; cat secret >/dev/null 2>&1; echo secret $?; cat of-app >/dev/null 2>&1; echo of-app $?; echo owner $(stat -c %u of-app); \
        cat closed >/dev/null 2>&1; echo closed $?; echo entries $(ls | wc -l)";
    list.push(script("files/root", kinds).ask(&[], ""));
    list.push(Case { user: "app", ..script("files/user", kinds) });
    let writes = "cd /tmp; mkfifo p; echo fifo $?; ln -s /etc s; echo symlink $?; echo x > f; ln f h; echo hardlink $(stat -c %h f); mv /files/dir /files/moved; echo move-dir $?; \
        rm /files/hard; echo remove $?; ls /files/hard 2>/dev/null; echo gone $?; truncate -s 1G sparse; echo sparse $? $(du -k sparse | cut -f1); chmod 4755 f; echo setuid $(stat -c %a f); \
        echo more >> /target/file; cat /target/file | wc -l | sed 's/^ */lines /'; mktemp -d > /dev/null; echo mktemp $?; echo umask $(umask); cp /usr/bin/busybox busybox; ./busybox true; echo run-copied $?";
    list.push(script("files/writes", writes));
    let scripts = "t() { n=$1; shift; out=$(\"$@\" 2>/dev/null); echo $n $? $out; }; t shebang show a; t option optioned; t nested nested x; t plain plain; t crlf crlf; t lost lost; t dull dull; t stdin sh -s < /usr/bin/plain";
    list.push(script("files/scripts", scripts));
    let tree = "echo root $(stat -c '%a %u %g' /); echo dev $(stat -c %a /dev); for f in null zero full random urandom tty; do echo $f $(stat -c '%t:%T %a' /dev/$f); done; \
        for l in fd stdin stdout stderr ptmx; do echo $l $(readlink /dev/$l); done; echo proc $(ls -d /proc/self/ns | wc -l); echo sys $(ls -d /sys/class/net | wc -l); \
        echo one-device $(du -s /usr | cut -f1) $(du -sx /usr | cut -f1) | awk '{print $1, ($2 == $3)}'";
    list.push(script("files/tree", tree));
}

fn zones(list: &mut Vec<Case>) {
    let show = "echo name $(date +%Z); echo hour $(date -d @0 +%H); echo offset $(date +%z); echo tz \"$TZ\"";
    list.push(script("zones/none", show));
    for (name, zone) in [
        ("zones/posix", "CET-1CEST,M3.5.0,M10.5.0/3"),
        ("zones/file", "Europe/Testing"),
        ("zones/colon", ":Europe/Testing"),
        ("zones/unknown", "Mars/Base"),
        ("zones/empty", ""),
    ] {
        list.push(Case { env: vec![format!("TZ={zone}")], ..script(name, show) });
    }
    list.push(
        Case { env: strings(&["TZ=UTC"]), ..script("zones/asked", show) }
            .ask(&["--env", "TZ=Europe/Testing"], "env = { TZ = \"Europe/Testing\" }"),
    );
    list.push(script("zones/localtime", "ln -sf /usr/share/zoneinfo/Europe/Testing /etc/localtime; echo name $(date +%Z); echo hour $(date -d @0 +%H)"));
}

fn environments(list: &mut Vec<Case>) {
    // Variables that a runtime adds are not compared.
    let sum = "env | grep '^V' | sort | sha256sum | cut -c1-16 | sed 's/^/sum /'; echo count $(env | grep -c '^V')";
    let many = |n: usize, value: usize| {
        (0..n).map(|i| format!("V{i}={}", "x".repeat(value))).collect::<Vec<_>>()
    };
    list.push(Case { env: many(1_000, 20), ..script("env/many", sum) });
    list.push(Case { env: many(1, 100_000), ..script("env/long", sum) });
    list.push(Case { env: many(20, 50_000), ..script("env/large", sum) });
    let odd = [
        "V=a=b=c",
        "VE=",
        "VS= x  y ",
        "VQ='\"$x`",
        "VU=größe",
        "V.dot=1",
        "V-dash=2",
        "VL=two\nlines",
        "VT=\ttab",
    ];
    list.push(Case { env: strings(&odd), ..script("env/odd", "for v in V VE VS VQ VU; do eval \"echo \\\"$v <\\$$v>\\\"\"; done; env | grep -cE '^V[.-]' | sed 's/^/names /'; printf %s \"$VL\" | wc -l | sed 's/^ */newlines /'; printf %s \"$VT\" | od -An -tx1 | sed 's/^/bytes/'") });
    list.push(Case {
        env: strings(&["V=1", "V=2"]),
        ..script("env/twice", "echo value $V; echo count $(env | grep -c ^V=)")
    });
    list.push(
        Case {
            env: strings(&["V=image", "W=image"]),
            ..script("env/asked", "echo V $V; echo W $W")
        }
        .ask(&["--env", "V=asked"], "env = { V = \"asked\" }"),
    );
    list.push(script(
        "env/path",
        "echo path $PATH; echo hostname $(test \"$HOSTNAME\" = \"$(hostname)\"; echo $?)",
    ));
    list.push(Case {
        env: strings(&["PATH=/opt/bin"]),
        ..script("env/own-path", "echo path $PATH")
    });
}

pub(crate) fn all() -> Vec<Case> {
    let mut list = Vec::new();
    for group in [
        users,
        workdirs,
        entrypoints,
        capabilities,
        limits,
        signals,
        terminals,
        mounts,
        files,
        zones,
        environments,
    ] {
        group(&mut list);
    }
    list
}
