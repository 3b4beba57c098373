//! Changes a repository's password. The new key is added before the flock switches to it, and the
//! old one is removed last, so the flock can open the repository at every moment.

use std::path::PathBuf;

use anyhow::{Context as _, Result, ensure};
use client::routes;
use client::types::{ChangeRepositoryKeys, RepositoryAccess};
use records::backup::{BackupSettings, PASSWORD};

use super::repository::{self, or_too_old};
use super::schedule;
use ops_context::context::Context;

pub async fn change(context: &Context, file: &PathBuf) -> Result<BackupSettings> {
    let (password, mut settings) =
        (repository::read_password(file)?, schedule::settings(context).await?);
    ensure!(!settings.repository.is_empty(), "this flock has no backup repository");
    ensure!(!settings.is_drill, schedule::DRILL_REFUSAL);
    let mut old =
        RepositoryAccess { repository: settings.repository.clone(), ..Default::default() };
    for name in settings.credentials.keys() {
        old.credentials.insert(name.clone(), repository::stored(context, name).await?);
    }
    let mut new = old.clone();
    let is_stored =
        new.credentials.insert(PASSWORD.into(), password.clone()).as_ref() == Some(&password);
    let node = repository::runner(context).await?.endpoint;
    let keys = async |access: &RepositoryAccess, add, remove| {
        let change = ChangeRepositoryKeys { access: access.clone(), add, remove };
        node.post::<String>(&routes::repository_keys(), &change).await.map_err(or_too_old)
    };
    let note_old_key = async |id| {
        schedule::update(context, |settings| {
            settings.old_key = id;
            Ok(())
        })
        .await
    };
    if !is_stored {
        // A second key with the same password would survive the next change.
        let add = keys(&new, None, None).await.is_err().then_some(password);
        let old_key = keys(&old, add, Some(settings.old_key)).await;
        settings = note_old_key(old_key.context("the password is unchanged")?).await?;
    }
    let credentials = repository::store(context, &new).await?;
    let switch = |settings: &mut BackupSettings| {
        settings.credentials = credentials;
        Ok(())
    };
    schedule::update(context, switch).await?;
    let removed = keys(&new, None, Some(settings.old_key)).await;
    removed.context(
        "the flock uses the new password, but the old one still works; repeat the command",
    )?;
    note_old_key(String::new()).await
}
