//! `quelea run compose.yaml api`: some services of a Compose project.

use anyhow::{Result, ensure};
use compact::BTreeSet;
use compose::Conversion;
use sched::Spec;

use super::Source;
use ops_context::text::shortened;

/// Narrows a project to the named services and those that they wait for. The others count as those
/// of a disabled profile, so they are neither changed nor orphans.
pub(super) fn select(
    stack: &mut Conversion,
    sources: &mut Vec<Source>,
    names: &[&String],
) -> Result<()> {
    let all = Vec::from_iter(sources.iter().filter(|it| it.is_converted).map(|it| &it.spec));
    let mut wanted = BTreeSet::new();
    for typed in names {
        let name = compose::project_name(typed);
        ensure!(
            !stack.inactive.contains(&name),
            "the service {typed} is in a disabled profile; enable that with --profile"
        );
        // Services that share a pod are its containers.
        let has =
            |spec: &&&Spec| spec.app == name || spec.containers.iter().any(|c| c.name == name);
        let Some(spec) = all.iter().find(has) else {
            let known = Vec::from_iter(all.iter().map(|spec| spec.app.as_str())).join(", ");
            anyhow::bail!(
                "{typed} is neither a file nor a service of the project, which has: {}",
                shortened(&known, 400)
            );
        };
        wanted.insert(spec.app.clone());
    }
    let mut count = 0;
    while count < wanted.len() {
        count = wanted.len();
        let awaited = all.iter().filter(|it| wanted.contains(&it.app)).flat_map(|it| &it.before);
        wanted.extend(Vec::from_iter(awaited.cloned()));
    }
    // The app of an alias goes with its service.
    let rules = BTreeSet::from_iter(wanted.iter().map(|app| format!("`app == {app}`")));
    let aliases = all.iter().filter(|spec| {
        spec.serve.apps.iter().any(|selector| rules.contains(&selector.to_string()))
    });
    wanted.extend(aliases.map(|spec| spec.app.clone()));

    let others = stack.apps.extract_if(.., |app| !wanted.contains(&app.name));
    stack.inactive.extend(others.map(|app| app.name));
    sources.retain(|it| !it.is_converted || wanted.contains(&it.spec.app));
    keep_needs(stack, &Vec::from_iter(sources.iter().map(|it| &it.spec)));
    Ok(())
}

/// Leaves out the values, builds and files that none of these specs uses.
fn keep_needs(stack: &mut Conversion, specs: &[&Spec]) {
    let containers = || specs.iter().flat_map(|spec| spec.containers.iter());
    let values = BTreeSet::from_iter(containers().flat_map(|c| {
        let secrets = c.secrets.iter().map(|it| (true, &it.name));
        secrets.chain(c.configs.iter().map(|it| (false, &it.name)))
    }));
    stack.values.retain(|it| values.contains(&(it.is_secret, &it.name)));
    stack.builds.retain(|build| containers().any(|it| it.image == build.image));
    let volumes = || specs.iter().flat_map(|spec| spec.volumes.iter().map(move |it| (spec, it)));
    stack.contents.retain(|image, _| volumes().any(|(_, it)| it.image.as_ref() == Some(image)));
    let owners = BTreeSet::from_iter(volumes().filter_map(|(spec, it)| it.owner(&spec.namespace)));
    stack.copies.retain(|owner, _| owners.contains(owner));
}

#[cfg(test)]
mod tests {
    use super::super::change;
    use super::super::foreign::ComposeOptions;
    use ops_context::report::Silent;

    #[test]
    fn a_service_comes_with_what_it_waits_for_and_nothing_else() {
        let dir = scratch::temp_dir("services");
        let text = "services:
          my_api: { image: i, depends_on: { setup: { condition: service_completed_successfully } } }
          setup: { image: i }
          web: { build: ., configs: [page] }
          debug: { image: i, profiles: [debug] }
configs: { page: { content: hello } }";
        std::fs::write(dir.join("compose.yaml"), text).unwrap();
        let read = |service: &str| {
            let words = [dir.join("compose.yaml").display().to_string(), service.into()];
            change(&words, &ComposeOptions::default(), &Silent)
        };
        let api = read("my_api").unwrap();
        assert_eq!(Vec::from_iter(api.specs().map(|it| &it.app)), ["setup", "my-api"]);
        let stack = api.stack.unwrap();
        assert_eq!(Vec::from_iter(&stack.inactive), ["debug", "web"]);
        assert_eq!((stack.values.len(), stack.builds.len()), (0, 0));
        let stack = read("web").unwrap().stack.unwrap();
        assert_eq!((stack.apps.len(), stack.values.len(), stack.builds.len()), (1, 1, 1));
        assert!(read("wbe").unwrap_err().to_string().contains("has: my-api, setup, web"));
        assert!(read("debug").unwrap_err().to_string().contains("--profile"));
        std::fs::remove_dir_all(dir).unwrap();
    }
}
