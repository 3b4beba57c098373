//! The program in the drill's pods: a database that appends numbered writes to its volume.
//!
//! It reports to the drill over a socket, in the lines that `drill::witness` reads. Without that
//! socket, as in a printed script, the lines go to the pod's log.

use std::env;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::net::UnixStream;
use std::process::ExitCode;
use std::thread::sleep;
use std::time::{Duration, UNIX_EPOCH};

const WRITE_INTERVAL: Duration = Duration::from_millis(200);

fn main() -> io::Result<ExitCode> {
    let mode = env::args().nth(1).unwrap_or_default();
    match mode.as_str() {
        "serve" | "one-off" => serve(&mode).map(|()| ExitCode::SUCCESS),
        "show" => {
            println!("{}", versions().join(" "));
            Ok(ExitCode::SUCCESS)
        }
        "stay" => stay(),
        "succeed" => Ok(ExitCode::SUCCESS),
        _ => Ok(ExitCode::FAILURE),
    }
}

/// The versions that this pod has got by variables and by mounted files.
fn versions() -> Vec<String> {
    let variables = ["VERSION", "SETTING"].map(|name| env::var(name).ok());
    let files = ["/site/version", "/app/version"].map(|path| fs::read_to_string(path).ok());
    variables.into_iter().chain(files).flatten().map(|text| text.trim().to_owned()).collect()
}

/// Stays up, unless a version is broken, its database is late, or its volume is poisoned.
fn stay() -> io::Result<ExitCode> {
    let (version, mark) = (env::var("VERSION").unwrap_or_default(), "/data/poison");
    let number = |text: &str| text.parse::<u32>().unwrap_or(0);
    match env::var("DATA").as_deref() {
        Ok("poison") => fs::write(mark, &version)?,
        // Only a later version can read that data.
        _ if fs::read_to_string(mark).is_ok_and(|it| number(&it) < number(&version)) => {
            fs::remove_file(mark)?
        }
        _ => {}
    }
    let not_before_s = env::var("NOT_BEFORE").ok().and_then(|text| text.parse().ok()).unwrap_or(0);
    let is_broken = versions().iter().any(|version| version.ends_with('!'));
    if is_broken || fs::exists(mark)? || now_ns() / 1_000_000_000 < not_before_s {
        return Ok(ExitCode::FAILURE);
    }
    idle()
}

fn now_ns() -> u128 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_nanos()
}

fn idle() -> ! {
    loop {
        std::thread::park();
    }
}

fn serve(mode: &str) -> io::Result<()> {
    let mut witness: Box<dyn Write> = match UnixStream::connect("/witness/socket") {
        Ok(socket) => Box::new(socket),
        Err(_) => Box::new(io::stdout()),
    };
    let mut report = |line: String| witness.write_all((line + "\n").as_bytes());
    let [pod, node, version, volume, dir] =
        ["QUELEA_POD", "QUELEA_NODE", "VERSION", "VOLUME", "DIRECTORY"]
            .map(|name| env::var(name).unwrap_or_else(|_| "-".into()));
    let config =
        ["/settings", "/site/pages/settings"].iter().find_map(|it| fs::read_to_string(it).ok());
    let config = config.or_else(|| env::var("SETTINGS").ok()).unwrap_or_else(|| "0".into());
    let path = format!("{dir}/writes");
    // A staging copy is of interest only beside a writer of the project.
    let pod = match env::var_os("STAGING") {
        None => pod,
        Some(_) if File::open(&path).is_ok_and(|it| it.try_lock().is_err()) => {
            format!("staging-{pod}")
        }
        Some(_) => idle(),
    };
    let (id, config) = (now_ns(), config.trim());
    report(format!("{id} {mode} {pod} {node} {version}/{volume}/{config}"))?;
    if dir == "-" || mode == "one-off" {
        idle();
    }
    fs::write(format!("{dir}/PG_VERSION"), "15\n")?;
    let open = || File::options().create(true).append(true).open(&path);
    // Every writer holds a shared lock, so the exclusive one is free only for the first.
    let lock = open()?;
    let company = match lock.try_lock() {
        Ok(()) => "alone",
        Err(_) => lock.lock_shared().map(|()| "second-writer")?,
    };
    let (at_ns, found) = (now_ns(), fs::read_to_string(&path)?.replace('\n', " "));
    report(format!("{at_ns} open {company} {found}"))?;
    lock.lock_shared()?;
    for number in 1_u64.. {
        // No fsync: a dev node's power cut leaves the page cache alone.
        open()?.write_all(format!("{id}:{number}\n").as_bytes())?;
        report(format!("{} write {number}", now_ns()))?;
        sleep(WRITE_INTERVAL);
    }
    Ok(())
}
