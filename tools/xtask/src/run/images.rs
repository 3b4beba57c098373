//! Starts common images with a plain `quelea run IMAGE`. No registry is used: [`stand_ins`] are
//! built here.

use std::fmt::Write as _;
use std::fs;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use serde_json::json;
use testkit::Flock;

use crate::run;

mod stand_ins;

use stand_ins::{ALL, PACKAGES, StandIn};

/// The number of apps started concurrently; each mostly waits.
const AT_ONCE: usize = 4;
/// The seconds that an app may take to become ready, and then the time it may take to serve.
const READY_S: &str = "240";
const SERVES: Duration = Duration::from_secs(120);

/// Runs the images with this prefix and prints a line of JSON for each.
///
/// # Errors
/// An image cannot be built or does not run.
pub(super) fn images(only: &str) -> Result<()> {
    let wanted: Vec<&StandIn> = ALL.iter().filter(|image| image.name.starts_with(only)).collect();
    if wanted.is_empty() {
        let all: Vec<&str> = ALL.iter().map(|image| image.name).collect();
        bail!("there is no image {only}; there are {}", all.join(", "));
    }
    run::install(&[("mmdebstrap", "mmdebstrap")])?;
    let built = run::build_plain()?;
    let dir = run::root().join("target/stand-ins");
    let layer = layer(&dir)?;
    let flock = Flock::start(&built.dir, 1)?;
    for (at, image) in wanted.iter().enumerate() {
        // The node has the shared layer after the first image.
        let file = pack(&dir, image, &layer, at == 0)?;
        run::output(flock.command(&["image", "import"]).arg(&file))?;
        fs::remove_file(file)?;
    }
    let queue = Mutex::new(wanted.iter());
    let failed = Mutex::new(Vec::new());
    std::thread::scope(|scope| {
        for _ in 0..AT_ONCE {
            scope.spawn(|| {
                // The lock is released before the image runs.
                while let Some(image) = { queue.lock().ok().and_then(|mut queue| queue.next()) } {
                    let begun = Instant::now();
                    let result = try_one(&flock, image);
                    let seconds = begun.elapsed().as_secs_f64();
                    let fault = result.err().map(|error| format!("{error:#}"));
                    let line = json!({"image": image.name, "runs": fault.is_none(), "seconds": (seconds * 10.0).round() / 10.0, "fault": fault});
                    println!("{line}");
                    if fault.is_some()
                        && let Ok(mut failed) = failed.lock()
                    {
                        failed.push(image.name);
                    }
                }
            });
        }
    });
    let failed = failed.into_inner().unwrap_or_default();
    println!(
        "{}",
        json!({"images": wanted.len(), "run": wanted.len() - failed.len(), "failed": failed})
    );
    ensure!(failed.is_empty(), "{} of {} images do not run", failed.len(), wanted.len());
    Ok(())
}

fn try_one(flock: &Flock, image: &StandIn) -> Result<()> {
    let name = image.name;
    let said = run::output(&mut flock.command(&["run", name, "--timeout", READY_S]))?;
    if image.serves.is_empty() {
        return Ok(());
    }
    let begun = Instant::now();
    loop {
        let asked = run::output(&mut flock.command(&[
            "exec",
            &format!("{name}.0"),
            "--",
            "sh",
            "-c",
            image.serves,
        ]));
        match asked {
            Ok(_) => break,
            Err(error) if begun.elapsed() > SERVES => {
                let logs =
                    run::output(&mut flock.command(&["logs", &format!("{name}.0"), "--tail", "5"]));
                let logs = logs.unwrap_or_default();
                return Err(error.context(format!("it does not serve\n{said}{logs}")));
            }
            Err(_) => std::thread::sleep(Duration::from_secs(1)),
        }
    }
    run::output(&mut flock.command(&["rm", name])).map(drop)
}

/// Builds the shared layer: Debian with all programs and the results of the images' `RUN` lines.
/// Returns its digest.
fn layer(dir: &Path) -> Result<String> {
    let (root, tar, made) = (dir.join("root"), dir.join("layer.tar"), dir.join("made"));
    let mut recipe = format!("{PACKAGES:?}\n");
    for StandIn { name, run, entrypoint, .. } in ALL {
        writeln!(recipe, "{name}\n{run}\n{entrypoint}")?;
    }
    let before = fs::read_to_string(&made).unwrap_or_default();
    if let Some((digest, old)) = before.split_once('\n')
        && old == recipe
        && tar.exists()
    {
        return Ok(digest.to_owned());
    }
    fs::create_dir_all(dir)?;
    if !root.join("images").exists() {
        println!("making a root directory of {} packages", PACKAGES.len());
        let _ = fs::remove_dir_all(&root);
        let docs = ["doc", "locale", "info"];
        let docs = docs.map(|part| format!("--dpkgopt=path-exclude=/usr/share/{part}/*"));
        let include = format!("--include={}", PACKAGES.join(","));
        // A private mount namespace removes its mounts, even after an interruption.
        let mut make = Command::new("unshare");
        make.args([
            "--mount",
            "mmdebstrap",
            "--quiet",
            "--variant=minbase",
            "--format=directory",
            &include,
        ])
        .args(docs);
        run::check(make.arg("bookworm").arg(&root))?;
    }
    for image in ALL {
        let own = root.join("images").join(image.name);
        fs::create_dir_all(&own)?;
        if !image.entrypoint.is_empty() {
            let path = own.join("entrypoint");
            fs::write(&path, image.entrypoint)?;
            run::check(Command::new("chmod").arg("755").arg(&path))?;
        }
        let mut inside = Command::new("chroot");
        inside.arg(&root).args(["/bin/sh", "-ec", image.run]).stdout(std::process::Stdio::null());
        run::check(&mut inside).with_context(|| format!("RUN of {}", image.name))?;
    }
    let mut pack = Command::new("tar");
    pack.args(["--numeric-owner", "--xattrs", "--xattrs-include=*", "--sort=name", "-cf"])
        .arg(&tar);
    let left_out = ["./proc/*", "./sys/*", "./dev/*", "./var/cache/*", "./var/lib/apt/*"];
    pack.args(left_out.map(|path| format!("--exclude={path}"))).arg("-C").arg(&root).arg(".");
    run::check(&mut pack)?;
    let sum = run::output(Command::new("sha256sum").arg(&tar))?;
    let digest = format!("sha256:{}", sum.split_whitespace().next().unwrap_or_default());
    fs::write(&made, format!("{digest}\n{recipe}"))?;
    Ok(digest)
}

/// Writes an image in `docker save` format; the layer is included only if `whole` is set.
fn pack(dir: &Path, image: &StandIn, layer: &str, whole: bool) -> Result<PathBuf> {
    let set = |list: &[&str]| -> serde_json::Map<_, _> {
        list.iter().map(|name| ((*name).to_owned(), json!({}))).collect()
    };
    let script = format!("/images/{}/entrypoint", image.name);
    let entrypoint = if image.entrypoint.is_empty() { None } else { Some([script]) };
    let path = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
    let env = [&[path], image.env].concat();
    let health = (!image.healthcheck.is_empty())
        .then(|| json!({"Test": ["CMD-SHELL", image.healthcheck], "Interval": 5_000_000_000_u64}));
    let config = json!({
        "architecture": if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" },
        "os": "linux",
        "config": {
            "Entrypoint": entrypoint,
            "Cmd": image.cmd,
            "Env": env,
            "User": image.user,
            "WorkingDir": image.workdir,
            "Volumes": set(image.volumes),
            "ExposedPorts": set(image.ports),
            "StopSignal": image.stop_signal,
            "Healthcheck": health,
        },
        "rootfs": {"type": "layers", "diff_ids": [layer]},
    });
    let tag = format!("{}:latest", image.name);
    let manifest = json!([{"Config": "config.json", "RepoTags": [tag], "Layers": ["layer.tar"]}]);
    for (name, value) in [("config.json", config), ("manifest.json", manifest)] {
        fs::File::create(dir.join(name))?.write_all(value.to_string().as_bytes())?;
    }
    let file = dir.join(format!("{}.tar", image.name));
    let mut tar = Command::new("tar");
    tar.arg("-cf").arg(&file).arg("-C").arg(dir).args(["manifest.json", "config.json"]);
    if whole {
        tar.arg("layer.tar");
    }
    run::check(&mut tar)?;
    Ok(file)
}
