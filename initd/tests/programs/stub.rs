//! The program for the tests of PID 1. It acts as PID 1, or as a stub agent whose mode is an
//! argument.

use std::io::Write as _;

fn main() {
    let args: Vec<String> = std::env::args().collect();
    if let Some(code) = initd::machine::personality(args.iter().map(AsRef::as_ref)) {
        std::process::exit(code);
    }
    // In a container it is PID 1 as well, under another name.
    let machine_init = std::process::id() == 1 && args.first().is_some_and(|me| me == "/init");
    if machine_init && args.get(1).is_none_or(|role| role != "init") {
        std::process::exit(machine(args.get(1).map_or("speaks", String::as_str)));
    }
    let word = |i: usize| args.get(i).map_or("", String::as_str);
    let code = match word(1) {
        "init" => {
            let agent = args.get(2..).unwrap_or_default().iter().map(Into::into).collect();
            let mode = initd::init::Mode::Namespace;
            initd::init::main(&initd::init::Config {
                mode,
                agent,
                node_config: None,
                grace_ms: 2000,
                drain_ms: 3000,
                first_message_ms: None,
            })
        }
        "stub-agent" => stub_agent(word(2), std::path::Path::new(word(3)), args.get(4..)),
        "stub-workload" => {
            std::thread::sleep(std::time::Duration::from_secs(600));
            0
        }
        "sleep" => {
            std::thread::sleep(std::time::Duration::from_millis(word(2).parse().unwrap_or(0)));
            0
        }
        "spawn-sleep" => {
            let me = std::env::current_exe().unwrap_or_default();
            let _ = std::process::Command::new(&me).args(["sleep", word(2)]).spawn();
            0
        }
        other => {
            eprintln!("initd-stub: no such command: {other}");
            2
        }
    };
    std::process::exit(code);
}

/// Runs as a machine's PID 1 with a stub agent. The mode follows `--` on the kernel command line.
fn machine(mode: &str) -> i32 {
    let agent = ["/init", "stub-agent", mode, "/run"].iter().map(Into::into).collect();
    initd::init::main(&initd::init::Config {
        mode: initd::init::Mode::Machine,
        agent,
        node_config: None,
        grace_ms: 2000,
        drain_ms: 5000,
        first_message_ms: Some(60_000),
    })
}

/// A line of `/proc/1/status`.
fn rss_of_pid_1() -> String {
    let status = std::fs::read_to_string("/proc/1/status").unwrap_or_default();
    let lines = status.lines().filter(|l| l.starts_with("VmRSS") || l.starts_with("RssAnon"));
    lines.map(|l| l.split_whitespace().collect::<Vec<_>>().join(" ")).collect::<Vec<_>>().join(", ")
}

/// Uses the link to PID 1 like an agent and records what it receives. The modes: `speaks`, `deaf`
/// (never drains), `late` (like `deaf`, but silent until the file `speak` exists), `hangs` (sends
/// one message), `powers` (requests a shutdown), `stages` and `kexecs` (request a kernel that is
/// missing or present).
fn speaking_agent(mode: &str, dir: &std::path::Path, note: &dyn Fn(&str, &str)) -> i32 {
    use initd::init::link::{AgentEnd, ToAgent, ToInit};

    let Ok(Some(link)) = AgentEnd::from_env() else {
        note("told", "no link");
        return 1;
    };
    let log = |message: &ToInit| link.send(message).unwrap_or(false);
    if mode == "late" {
        note("silent", "");
        while !dir.join("speak").exists() {
            std::thread::sleep(std::time::Duration::from_millis(10));
        }
    }
    log(&ToInit::Alive);
    log(&ToInit::Ready);
    match mode {
        "late" => note("spoken", ""),
        "powers" => _ = log(&ToInit::Power(initd::machine::Power::Off)),
        "stages" => _ = log(&ToInit::Kexec("/nonexistent".into())),
        "kexecs" => _ = log(&ToInit::Kexec("/boot".into())),
        _ => {}
    }
    loop {
        match link.receive() {
            Ok(Some(message)) => {
                note("told", &message.to_string());
                if matches!(message, ToAgent::Drain { .. }) && !["deaf", "late"].contains(&mode) {
                    log(&ToInit::Drained);
                }
            }
            Ok(None) => {
                let mut fds = [rustix::event::PollFd::new(&link, rustix::event::PollFlags::IN)];
                let second = rustix::event::Timespec { tv_sec: 1, tv_nsec: 0 };
                let _ = rustix::event::poll(&mut fds, Some(&second));
                if mode != "hangs" {
                    log(&ToInit::Alive);
                }
                if mode == "measures" {
                    eprintln!("quelea: PID 1: {}", rss_of_pid_1());
                }
            }
            Err(e) => {
                note("told", &e.to_string());
                return 1;
            }
        }
    }
}

/// Creates `rate` orphans per second for PID 1 to reap, and returns their total.
#[allow(unsafe_code)]
fn orphans(rate: u64, seconds: u64) -> u64 {
    const BATCH: u64 = 10;
    let start = std::time::Instant::now();
    for n in 0..rate * seconds / BATCH {
        let due = std::time::Duration::from_micros(n * BATCH * 1_000_000 / rate.max(1));
        std::thread::sleep(due.saturating_sub(start.elapsed()));
        // SAFETY: this process has one thread; the children do nothing but fork and _exit.
        unsafe {
            let middle = libc::fork();
            if middle == 0 {
                for _ in 0..BATCH {
                    if libc::fork() == 0 {
                        libc::_exit(0);
                    }
                }
                libc::_exit(0);
            }
            libc::waitpid(middle, std::ptr::null_mut(), 0);
        }
    }
    rate * seconds / BATCH * BATCH
}

/// A stub agent: records its start, starts a workload once, leaves an orphan, then crashes or keeps
/// running.
fn stub_agent(mode: &str, dir: &std::path::Path, more: Option<&[String]>) -> i32 {
    let me = std::env::current_exe().unwrap_or_default();
    let note = |file: &str, line: &str| {
        let file = std::fs::OpenOptions::new().append(true).create(true).open(dir.join(file));
        let _ = file.and_then(|mut f| writeln!(f, "{line}"));
    };
    if !dir.join("workload").exists() {
        let child = std::process::Command::new(&me).arg("stub-workload").arg(dir).spawn();
        note("workload", &child.map(|c| c.id()).unwrap_or_default().to_string());
    }
    note("agents", &format!("pid={} zombies={}", std::process::id(), zombies()));
    let more = more.unwrap_or_default();
    match mode {
        "speaks" | "deaf" | "late" | "hangs" | "powers" | "stages" | "kexecs" | "measures" => {
            return speaking_agent(mode, dir, &note);
        }
        "panics" if !std::path::Path::new("/var/lib/quelea/pstore").exists() => {
            let _ = std::fs::write("/proc/sysrq-trigger", "c");
        }
        "floods" => {
            let Ok(Some(link)) = initd::init::link::AgentEnd::from_env() else { return 1 };
            note("up", "up");
            loop {
                let _ = link.send(&initd::init::link::ToInit::Alive);
            }
        }
        "crashes" => {
            note("arguments", &more.join(" "));
            if more.is_empty() {
                return 7;
            }
        }
        "orphans" => {
            let seconds = std::env::var("QUELEA_ORPHAN_SECONDS").ok();
            let seconds = seconds.and_then(|s| s.parse().ok()).unwrap_or(10);
            // The first thousand are a warm-up and are not counted.
            orphans(1000, 1);
            note("warm", "warm");
            note("made", &orphans(1000, seconds).to_string());
        }
        _ => {}
    }
    if matches!(mode, "crashes" | "orphans" | "panics") {
        std::thread::sleep(std::time::Duration::from_secs(600));
    }
    if mode == "stays" {
        // The shell records the SIGTERM that ends it.
        let script = "trap 'echo agent >>\"$0/ended\"; exit 0' TERM; echo up >\"$0/up\"; while :; do sleep 1 & wait; done";
        let e = std::os::unix::process::CommandExt::exec(
            std::process::Command::new("sh").args(["-c", script]).arg(dir),
        );
        eprintln!("sh: {e}");
        return 1;
    }
    let _ = std::process::Command::new(&me).args(["spawn-sleep", "1"]).spawn();
    1
}

fn zombies() -> usize {
    std::fs::read_dir("/proc")
        .into_iter()
        .flatten()
        .flatten()
        .filter_map(|e| std::fs::read_to_string(e.path().join("stat")).ok())
        .filter(|s| s.rsplit(')').next().is_some_and(|r| r.trim_start().starts_with('Z')))
        .count()
}
