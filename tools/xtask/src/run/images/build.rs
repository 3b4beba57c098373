//! Builds images from Debian's packages, without a registry. They share one layer.

use std::fmt::Write as _;
use std::fs;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result};
use serde_json::json;
use testkit::Flock;

use super::stand_ins::StandIn;
use crate::run;

pub(crate) struct Layer {
    dir: PathBuf,
    digest: String,
}

impl Layer {
    /// Builds it in `dir`, unless it is there.
    pub(crate) fn build(dir: PathBuf, packages: &[&str], images: &[StandIn]) -> Result<Self> {
        run::install(&[("mmdebstrap", "mmdebstrap")])?;
        Ok(Self { digest: layer(&dir, packages, images)?, dir })
    }

    pub(crate) fn import(&self, flock: &Flock, images: &[&StandIn]) -> Result<()> {
        for (at, image) in images.iter().enumerate() {
            // The node has the shared layer after the first image.
            let file = pack(&self.dir, image, &self.digest, at == 0)?;
            run::output(flock.command(&["image", "import"]).arg(&file))?;
            fs::remove_file(file)?;
        }
        Ok(())
    }
}

/// Builds the shared layer: Debian with all programs and the results of the images' `RUN` lines.
/// Returns its digest.
fn layer(dir: &Path, packages: &[&str], images: &[StandIn]) -> Result<String> {
    let (root, tar, made) = (dir.join("root"), dir.join("layer.tar"), dir.join("made"));
    let mut recipe = format!("{packages:?}\n");
    for StandIn { name, fetch, run, entrypoint, .. } in images {
        writeln!(recipe, "{name}\n{fetch}\n{run}\n{entrypoint}")?;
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
        println!("making a root directory of {} packages", packages.len());
        let _ = fs::remove_dir_all(&root);
        let docs = ["doc", "locale", "info"];
        let docs = docs.map(|part| format!("--dpkgopt=path-exclude=/usr/share/{part}/*"));
        let include = format!("--include={}", packages.join(","));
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
    for image in images {
        let own = root.join("images").join(image.name);
        fs::create_dir_all(&own)?;
        if !image.entrypoint.is_empty() {
            let path = own.join("entrypoint");
            fs::write(&path, image.entrypoint)?;
            run::check(Command::new("chmod").arg("755").arg(&path))?;
        }
        run::check(Command::new("sh").args(["-ec", image.fetch]).current_dir(&own))?;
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
