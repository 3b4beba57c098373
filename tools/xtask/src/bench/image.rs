//! Images next to umoci and buildah: what an import costs, how soon a flock runs what is in a
//! registry, what links carry.

mod builds;
mod clients;

use std::collections::BTreeMap;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use serde::Deserialize;
use testkit::Flock;

use super::{Better, Figure, Options, Report, known, meant};
use crate::run;

/// What figures' names begin with.
pub(crate) const NAMES: [&str; 9] = [
    "import",
    "memory",
    "start",
    "registry",
    "links",
    "quelead",
    "agent_memory",
    "builds",
    "clients",
];
const PROGRAMS: [(&str, &str); 7] = [
    ("curl", "curl"),
    ("debootstrap", "debootstrap"),
    ("umoci", "umoci"),
    ("skopeo", "skopeo"),
    ("buildah", "buildah"),
    ("docker-registry", "docker-registry"),
    ("tc", "iproute2"),
];
const ROUNDS: usize = 5;
const ROUNDS_QUICK: usize = 1;
/// Files of images with many, and what their import may take in MiB.
const MANY: [(u32, f64); 2] = [(20_000, 16.0), (400_000, 64.0)];
/// What an agent may keep of that, in MiB.
const KEPT_MIB: f64 = 2.0;
/// From an import's end until that counts.
const SETTLE: Duration = Duration::from_secs(2);
/// Nodes behind slow links.
const LINKED: u8 = 8;

/// What a program took.
#[derive(Clone, Copy, Deserialize)]
struct ResourceUsage {
    wall_s: f64,
    cpu_s: f64,
    peak_mib: f64,
}

#[derive(Deserialize)]
struct Starts {
    here_ms: f64,
    there_ms: f64,
    first_kib: f64,
    second_kib: f64,
    files: f64,
    different: f64,
}

/// The example `image`, and a directory for what it works on.
struct Bench {
    example: PathBuf,
    /// Images, made once.
    images: PathBuf,
    /// Removed at the end.
    scratch: PathBuf,
    rounds: usize,
}

/// Builds, makes a real image and measures.
pub(crate) fn run(options: &Options, report: &mut Report) -> Result<()> {
    let only = options.only.as_deref().unwrap_or_default();
    known(only, &NAMES)?;
    run::install(&PROGRAMS)?;
    let bench = Bench::new(options)?;
    let result = bench.all(only, report);
    std::fs::remove_dir_all(&bench.scratch)?;
    result
}

impl Bench {
    fn new(options: &Options) -> Result<Self> {
        let args = ["--release", "--quiet", "--locked", "-p", "imagefs", "--example", "image"];
        let example = match std::env::var_os("QUELEA_BUILT") {
            Some(dir) => PathBuf::from(dir).join("examples/image"),
            None => {
                run::check(run::cargo(&["build"]).args(args))?;
                let line = run::output(
                    run::cargo(&["build"]).args(args).args(["--message-format", "json"]),
                )?;
                let mut built = line.lines().filter_map(|line| {
                    serde_json::from_str::<serde_json::Value>(line).ok()?["executable"]
                        .as_str()
                        .map(PathBuf::from)
                });
                built.next_back().context("cargo built no example `image`")?
            }
        };
        let images = run::root().join("target/bench-image");
        std::fs::create_dir_all(&images)?;
        let scratch = images.join(format!("run-{}", std::process::id()));
        std::fs::create_dir_all(&scratch)?;
        let rounds = if options.quick { ROUNDS_QUICK } else { ROUNDS };
        Ok(Self { example, images, scratch, rounds })
    }

    fn all(&self, only: &str, report: &mut Report) -> Result<()> {
        let wanted = |name: &str| meant(only, name);
        if ["import", "start", "registry", "quelead"].into_iter().any(wanted) {
            let mut make = Command::new("bash");
            make.args(["-c", include_str!("image/make.sh"), "make.sh"]).arg(&self.images);
            run::check(make.stdout(Stdio::null())).context("cannot make the image")?;
        }
        if wanted("import") {
            self.import(report)?;
        }
        if wanted("memory") {
            self.memory(report)?;
        }
        if wanted("start") {
            self.start(report)?;
        }
        if ["registry", "links", "quelead", "agent_memory", "builds", "clients"]
            .into_iter()
            .any(wanted)
        {
            let built = run::build_release()?.dir;
            if wanted("registry") || wanted("quelead") {
                self.registry(&built, report)?;
            }
            if wanted("agent_memory") {
                self.agent_memory(&built, report)?;
            }
            if wanted("links") {
                links(&built, report)?;
            }
            if wanted("builds") {
                builds::run(&built, report)?;
            }
            if wanted("clients") {
                clients::run(&built, report)?;
            }
        }
        Ok(())
    }

    /// A directory that is empty now.
    fn empty(&self, name: &str) -> Result<PathBuf> {
        let dir = self.scratch.join(name);
        if dir.exists() {
            std::fs::remove_dir_all(&dir)?;
        }
        Ok(dir)
    }

    fn measure(&self, program: &Path, args: &[&str]) -> Result<ResourceUsage> {
        let text = run::output(Command::new(&self.example).arg("measure").arg(program).args(args))?;
        serde_json::from_str(&text).with_context(|| text.clone())
    }

    fn take(&self, layout: &Path) -> Result<ResourceUsage> {
        let store = self.empty("store")?;
        self.measure(&self.example, &["import", text(layout)?, text(&store)?])
    }

    /// A real image next to `umoci unpack`, and one large layer.
    fn import(&self, report: &mut Report) -> Result<()> {
        let real = self.images.join("oci");
        let tagged = format!("{}:latest", real.display());
        let (mut ours, mut theirs, mut large) = (Vec::new(), Vec::new(), Vec::new());
        let layer = self.images.join("large");
        for _ in 0..self.rounds {
            let layout = self.latest()?;
            ours.push(self.take(&layout)?);
            let bundle = self.empty("bundle")?;
            let unpack = ["unpack", "--image", &tagged, text(&bundle)?];
            theirs.push(self.measure(Path::new("umoci"), &unpack)?);
            if !layer.exists() {
                run::check(Command::new(&self.example).arg("large").arg(&layer))?;
            }
            large.push(self.take(&layer)?);
        }
        let cpu = |all: &[ResourceUsage]| median(all.iter().map(|s| s.cpu_s));
        let wall = |all: &[ResourceUsage]| median(all.iter().map(|s| s.wall_s));
        let ratio = |ours: Option<f64>, theirs: Option<f64>| Some(ours? / theirs?);
        for (name, of, goal) in [
            ("import_cpu", &cpu as &dyn Fn(&[ResourceUsage]) -> Option<f64>, 0.2),
            ("import_wall", &wall, 0.22),
        ] {
            let (ours, theirs) = (of(&ours), of(&theirs));
            report.add(figure(name, ours, "s").peer("umoci", theirs))?;
            let figure = figure(&format!("{name}_vs_umoci"), ratio(ours, theirs), "ratio");
            report.add(figure.goal(goal))?;
        }
        // What others do meanwhile on this machine only adds to it.
        let least = large.iter().map(|s| s.cpu_s).min_by(f64::total_cmp);
        report.add(figure("import_213_mb_gz_cpu", least, "s").goal(1.4))
    }

    /// A layout with the real image alone: with several, one has to be named.
    fn latest(&self) -> Result<PathBuf> {
        let layout = self.images.join("real");
        if !layout.exists() {
            let from = format!("oci:{}:latest", self.images.join("oci").display());
            let to = format!("oci:{}:latest", layout.display());
            run::output(Command::new("skopeo").args(["--insecure-policy", "copy", &from, &to]))?;
        }
        Ok(layout)
    }

    fn memory(&self, report: &mut Report) -> Result<()> {
        for (files, goal) in MANY {
            let layout = self.many(files)?;
            let peak = self.take(&layout)?.peak_mib;
            let name = format!("memory_{files}_files");
            report.add(figure(&name, Some(peak), "MiB").goal(goal))?;
        }
        Ok(())
    }

    /// A layout of one layer with so many small files.
    fn many(&self, files: u32) -> Result<PathBuf> {
        let layout = self.empty("many")?;
        let make = ["many", &files.to_string(), text(&layout)?];
        run::check(Command::new(&self.example).args(make))?;
        Ok(layout)
    }

    /// What imports take of a running agent at most, and what it keeps of that.
    fn agent_memory(&self, built: &Path, report: &mut Report) -> Result<()> {
        let flock = Flock::start(built, 1)?;
        let pid = flock.agents()?.pop().context("the node has no agent")?;
        for (files, goal) in MANY {
            let layout = self.many(files)?;
            let before = own_mib(&pid)?;
            let importing = AtomicBool::new(true);
            let peak = std::thread::scope(|scope| {
                let watch = scope.spawn(|| {
                    let mut peak = before;
                    while importing.load(Ordering::Acquire) {
                        peak = own_mib(&pid).unwrap_or(peak).max(peak);
                        std::thread::sleep(Duration::from_millis(2));
                    }
                    peak
                });
                let done = flock.quelea(&["--node", "n1", "image", "import", text(&layout)?]);
                importing.store(false, Ordering::Release);
                done?;
                watch.join().map_err(|_| anyhow::anyhow!("cannot watch the agent"))
            })?;
            std::thread::sleep(SETTLE);
            let kept = own_mib(&pid)? - before;
            let name = format!("agent_memory_{files}_files");
            report.add(figure(&name, Some(peak - before), "MiB").goal(goal))?;
            let kept = figure(&format!("{name}_kept"), Some(kept.max(0.0)), "MiB");
            report.add(kept.goal(KEPT_MIB))?;
        }
        Ok(())
    }

    /// Python's cold start on the layers and in a directory, and the page cache of a second
    /// container.
    fn start(&self, report: &mut Report) -> Result<()> {
        let bundle = self.empty("bundle")?;
        let tagged = format!("{}:latest", self.images.join("oci").display());
        run::output(Command::new("umoci").args(["unpack", "--image", &tagged]).arg(&bundle))?;
        let (layout, dir) = (self.latest()?, self.empty("start")?);
        std::fs::create_dir_all(&dir)?;
        let mut start = Command::new(&self.example);
        start.arg("start").args([&layout, &dir]).arg(bundle.join("rootfs"));
        let starts: Starts = serde_json::from_str(&run::output(&mut start)?)?;
        let cold = figure("start_python_cold", Some(starts.here_ms), "ms");
        report.add(cold.peer("directory", Some(starts.there_ms)))?;
        let ratio = Some(starts.here_ms / starts.there_ms);
        report.add(figure("start_python_cold_vs_directory", ratio, "ratio").goal(1.15))?;
        let second = figure("start_second_page_cache", Some(starts.second_kib), "KiB");
        report.add(second.goal(0.0).peer("the first", Some(starts.first_kib)))?;
        let different = figure("start_tree_differs", Some(starts.different), "files");
        report.add(different.goal(0.0).peer("all", Some(starts.files)))
    }

    /// An image in a registry: a flock of three next to one `buildah pull`.
    fn registry(&self, built: &Path, report: &mut Report) -> Result<()> {
        let (mut ours, mut theirs, mut asked, mut resident) = (vec![], vec![], vec![], vec![]);
        for _ in 0..self.rounds.min(3) {
            let registry = Registry::serve(&self.empty("registry")?, &self.images.join("oci"))?;
            let storage = self.empty("storage")?;
            let (root, run_root) = (storage.join("root"), storage.join("run"));
            let mut pull = Command::new("buildah");
            pull.arg("--root").arg(&root).arg("--runroot").arg(&run_root);
            pull.args(["--storage-driver", "overlay", "pull", "--tls-verify=false"]);
            let start = Instant::now();
            run::output(pull.arg(&registry.image))?;
            theirs.push(start.elapsed().as_secs_f64());
            registry.forget()?;

            let flock = Flock::start(built, 3)?;
            let spec = format!(
                "app = \"base\"\nreplicas = 3\nupdate = {{ watch = \"0s\" }}\n[place]\nspread = [{{ by = \"rack\", max_skew = 1, mode = \"hard\" }}]\n[[container]]\nname = \"c\"\nimage = \"{}\"\ncommand = [\"/bin/sleep\", \"1000\"]\nready_after = \"1ms\"\nstop = {{ grace = \"1s\" }}\n",
                registry.image
            );
            let path = flock.path("base.toml");
            std::fs::write(&path, spec)?;
            let start = Instant::now();
            flock.quelea(&["--node", "n1", "run", "--pull", "missing", &path])?;
            ours.push(start.elapsed().as_secs_f64());
            asked.push(registry.most_asked()?);
            resident.push(resident_mib(&flock)?);
        }
        let (ours, theirs) = (median(ours), median(theirs));
        report.add(figure("registry_ready_on_3", ours, "s").peer("buildah pull", theirs))?;
        let ratio = ours.zip(theirs).map(|(ours, theirs)| ours / theirs);
        report.add(figure("registry_ready_on_3_vs_buildah", ratio, "ratio").goal(1.2))?;
        let most = asked.into_iter().fold(0.0, f64::max);
        report.add(figure("registry_requests_for_one_layer", Some(most), "times").goal(1.0))?;
        let most = resident.into_iter().fold(0.0, f64::max);
        report.add(figure("quelead_resident", Some(most), "MiB").goal(12.0))
    }
}

/// Debian's docker-registry on the loopback, with one image.
struct Registry {
    child: Child,
    log: PathBuf,
    image: String,
}

impl Registry {
    fn serve(dir: &Path, layout: &Path) -> Result<Self> {
        std::fs::create_dir_all(dir)?;
        let port = TcpListener::bind("127.0.0.1:0")?.local_addr()?.port();
        let config = format!(
            "version: 0.1\nlog: {{ level: info }}\nstorage: {{ filesystem: {{ rootdirectory: {} }} }}\nhttp: {{ addr: \"127.0.0.1:{port}\" }}\n",
            dir.join("data").display()
        );
        std::fs::write(dir.join("config.yml"), config)?;
        let log = dir.join("log");
        let file = std::fs::File::options().create(true).append(true).open(&log)?;
        let mut command = Command::new("docker-registry");
        command.arg("serve").arg(dir.join("config.yml")).stdin(Stdio::null());
        let child = command.stdout(file.try_clone()?).stderr(file).spawn()?;
        let registry = Self { child, log, image: format!("localhost:{port}/base:1") };
        let patience = Instant::now() + Duration::from_secs(10);
        while std::net::TcpStream::connect(("127.0.0.1", port)).is_err() {
            if Instant::now() > patience {
                bail!(
                    "docker-registry does not listen: {}",
                    std::fs::read_to_string(&registry.log)?
                );
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        let from = format!("oci:{}:base", layout.display());
        let to = format!("docker://{}", registry.image);
        let copy = ["--insecure-policy", "copy", "--dest-tls-verify=false", &from, &to];
        run::output(Command::new("skopeo").args(copy))?;
        registry.forget()?;
        Ok(registry)
    }

    /// Begins its log anew.
    fn forget(&self) -> Result<()> {
        std::fs::File::options().write(true).open(&self.log)?.set_len(0)?;
        Ok(())
    }

    /// How often the blob that was asked for most often was, of those that no operator's program
    /// reads.
    fn most_asked(&self) -> Result<f64> {
        let log = std::fs::read(&self.log)?;
        let log = String::from_utf8_lossy(&log);
        let mut asked: BTreeMap<&str, u32> = BTreeMap::new();
        for line in log.lines().filter(|line| line.contains("\"GET /v2/")) {
            let digest = line.split("/blobs/").nth(1).and_then(|rest| rest.split(' ').next());
            if let Some(digest) = digest {
                *asked.entry(digest).or_default() += 1;
            }
        }
        // The config is read by the operator's program, too, which has to know the layers.
        let config = asked.len() - 1;
        let mut times: Vec<u32> = asked.into_values().collect();
        times.sort_unstable();
        match times.as_slice() {
            [layer, twice @ 2] if config == 1 => Ok(f64::from(*layer.min(twice))),
            other => Ok(f64::from(other.last().copied().unwrap_or(0))),
        }
    }
}

impl Drop for Registry {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// The last of eight nodes on links of 100 Mb/s has an image of 50 MB, next to one copy's time.
fn links(built: &Path, report: &mut Report) -> Result<()> {
    let flock = Flock::start(built, LINKED)?;
    flock.slow("100mbit")?;
    for image in ["one", "all"] {
        let root = flock.dir.join(image);
        std::fs::create_dir_all(&root)?;
        std::fs::copy(built.join("hello"), root.join("hello"))?;
        let mut random = std::fs::File::open("/dev/urandom")?;
        let mut file = std::fs::File::create(root.join("data"))?;
        std::io::copy(&mut std::io::Read::take(&mut random, 50_000_000), &mut file)?;
        let (root, layout) = (flock.path(image), flock.path(&format!("{image}.oci")));
        let entrypoint = ["--tag", image, "--entrypoint", "/hello"];
        flock.quelea(&[&["image", "pack", &root, "--out", &layout], &entrypoint[..]].concat())?;
        flock.quelea(&["--node", "n1", "image", "import", &layout])?;
    }
    let time = |image: &str, where_: &str| -> Result<f64> {
        let spec = format!(
            "app = \"{image}\"\nupdate = {{ watch = \"0s\" }}\n{where_}[[container]]\nname = \"c\"\nimage = \"{image}\"\ncpu = 0.01\nmemory = \"16Mi\"\nready_after = \"1ms\"\n"
        );
        let path = flock.path(&format!("{image}.toml"));
        std::fs::write(&path, spec)?;
        let start = Instant::now();
        flock.quelea(&["--node", "n1", "run", &path])?;
        Ok(start.elapsed().as_secs_f64())
    };
    let one = time("one", "replicas = 1\n[place]\nrequire = [\"rack == r2\"]\n")?;
    let all = time("all", "kind = \"daemon\"\n")?;
    report.add(figure("links_last_of_8", Some(all), "s").peer("one copy", Some(one)))?;
    report.add(figure("links_last_of_8_vs_one", Some(all / one), "ratio").goal(2.0))
}

/// The largest agent.
fn resident_mib(flock: &Flock) -> Result<f64> {
    let all = flock.agents()?;
    all.iter().try_fold(0.0, |most: f64, pid| Ok(most.max(status_mib(pid, "VmRSS:")?)))
}

/// Memory that a process has of its own, without the pages of files.
fn own_mib(pid: &str) -> Result<f64> {
    status_mib(pid, "RssAnon:")
}

fn status_mib(pid: &str, field: &str) -> Result<f64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status"))
        .with_context(|| format!("the agent {pid} is gone"))?;
    let line = status.lines().find_map(|line| line.strip_prefix(field));
    let kib = line.and_then(|line| line.trim().trim_end_matches(" kB").parse::<f64>().ok());
    Ok(kib.with_context(|| format!("no {field} of {pid}"))? / 1024.0)
}

fn figure(name: &str, value: Option<f64>, unit: &str) -> Figure {
    Figure::new("image", name, value, unit, Better::Lower)
}

fn median(values: impl IntoIterator<Item = f64>) -> Option<f64> {
    let mut values: Vec<f64> = values.into_iter().collect();
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied()
}

fn text(path: &Path) -> Result<&str> {
    path.to_str().with_context(|| format!("{} is not UTF-8", path.display()))
}
