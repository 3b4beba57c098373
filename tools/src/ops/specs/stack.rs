//! The dependencies of a Compose file's apps: images to build, secrets and configs.

use std::collections::BTreeSet;
use std::io::{self, BufRead as _, BufReader};
use std::process::{Command, ExitStatus, Stdio};

use anyhow::{Context as _, Result, bail, ensure};
use compose::{Build, Conversion, ValueObject};
use records::{ConfigObject, Key};
use sched::{Spec, spec};

use super::Source;
use crate::ops::context::Context;
use crate::ops::image::owners::Owners;
use crate::ops::image::push;
use crate::ops::image::resolve::{Pull, Resolver};
use crate::ops::values;

/// The image builders to try, in order.
const BUILDERS: [(&str, &str); 3] =
    [("docker", "build"), ("podman", "build"), ("buildah", "build")];

/// Secrets and configs, each as (is a secret, namespace, name).
pub(super) type Names = BTreeSet<(bool, String, String)>;

/// Builds a stack's images with a local builder and pushes them to the flock.
///
/// # Errors
/// No builder is installed, or a build fails.
pub(super) async fn build(context: &Context, stack: &Conversion) -> Result<()> {
    for Build { image, context: dir, args } in &stack.builds {
        let is_installed = |program: &str| {
            let output = Command::new(program).arg("--version").stdin(Stdio::null()).output();
            output.is_ok_and(|answer| answer.status.success())
        };
        let Some((program, verb)) = BUILDERS.iter().find(|(program, _)| is_installed(program))
        else {
            let name = Key::ImageName(&imagefs::reference(image)?).to_string();
            let known = context.record(&name).await?.is_some_and(|record| record.body.is_some());
            ensure!(
                known,
                "{image} must be built from {dir}, but docker, podman and buildah are not installed: build it elsewhere, then use `quelea image push {image}` or `quelea image import FILE`"
            );
            context.note(format!("using the image {image} that the flock already has: docker, podman and buildah are not installed to rebuild it"));
            continue;
        };
        context.note(format!("building {image} from {dir} with {program}"));
        let status = run_builder(context, Command::new(program).arg(verb).args(args).arg(dir));
        let status = status.with_context(|| format!("cannot run {program}"))?;
        if !status.success() {
            bail!("{program} cannot build {image}: {status}");
        }
        push::push(context, image, None, Owners::Auto).await?;
    }
    Ok(())
}

/// Runs a builder and reports its output as notes, so that it does not mix with our results.
fn run_builder(context: &Context, command: &mut Command) -> io::Result<ExitStatus> {
    let mut builder = command.stdout(Stdio::piped()).spawn()?;
    if let Some(output) = builder.stdout.take() {
        for line in BufReader::new(output).split(b'\n').map_while(Result::ok) {
            context.note(String::from_utf8_lossy(&line).trim_end());
        }
    }
    builder.wait()
}

/// Stores a stack's new and changed values. Returns those that existed and have changed.
///
/// # Errors
/// The flock refuses a value.
pub(super) async fn store(context: &Context, stack: &Conversion) -> Result<Names> {
    let mut changed = Names::new();
    for given in &stack.values {
        let ValueObject { is_secret, namespace, name, bytes, .. } = given;
        let key = match is_secret {
            true => Key::Sealed(namespace, name).to_string(),
            false => Key::Config(namespace, name).to_string(),
        };
        let last = context.record(&key).await?.filter(|last| last.body.is_some());
        let old = match &last {
            None => None,
            Some(last) if *is_secret => {
                let pages = context.records(&format!("{key}/")).await?;
                // A secret that this operator cannot decrypt is sealed again.
                values::open(context, last, &pages).ok().map(|value| value.to_vec())
            }
            Some(last) => {
                let body = last.body.as_deref().unwrap_or_default();
                ConfigObject::from_body(body).ok().map(|object| object.bytes.to_vec())
            }
        };
        if old.as_ref() == Some(bytes) {
            continue;
        }
        if *is_secret {
            values::seal_for(context, &key, bytes, values::circle(&[])).await?;
        } else {
            let body = ConfigObject { bytes: bytes.clone() }.to_body();
            let record = context.operator()?.record(&key, last.as_ref(), Some(body));
            context.submit(&record).await?;
        }
        let word = if *is_secret { "secret" } else { "config" };
        context.note(format!("stored {word} {namespace}/{name} ({} bytes)", bytes.len()));
        if last.is_some() {
            changed.insert((*is_secret, namespace.clone(), name.clone()));
        }
    }
    Ok(changed)
}

/// Whether an app reads a changed value only at start, and so must restart as with Compose.
pub(super) fn reads(spec: &Spec, changed: &Names) -> bool {
    let is_changed = |(is_secret, given): (bool, &spec::ValueMount)| {
        let name = (is_secret, spec.namespace.clone(), given.name.clone());
        given.is_read_at_start() && changed.contains(&name)
    };
    spec.containers.iter().any(|container| {
        let secrets = container.secrets.iter().map(|given| (true, given));
        let configs = container.configs.iter().map(|given| (false, given));
        secrets.chain(configs).any(is_changed)
    })
}

/// Removes a stack's own values from a spec, so that planning does not require them to exist.
pub(super) fn leave_out(spec: &mut Spec, stack: &Conversion) {
    let comes = |is_secret: bool, namespace: &str, given: &spec::ValueMount| {
        stack.values.iter().any(|value| {
            value.is_secret == is_secret && value.namespace == namespace && value.name == given.name
        })
    };
    for container in spec.containers.iter_mut() {
        container.secrets.retain(|given| !comes(true, &spec.namespace, given));
        container.configs.retain(|given| !comes(false, &spec.namespace, given));
    }
}

/// Checks that all images can be resolved.
///
/// # Errors
/// An image is unavailable; the error names its app.
pub(super) async fn check_images(context: &Context, pull: Pull, sources: &[Source]) -> Result<()> {
    for source in sources {
        let mut resolver = Resolver::new(context, &source.spec.namespace, pull);
        for container in source.spec.containers.iter().filter(|c| c.exec.is_none()) {
            let found = resolver.resolve(&container.image).await;
            found.with_context(|| format!("{}; nothing was submitted", source.name))?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_app_starts_again_for_a_value_that_it_read_at_its_start() {
        let text = "app = \"shop/web\"\n[[container]]\nname = \"c\"\nimage = \"i\"\nsecrets = [{ name = \"pw\" }]\n\
                    configs = [{ name = \"a.conf\", path = \"/a\" }, { name = \"live\" }]\n";
        let spec = Spec::parse(text, "").unwrap();
        let reads = |is_secret, namespace: &str, name: &str| {
            reads(&spec, &[(is_secret, namespace.to_owned(), name.to_owned())].into())
        };
        assert!(reads(false, "shop", "a.conf"));
        for (is_secret, namespace, name) in [
            (false, "shop", "live"),
            (true, "shop", "pw"),
            (false, "other", "a.conf"),
            (true, "shop", "a.conf"),
        ] {
            assert!(!reads(is_secret, namespace, name), "{name}");
        }
    }
}
