//! Builds the images of a Compose file with a local builder, for the architectures of the nodes.

use std::io::{self, BufRead as _, BufReader};
use std::process::{Command, ExitStatus, Stdio};

use abi::Arch;
use anyhow::{Context as _, Result, bail, ensure};
use compose::Build;
use records::Key;

use super::Source;
use ops_context::context::Context;
use ops_objects::image::owners::Owners;
use ops_objects::image::push::Upload;
use ops_objects::image::resolve::architectures;

/// The image builders to try, in order.
const BUILDERS: [&str; 3] = ["docker", "podman", "buildah"];
const EMULATION: &str = "`RUN` for another architecture needs an emulator, such as Debian's \
                         qemu-user-static";

/// Builds images and pushes them to the flock.
///
/// # Errors
/// No builder is installed, or a build fails.
pub(super) async fn all(context: &Context, builds: &[Build], apps: &[Source]) -> Result<()> {
    let is_installed = |program: &&str| {
        let output = Command::new(program).arg("--version").stdin(Stdio::null()).output();
        output.is_ok_and(|answer| answer.status.success())
    };
    for build @ Build { image, context: dir, .. } in builds {
        if let Some(program) = BUILDERS.into_iter().find(is_installed) {
            one(context, program, build, apps).await?;
            continue;
        }
        let name = Key::ImageName(&imagefs::reference(image)?).to_string();
        let known = context.record(&name).await?.is_some_and(|record| record.body.is_some());
        ensure!(
            known,
            "{image} must be built from {dir}, but docker, podman and buildah are not installed: build it elsewhere, then use `quelea image push {image}` or `quelea image import FILE`"
        );
        context.note(format!("using the image {image} that the flock already has: docker, podman and buildah are not installed to rebuild it"));
    }
    Ok(())
}

/// Builds a variant for each architecture on which an app of the image may run. One that needs
/// emulation may fail, if another remains.
async fn one(context: &Context, program: &str, build: &Build, apps: &[Source]) -> Result<()> {
    let Build { image, context: dir, args } = build;
    let mut upload = Upload::begin(context).await?;
    let mut wanted = compact::BTreeSet::new();
    for app in apps.iter().filter(|app| app.spec.containers.iter().any(|it| it.image == *image)) {
        wanted.extend(architectures(context, &app.spec.place.require).await);
    }
    if wanted.is_empty() {
        wanted.extend(upload.architectures.clone());
    }
    // This machine's comes last, so that the builder's tag names an image that runs here.
    let (own, others): (Vec<&String>, Vec<_>) =
        wanted.iter().partition(|it| *it == Arch::HOST.name());
    for arch in others.into_iter().chain(own) {
        context.note(format!("building {image} from {dir} with {program}, for {arch}"));
        let mut builder = Command::new(program);
        builder.args(["build", "--platform", &format!("linux/{arch}")]).args(args).arg(dir);
        let status = run(context, &mut builder).with_context(|| format!("cannot run {program}"))?;
        if status.success() {
            upload.add(image, None, Owners::Auto)?;
        } else if arch == Arch::HOST.name() {
            bail!("{program} cannot build {image}: {status}");
        } else if wanted.contains(Arch::HOST.name()) {
            context.note(format!(
                "{program} cannot build {image} for {arch}, so it will not run on those nodes; {EMULATION}"
            ));
        } else {
            bail!("{program} cannot build {image} for {arch}: {status}; {EMULATION}");
        }
    }
    upload.finish().await.map(drop)
}

/// Runs a builder and reports its output as notes, so that it does not mix with our results.
fn run(context: &Context, command: &mut Command) -> io::Result<ExitStatus> {
    let mut builder = command.stdout(Stdio::piped()).spawn()?;
    if let Some(output) = builder.stdout.take() {
        for line in BufReader::new(output).split(b'\n').map_while(Result::ok) {
            context.note(String::from_utf8_lossy(&line).trim_end());
        }
    }
    builder.wait()
}
