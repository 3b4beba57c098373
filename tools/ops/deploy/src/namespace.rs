//! The user's default namespace, and the project of the current directory.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use client::types::App;
use client::{only, routes};

use crate::app::stack;
use crate::specs::foreign::{self, ComposeOptions};
use ops_context::context::Context;
use ops_context::flocks;
use ops_context::input;

pub const VARIABLE: &str = "QUELEA_NAMESPACE";

/// No flock can have this name.
fn file() -> Result<PathBuf> {
    Ok(flocks::root()?.join("default.namespace"))
}

/// # Errors
/// The text cannot be a namespace.
pub fn check(namespace: &str) -> Result<()> {
    ensure!(
        identity::name_is_valid(namespace),
        "{namespace:?} is not a namespace: use lower-case letters, digits and hyphens; see `quelea namespace ls`"
    );
    Ok(())
}

/// The name that a deployment gives to a project or a service, such as `my-notes` for `my_notes`.
/// A text that Compose would not take as a name is returned unchanged.
#[must_use]
pub fn as_stored(name: &str) -> String {
    let is_name = name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.ends_with(|c: char| c.is_ascii_alphanumeric())
        && name.len() <= identity::NAME_BYTES_MAX
        && name.chars().all(|c| c.is_ascii_alphanumeric() || "_-".contains(c));
    if is_name { compose::project_name(name) } else { name.to_owned() }
}

/// Returns the namespace in [`VARIABLE`], or else the stored one.
#[must_use]
pub fn default() -> Option<String> {
    let stored = || input::SETTINGS.read_text(file().ok()?).ok();
    let text = std::env::var(VARIABLE).ok().or_else(stored)?;
    Some(text.trim().to_owned()).filter(|it| !it.is_empty())
}

/// Stores the default namespace, or deletes it.
///
/// # Errors
/// The name is invalid, or the file cannot be written.
pub fn set_default(namespace: Option<&str>) -> Result<()> {
    namespace.map(check).transpose()?;
    identity::make_private_dir(&flocks::root()?)?;
    let file = file()?;
    std::fs::write(&file, namespace.unwrap_or_default())
        .with_context(|| format!("cannot write {}", file.display()))
}

/// Whether `docker compose` would find a project in the current directory.
#[must_use]
pub fn has_local_project() -> bool {
    foreign::is_project(Path::new("."), &ComposeOptions::default())
}

/// The namespace of that project.
#[must_use]
pub fn local_project() -> Option<String> {
    let change = has_local_project().then(|| stack::read(".", &ComposeOptions::default()))?.ok()?;
    change.namespaces().first().map(|it| (*it).to_owned())
}

/// Whether an app is deployed.
pub async fn has_app(context: &Context, namespace: &str, app: &str) -> Result<bool> {
    let apps: Vec<App> = context.endpoint.get(&only(&routes::apps(), namespace, app)).await?;
    Ok(apps.iter().any(|it| it.namespace == namespace && it.app == app))
}
