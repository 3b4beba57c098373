//! `quelea image registry`.

pub(super) mod serve;

use anyhow::{Context as _, Result, ensure};
use fetch::registry::IDENTITY;
use serde_json::json;
use zeroize::Zeroizing;

use crate::cli::Registry;
use crate::ops::context::Context;
use crate::ops::registry::credentials::local_login;
use crate::ops::registry::{self, View, normalize};
use crate::ops::values::source::{self, Source};
use crate::output::{self, Column, Format, column, print_result};
use crate::terminal;

const COLUMNS: &[Column<View>] = &[
    column("IMAGES", |v| format!("{}/…", v.prefix)),
    column("FOR", |v| if v.namespace == "default" { "all".into() } else { v.namespace.clone() }),
    column("LOGIN", |v| if v.user.is_empty() { "-".into() } else { v.user.clone() }),
    column("MIRRORS", |v| match (v.mirrors.as_slice(), v.only_mirrors) {
        ([], _) => "-".into(),
        (mirrors, true) => format!("{} only", mirrors.join(" ")),
        (mirrors, false) => mirrors.join(" "),
    }),
    column("AUTHORITY", |v| if v.own_authority { "own".into() } else { "-".into() }),
    column("BY", |v| v.by.clone()),
];

/// `quelea image registry`.
pub(super) async fn run(context: &Context, format: Format, action: &Registry) -> Result<()> {
    match action {
        Registry::Ls => {
            output::list(format, &registry::list(context).await?, COLUMNS, |v| v.prefix.clone())
        }
        Registry::Login { prefix, user, source, namespace, to, .. } => {
            let prefix = normalize(prefix)?;
            // Fail on a missing key before prompting for a password.
            context.operator()?;
            let given = match user {
                Some(user) => password(user, &prefix, &source.into())?,
                None => local_login(&prefix, context.reporter()).with_context(|| {
                    format!("neither docker nor podman has a login for {prefix} on this machine: pass --user NAME")
                })?,
            };
            let nodes = registry::log_in(context, &prefix, namespace, &given, to).await?;
            let user = given.split_once(':').map_or("", |(user, _)| user);
            let answer = json!({ "prefix": prefix, "user": user, "readers": nodes });
            let user = if user == IDENTITY { "the owner of an identity token" } else { user };
            let message = format!(
                "logged in to the registry {prefix} as {user}; these nodes can read the login: {}",
                nodes.join(", ")
            );
            print_result(format, &prefix, &message, &answer)
        }
        Registry::Logout { prefix, namespace, .. } => {
            let prefix = normalize(prefix)?;
            registry::log_out(context, &prefix, namespace).await?;
            let message = format!("logged out of the registry {prefix}");
            print_result(format, &prefix, &message, &json!({ "prefix": prefix }))
        }
        Registry::Set { prefix, mirrors, only_mirrors, ca } => {
            let prefix = normalize(prefix)?;
            registry::set(context, &prefix, mirrors, *only_mirrors, ca.as_deref()).await?;
            let answer = json!({ "prefix": prefix, "mirrors": mirrors });
            let message = format!("saved the settings of the registry {prefix}");
            print_result(format, &prefix, &message, &answer)
        }
        // Handled by the caller, because it runs until interrupted.
        Registry::Serve { .. } => Ok(()),
        Registry::Unset { prefix } => {
            let prefix = normalize(prefix)?;
            registry::unset(context, &prefix).await?;
            let answer = json!({ "prefix": prefix });
            let message = format!("the registry {prefix} has the default settings again");
            print_result(format, &prefix, &message, &answer)
        }
    }
}

/// Reads the password and returns `user:password`.
fn password(user: &str, prefix: &str, source: &Source) -> Result<Zeroizing<String>> {
    ensure!(!user.is_empty() && !user.contains(':'), "{user:?} is not a valid user name");
    let password = if *source == Source::Stdin && terminal::is_interactive() {
        terminal::prompt_hidden(&format!("password for {user} at {prefix}: "))?
    } else {
        source::read_password(source, records::sealed::VALUE_BYTES_MAX)?
    };
    ensure!(!password.is_empty(), "the password is empty; nothing was changed");
    Ok(Zeroizing::new(format!("{user}:{}", password.as_str())))
}
