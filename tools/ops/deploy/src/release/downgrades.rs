//! Finds the apps that would go back to an image which may harm their data.

use anyhow::Result;
use compact::BTreeSet;
use ops_context::context::Context;
use planner::DesiredState;
use releases::Phase;

use super::State;

/// The apps of the releases that have paused because an image may have upgraded data.
async fn paused(context: &Context, state: &State) -> Result<BTreeSet<String>> {
    let namespaces = state.apps.values().map(|app| app.member.submission.namespace.as_str());
    let mut all = super::commit::list(context, &namespaces.collect()).await?.releases;
    all.retain(|it| it.phase == Phase::Paused && it.reason.contains(planner::UPGRADE_RISK));
    let keys = all.iter().flat_map(|release| &release.keys);
    Ok(keys.filter_map(|key| Some(key.strip_prefix("s/")?.to_owned())).collect())
}

/// A rollback warns of each other image, and is refused where a release has paused for that.
pub async fn of_rollback(
    context: &Context,
    state: &State,
    wanted: &mut DesiredState,
) -> Result<()> {
    let (paused, all) = (paused(context, state).await?, state.versions());
    let names = all.iter().filter(|app| app.may_upgrade_data()).map(|app| app.name.clone());
    (wanted.upgraded, wanted.downgraded) = names.partition(|name| paused.contains(name));
    Ok(())
}

/// The former files are refused likewise.
pub async fn of_files(context: &Context, state: &State, wanted: &mut DesiredState) -> Result<()> {
    let goes_back = |new: &&planner::App| {
        let Some(now) = state.apps.get(&new.name).map(|app| &app.version) else { return false };
        let digests = |it: &records::Submission| BTreeSet::from_iter(it.digests().into_values());
        let former = now.submission.fallback().ok().flatten();
        now.may_upgrade_data()
            && former.is_some_and(|it| {
                digests(&it) == digests(&new.submission) && digests(&it) != digests(&now.submission)
            })
    };
    let names =
        BTreeSet::from_iter(wanted.apps.iter().filter(goes_back).map(|app| app.name.clone()));
    if !names.is_empty() {
        let paused = paused(context, state).await?;
        wanted.upgraded = names.into_iter().filter(|name| paused.contains(name)).collect();
    }
    Ok(())
}
