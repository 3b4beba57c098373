//! Finds the objects of the current directory's Compose project by their bare names.

use anyhow::Result;
use records::Key;

use crate::cli::{Command, Config, Secret, VolumeAction};
use crate::ops::app::stack;
use crate::ops::context::Context;
use crate::ops::namespace::{self, has_app};
use crate::ops::volumes::target;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    App,
    Volume,
    Secret,
    Config,
}

/// How a command's names are looked up.
#[derive(Clone, Copy)]
pub(super) struct Lookup {
    kind: Kind,
    /// The command creates or deletes the object, so the directory must not choose it.
    only_warns: bool,
}

impl Lookup {
    pub(super) fn of(command: &Command) -> Self {
        use VolumeAction::{Class, Create, Prune, Rm};

        let (kind, only_warns) = match command {
            Command::Rm(_) => (Kind::App, true),
            Command::Secret(action) => (Kind::Secret, !matches!(action, Secret::Get { .. })),
            Command::Config(action) => (Kind::Config, !matches!(action, Config::Get { .. })),
            Command::Volume(Create(_) | Rm { .. } | Prune { .. } | Class(_)) => {
                (Kind::Volume, true)
            }
            Command::Volume(_) | Command::Backup(_) => (Kind::Volume, false),
            _ => (Kind::App, false),
        };
        Self { kind, only_warns }
    }

    /// Only an app must exist now. Anything else also counts after its deletion, because it can be
    /// restored.
    async fn finds(self, context: &Context, namespace: &str, name: &str) -> Result<bool> {
        let (app, volume) = (app_of(name), target::parse(name).ok().filter(|it| it.is_named()));
        let key = match (self.kind, &volume) {
            (Kind::App, _) => return has_app(context, namespace, &app).await,
            (Kind::Volume, Some(volume)) => Key::Volume(namespace, &volume.app),
            (Kind::Volume, None) => Key::App(namespace, &app),
            (Kind::Secret, _) => Key::Sealed(namespace, name),
            (Kind::Config, _) => Key::Config(namespace, name),
        };
        Ok(is_known(context, key).await)
    }

    /// The project of the current directory, if a bare name is meant there and not in `default`.
    pub(super) async fn project(self, context: &Context, name: &str) -> Result<Option<String>> {
        let Some(project) = namespace::local_project().filter(|it| it != "default") else {
            return Ok(None);
        };
        if !self.finds(context, &project, name).await? {
            // A name that nothing has ever had is a mistyped service.
            let app = app_of(name);
            let is_mistyped = self.kind == Kind::App
                && !self.only_warns
                && stack::exists(context, &project).await
                && !stack::exists(context, &app).await
                && !is_known(context, Key::App("default", &app)).await
                && !has_app(context, "default", &app).await.unwrap_or(false);
            return Ok(is_mistyped.then_some(project));
        }
        if self.only_warns || self.finds(context, "default", name).await? {
            let name = if self.kind == Kind::App { &app_of(name) } else { name };
            let text = format!("{name} means default/{name}; this directory's is {project}/{name}");
            context.reporter().warn(&text);
            return Ok(None);
        }
        Ok(Some(project))
    }
}

/// Whether the flock has or had an object. One that this operator may not read does not count.
async fn is_known(context: &Context, key: Key<'_>) -> bool {
    context.record(&key.to_string()).await.is_ok_and(|record| record.is_some())
}

fn app_of(name: &str) -> String {
    namespace::as_stored(name.split(['.', ':']).next().unwrap_or(name))
}
