//! The workload of `cargo xtask compare`. It reports what a program can observe in its container.
//!
//! It takes orders on an abstract socket named `$PROBE`, which is `SIDE/PROJECT/SERVICE`, so that
//! no container system is asked about itself.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader, IsTerminal as _, Write as _};
use std::net::{TcpListener, TcpStream, ToSocketAddrs as _, UdpSocket};
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::os::unix::net::{SocketAddr, UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Mutex, mpsc};
use std::thread::{sleep, spawn};
use std::time::{Duration, UNIX_EPOCH};
use std::{env, fs, io, process};

use anyhow::{Result, ensure};
use nix::sys::signal::{SigSet, Signal};

type Facts = BTreeMap<String, String>;

/// A name that has not answered by then counts as unreachable.
const CALL_TIMEOUT: Duration = Duration::from_millis(1500);
/// The time from the stop signal to the exit, which makes the order of stops visible.
const LINGER: Duration = Duration::from_millis(300);

static IS_SICK: AtomicBool = AtomicBool::new(false);
/// The connections that wait for the stop signal.
static WATCHERS: Mutex<Vec<UnixStream>> = Mutex::new(Vec::new());
/// What has happened so far, and the connections that get each further line.
static JOURNAL: Mutex<(String, Vec<UnixStream>)> = Mutex::new((String::new(), Vec::new()));
/// A hook takes so long, which shows who waits for it.
const HOOK_TIME: Duration = Duration::from_secs(4);

fn variable(name: &str) -> String {
    env::var(name).unwrap_or_default()
}

fn service() -> String {
    variable("PROBE").rsplit('/').next().unwrap_or_default().to_owned()
}

fn now_ms() -> u128 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_millis()
}

fn read(path: impl AsRef<Path>) -> String {
    fs::read_to_string(path).unwrap_or_else(|error| error.kind().to_string())
}

fn main() -> Result<()> {
    let address = SocketAddr::from_abstract_name(variable("PROBE"))?;
    match env::args().nth(1).as_deref() {
        Some("health") => {
            let mut stream = UnixStream::connect_addr(&address)?;
            writeln!(stream, "health")?;
            ensure!(io::read_to_string(stream)? == "true", "unhealthy");
        }
        Some("hook") => {
            sleep(HOOK_TIME);
            let mut stream = UnixStream::connect_addr(&address)?;
            writeln!(stream, "hook")?;
            io::read_to_string(stream)?;
        }
        Some("job") => {
            sleep(Duration::from_secs(1));
            mark();
        }
        _ => serve(&address)?,
    }
    Ok(())
}

fn serve(address: &SocketAddr) -> Result<()> {
    let signals = SigSet::from_iter([Signal::SIGTERM, Signal::SIGINT, Signal::SIGUSR1]);
    signals.thread_block()?;
    let healthy_ms = now_ms() + variable("PROBE_WARM_UP_MS").parse().unwrap_or(0);
    let start = Facts::from([
        ("@started".into(), now_ms().to_string()),
        ("@healthy".into(), healthy_ms.to_string()),
        ("start.files".into(), listing(Path::new("/m/job"))),
    ]);
    record(&format!("starts with {}", listing(Path::new("/m/e"))));
    spawn(move || warm_up(healthy_ms));
    if let Ok(port) = variable("PROBE_HOOK_PORT").parse() {
        let hooks = TcpListener::bind(("0.0.0.0", port))?;
        spawn(move || hooks.incoming().flatten().for_each(|it| drop(answer_hook(&it))));
    }
    let port = ("0.0.0.0", variable("PROBE_PORT").parse().unwrap_or(80));
    if let (Ok(tcp), Ok(udp)) = (TcpListener::bind(port), UdpSocket::bind(port)) {
        spawn(move || {
            tcp.incoming().flatten().for_each(|mut it| drop(write!(it, "{}", service())))
        });
        spawn(move || {
            while let Ok((_, client)) = udp.recv_from(&mut [0]) {
                let _ = udp.send_to(service().as_bytes(), client);
            }
        });
    }
    let orders = UnixListener::bind_addr(address)?;
    spawn(move || {
        for stream in orders.incoming().flatten() {
            let start = start.clone();
            spawn(move || obey(stream, start, healthy_ms));
        }
    });
    let signal = signals.wait()?;
    record(&format!("gets {signal}"));
    for mut watcher in WATCHERS.lock().iter().flat_map(|all| all.iter()) {
        write!(watcher, "{signal} {}", now_ms())?;
    }
    sleep(variable("PROBE_LINGER_MS").parse().map_or(LINGER, Duration::from_millis));
    for mut watcher in WATCHERS.lock().iter().flat_map(|all| all.iter()) {
        write!(watcher, " {}", now_ms())?;
    }
    record("exits");
    Ok(())
}

/// The container's name is its service and the ordinal of its pod.
fn record(what: &str) {
    let host = read("/proc/sys/kernel/hostname");
    let ordinal = host.trim().rsplit('-').next().unwrap_or_default();
    let line = format!("{} {}{ordinal} {what}\n", now_ms(), service());
    if let Ok(mut journal) = JOURNAL.lock() {
        journal.0 += &line;
        journal.1.retain_mut(|reader| reader.write_all(line.as_bytes()).is_ok());
    }
}

/// Records the families of each name's addresses shortly before it becomes ready.
fn warm_up(healthy_ms: u128) {
    let rest = || Duration::from_millis(healthy_ms.saturating_sub(now_ms()) as u64);
    if rest().is_zero() {
        return;
    }
    sleep(rest() * 3 / 4);
    let host = read("/proc/sys/kernel/hostname");
    for name in variable("PROBE_NAMES").split_whitespace() {
        let found = (name.replace("OWN", host.trim()), 0).to_socket_addrs();
        let families = found.into_iter().flatten().map(|it| if it.is_ipv4() { 4 } else { 6 });
        record(&format!("resolves {name} to {:?}", Vec::from_iter(families)));
    }
    sleep(rest());
    record("is ready");
}

fn answer_hook(mut stream: &TcpStream) -> io::Result<()> {
    let lines = BufReader::new(stream).lines().map_while(Result::ok);
    let head = Vec::from_iter(lines.take_while(|line| !line.is_empty()));
    sleep(HOOK_TIME);
    let path = head.first().and_then(|line| line.split(' ').nth(1));
    record(&format!("answers {}", path.unwrap_or_default()));
    stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")
}

fn obey(mut stream: UnixStream, mut facts: Facts, healthy_ms: u128) -> Result<()> {
    let mut order = String::new();
    BufReader::new(&stream).read_line(&mut order)?;
    match Vec::from_iter(order.split_whitespace()).as_slice() {
        ["health"] => write!(stream, "{}", now_ms() >= healthy_ms && !IS_SICK.load(Relaxed))?,
        ["sicken"] => IS_SICK.store(true, Relaxed),
        ["exit", code] => process::exit(code.parse()?),
        ["mark"] => mark(),
        ["hook"] => record("has run its hook"),
        ["fill", dir] => {
            record("writes too much");
            fs::write(Path::new(dir).join("large"), vec![1; 40 << 20])?;
        }
        ["state"] => write!(stream, "{} {}", variable("PROBE_VERSION"), now_ms() > healthy_ms)?,
        ["journal"] => {
            if let Ok(mut journal) = JOURNAL.lock() {
                stream.write_all(journal.0.as_bytes())?;
                journal.1.push(stream);
            }
        }
        ["watch"] => drop(WATCHERS.lock().map(|mut all| all.push(stream))),
        ["look", names @ ..] => {
            describe_process(&mut facts)?;
            paths().iter().for_each(|path| drop(describe_path(path, &mut facts)));
            call(names, &mut facts);
            stream.write_all(&serde_json::to_vec(&facts)?)?;
        }
        _ => {}
    }
    Ok(())
}

fn describe_process(facts: &mut Facts) -> Result<()> {
    let mut add = |name: &str, value: &str| {
        facts.insert(name.into(), Vec::from_iter(value.split_whitespace()).join(" "));
    };
    add("arguments", &format!("{:?}", Vec::from_iter(env::args())));
    add("directory", &env::current_dir()?.to_string_lossy());
    add(&format!("is-pid-1{}", variable("PROBE_INIT")), &(process::id() == 1).to_string());
    for (name, value) in env::vars() {
        if !["PROBE", "QUELEA_", "KUBERNETES_", "HOSTNAME"].iter().any(|it| name.starts_with(it)) {
            add(&format!("variable.{name}"), &format!("{value:?}"));
        }
    }
    for (name, value) in read("/proc/self/status").lines().filter_map(|it| it.split_once(':')) {
        // It makes no difference whether the primary group is also a supplementary one.
        if name == "Gid" || name == "Groups" {
            value.split_whitespace().for_each(|id| add(&format!("group.{id}"), "yes"));
        }
        if ["Uid", "Gid", "Umask", "NoNewPrivs", "Seccomp"].contains(&name) {
            add(&format!("status.{name}"), value);
        } else if name == "CapEff" {
            let bits = u64::from_str_radix(value.trim(), 16)?;
            (0..64)
                .filter(|it| bits >> it & 1 == 1)
                .for_each(|it| add(&format!("capability.{it}"), "yes"));
        }
    }
    // The limits that a file does not set are those of the peer's daemon.
    for line in read("/proc/self/limits").lines().filter(|_| env::var("PROBE_LIMITS").is_ok()) {
        line.strip_prefix("Max open files").into_iter().for_each(|it| add("limit.nofile", it));
    }
    add("oom-score", &read("/proc/self/oom_score_adj"));
    add("sysctl", &read("/proc/sys/net/ipv4/ip_local_port_range"));
    // Each system has its own default.
    let name = read("/proc/sys/kernel/hostname");
    add("hostname", if name.contains("custom") { &name } else { "" });
    let hosts = read("/etc/hosts");
    let mut names =
        Vec::from_iter(hosts.split_whitespace().filter(|it| it.contains("custom.test")));
    names.dedup();
    add("hosts", &names.join(" "));
    add(
        "resolver",
        &["custom", "rotate"].map(|it| read("/etc/resolv.conf").contains(it).to_string()).join(" "),
    );
    let is_pipe = fs::metadata("/proc/self/fd/0").is_ok_and(|it| it.file_type().is_fifo());
    add("stdin", &format!("terminal={} pipe={is_pipe}", io::stdin().is_terminal()));
    let is_server = |it: &PathBuf| {
        read(it.join("cmdline")).split('\0').nth(1).is_some_and(|it| it != "health")
            && read(it.join("comm")) == "probe\n"
    };
    let processes = entries(Path::new("/proc")).into_iter().filter(|it| !it.is_symlink());
    add("visible-probes", &processes.filter(is_server).count().to_string());
    Ok(())
}

/// Without the hidden directories that Kubernetes keeps beside mounted files.
fn entries(dir: &Path) -> Vec<PathBuf> {
    let all = fs::read_dir(dir).into_iter().flatten().flatten();
    let shown = all.filter(|it| !it.file_name().to_string_lossy().starts_with('.'));
    let mut paths = Vec::from_iter(shown.map(|it| it.path()));
    paths.sort();
    paths
}

fn listing(dir: &Path) -> String {
    format!("{:?}", Vec::from_iter(entries(dir).iter().filter_map(|it| it.file_name())))
}

/// The cases mount below /m.
fn paths() -> Vec<PathBuf> {
    let below = ["/m", "/m/files", "/run/secrets"].map(|dir| entries(Path::new(dir)));
    below.into_iter().flatten().chain(["/tmp".into(), "/dev/shm".into()]).collect()
}

/// Leaves a file wherever it can, which shows who writes and who shares a directory.
fn mark() {
    for dir in paths() {
        let _ = fs::write(dir.join(format!("by-{}", service())), "");
    }
}

fn describe_path(path: &Path, facts: &mut Facts) -> io::Result<()> {
    let (file, name) = (path.metadata()?, path.display().to_string());
    let mut add = |aspect: &str, value: String| facts.insert(format!("{name}.{aspect}"), value);
    add("owner", format!("{}:{}", file.uid(), file.gid()));
    add("mode", format!("{:o}", file.mode() & 0o7777));
    if !file.is_dir() {
        add("content", read(path));
        add("writable", fs::File::options().append(true).open(path).is_ok().to_string());
        return Ok(());
    }
    add("files", listing(path));
    let mounts = read("/proc/self/mounts");
    let mount =
        mounts.lines().filter_map(|it| it.split_once(&format!(" {name} tmpfs rw"))).next_back();
    if let Some((_, options)) = mount {
        let size = options.split([',', ' ']).find_map(|it| it.strip_prefix("size="));
        add("tmpfs-size", size.unwrap_or("half of the memory").into());
    }
    Ok(())
}

/// Notes which service answers at each name.
fn call(names: &[&str], facts: &mut Facts) {
    let (sender, receiver) = mpsc::channel();
    for name in names.iter().map(|name| (*name).to_owned()) {
        let sender = sender.clone();
        spawn(move || {
            let address = (&*name, 80).to_socket_addrs().ok()?.find(|it| it.is_ipv4())?;
            let answer =
                io::read_to_string(TcpStream::connect_timeout(&address, CALL_TIMEOUT).ok()?);
            sender.send((format!("call.{name}"), answer.ok()?)).ok()
        });
    }
    drop(sender);
    facts.extend(std::iter::from_fn(|| receiver.recv_timeout(CALL_TIMEOUT).ok()));
}
