//! `quelea run` and `quelea stop`.

pub(super) mod convert;
pub(super) mod plan;

use std::process::ExitCode;
use std::time::Duration;

use anyhow::Result;

use crate::cli;
use crate::ops::app::stop;
use crate::ops::context::Context;
use crate::ops::deploy::{self, reach};
use crate::ops::specs::foreign::ComposeOptions;
use crate::ops::specs::from_image::{ImageOptions, with_env_files};
use crate::ops::specs::{self, Input};
use crate::output::{Format, rollout};

/// `quelea run`.
pub(super) async fn run(context: &Context, format: Format, args: &cli::Run) -> Result<ExitCode> {
    let input =
        specs::from_image::prefer_image(context, with_env_files(Input::from(&args.apps))?).await?;
    let options = rollout::show(args.detach, args.timeout);
    if !specs::are_several(&input.all()) {
        return rollout::finish(context, format, &deploy::run(context, &input, &options).await?);
    }
    let rollouts = crate::ops::project::undo::run(context, &input, &options).await?;
    rollout::print_summary(&rollouts.outcomes);
    for spec in &rollouts.published {
        reach::report(context, spec).await;
    }
    rollout::finish_all(context, format, &rollouts.outcomes)
}

/// `quelea stop`.
pub(super) async fn stop(
    context: &Context,
    format: Format,
    args: &cli::Targets,
) -> Result<ExitCode> {
    let timeout = (!args.detach).then_some(Duration::from_secs(args.timeout));
    if let Some(project) = super::app::project(context, args).await? {
        return rollout::summarize(context, format, &project.stop(context, timeout).await?);
    }
    rollout::finish(context, format, &stop::stop(context, &args.names[0], timeout).await?)
}

impl From<&cli::Apps> for Input {
    fn from(apps: &cli::Apps) -> Self {
        let cli::ImageOptions { name, replicas, port, publish, env } = &apps.options;
        Self {
            what: apps.what.clone(),
            more: apps.more.clone(),
            args: apps.args.clone(),
            options: ImageOptions {
                name: name.clone(),
                replicas: *replicas,
                port: port.clone(),
                publish: publish.clone(),
                env: env.clone(),
            },
            compose: (&apps.translation).into(),
            pull: apps.pull.into(),
            gate: (&apps.gate).into(),
            site: apps.at_site.clone(),
            keep: apps.keep.clone(),
            remove_orphans: apps.remove_orphans,
            message: apps.message.clone().unwrap_or_default(),
            is_preview: false,
            if_revision: None,
        }
    }
}

impl From<&cli::ComposeOptions> for ComposeOptions {
    fn from(options: &cli::ComposeOptions) -> Self {
        let cli::ComposeOptions { project, profile, env_file, force } = options.clone();
        Self { project, profile, env_file, force, ..Self::default() }
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;
    use crate::ops::image::resolve::Pull;

    #[test]
    fn the_options_of_run_reach_the_operation() {
        let line = "quelea run a b --name shop/web --replicas 3 --port 80 -p 8080:80 --env A=b \
                    --project shop --pull always --osv db --max-severity low -- -v";
        let cli::Command::Run(run) = cli::Cli::parse_from(line.split(' ')).command else {
            panic!("another command");
        };
        let input = Input::from(&run.apps);
        assert_eq!(input.all(), ["a", "b"]);
        let Input { args, options, compose, pull, gate, .. } = input;
        assert_eq!((args, pull), (vec!["-v".to_owned()], Pull::Always));
        assert_eq!((options.name.as_deref(), options.replicas), (Some("shop/web"), Some(3)));
        assert_eq!((options.port, options.env), (vec![80], vec!["A=b".to_owned()]));
        assert_eq!(options.publish[0].to_string(), "8080:80");
        assert_eq!(compose.project.as_deref(), Some("shop"));
        assert!(gate.osv.is_some() && gate.max_severity.is_some());
    }
}
