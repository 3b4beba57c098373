//! Keeps a new boot image from dropping the modules and files that were added to a node's.

use anyhow::{Result, bail};
use client::types::Node;
use netboot::BootDir;
use netboot::additions::Loss;
use netboot::bootdir::Manifest;

use ops_context::context::Context;

/// Fails if the node runs an image with modules or files that `image` lacks.
pub(super) async fn check(
    context: &Context,
    node: &Node,
    image: &BootDir,
    force: bool,
) -> Result<()> {
    // An image without a build id is older than additions.
    if node.build.is_empty() {
        return Ok(());
    }
    let running = super::detail(context, &node.name).await?.unwrap_or_default().additions;
    for warning in compare(&node.name, &running, &image.manifest, force)? {
        context.note(warning);
    }
    Ok(())
}

/// Returns the warnings.
fn compare(name: &str, running: &[String], new: &Manifest, force: bool) -> Result<Vec<String>> {
    let Loss { contents, flags } = Loss::of(running, &new.additions);
    if let Some(lost) = contents.as_ref().filter(|_| !new.drops_additions && !force) {
        bail!(
            "{name} runs an image with {lost}, which the new one lacks; repeat the --module and \
             --add flags of `quelea boot build`, or build with --drop-additions"
        );
    }
    let contents = contents.map(|lost| format!("warning: {name} loses {lost}"));
    let flags = flags.map(|flags| {
        format!("warning: the image of {name} was built with {flags}, and the new one without")
    });
    Ok(contents.into_iter().chain(flags).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lost_module_needs_consent_and_a_lost_flag_is_a_warning() {
        let running = ["module nvidia", "flag --kernel"].map(str::to_owned);
        let plain = Manifest::default();
        let error = compare("n1", &running, &plain, false).unwrap_err().to_string();
        assert!(error.starts_with("n1 runs an image with module nvidia, which"), "{error}");

        let dropping = Manifest { drops_additions: true, ..Manifest::default() };
        for (image, force) in [(&dropping, false), (&plain, true)] {
            let warnings = compare("n1", &running, image, force).unwrap();
            assert_eq!(warnings[0], "warning: n1 loses module nvidia");
        }

        let same = Manifest { additions: running[..1].to_vec(), ..Manifest::default() };
        let warnings = compare("n1", &running, &same, false).unwrap();
        assert!(matches!(&warnings[..], [only] if only.contains("--kernel")), "{warnings:?}");
        assert!(compare("n1", &[], &same, false).unwrap().is_empty());
    }
}
