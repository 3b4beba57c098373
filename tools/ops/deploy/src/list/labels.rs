//! Selects apps by their labels.

use anyhow::{Result, ensure};
use client::routes;
use client::types::App;
use sched::spec::Selector;

use super::AppList;
use ops_context::context::Context;
use ops_context::failure::missing;

/// Keeps the selected apps and their replicas.
///
/// # Errors
/// The node reports no labels. `!key` would then select every app.
pub fn filter(mut list: AppList, selector: Option<&Selector>) -> Result<AppList> {
    let Some(selector) = selector else { return Ok(list) };
    ensure!(
        list.apps.iter().all(|app| !app.labels.is_empty()),
        "the connected node is too old to report labels; upgrade it, or name the apps"
    );
    list.apps.retain(|app| selector.matches(&app.labels));
    list.pods.retain(|pod| selector.matches(&pod.labels));
    Ok(list)
}

/// The selected apps among those that lists show, each as `NAMESPACE/APP`. Empty only without a
/// selector.
pub async fn select(context: &Context, selector: Option<&Selector>) -> Result<Vec<String>> {
    if selector.is_none() {
        return Ok(Vec::new());
    }
    let mut apps: Vec<App> = context.endpoint.get(&routes::apps()).await?;
    apps.retain(|app| context.lists(&app.namespace));
    let apps = filter(AppList { apps, pods: Vec::new() }, selector)?.apps;
    if apps.is_empty() {
        return Err(missing("no app has these labels; `quelea app ls -o wide` lists them"));
    }
    Ok(apps.iter().map(|it| format!("{}/{}", it.namespace, it.app)).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_older_node_is_refused() {
        let list = || AppList { apps: vec![App::default()], pods: Vec::new() };
        assert!(filter(list(), Some(&"!keep".parse().unwrap())).is_err());
        assert_eq!(filter(list(), None).unwrap().apps.len(), 1);
    }
}
