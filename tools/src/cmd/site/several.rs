//! `--site`, and `sites` in a spec: runs a command at each site, with that site's own keys.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;
use std::process::ExitCode;

use anyhow::{Context as _, Result, bail, ensure};
use clap::FromArgMatches as _;
use client::routes;
use client::types::Sites;
use toml::de::{DeTable, DeValue};

use super::known::{self, KnownSite};
use crate::cli::{Apps, Cli, Command, Global, Image};
use crate::cmd::deploy::from_image;
use crate::cmd::list;
use crate::context::Context;
use crate::exit::{Code, Codes};

/// The spec key with the replicas of each site. `quelea` replaces it, so nodes never see it.
const KEY: &str = "sites";
/// The key beside it that has the other sites make up for a lost one. It becomes `[scale]`.
const SPILL_OVER: &str = "spill_over";

fn apps(command: &mut Command) -> Option<&mut Apps> {
    match command {
        Command::Run(run) => Some(&mut run.apps),
        Command::Plan(apps) => Some(apps),
        _ => None,
    }
}

/// The sites that a command line selects; empty for an ordinary command.
pub(crate) fn selected(cli: &mut Cli) -> Result<Vec<String>> {
    let typed = cli.global.site.clone();
    let is_one_file = |apps: &&mut Apps| {
        apps.more.is_empty() && from_image::is_spec(&apps.what) && Path::new(&apps.what).is_file()
    };
    let Some(apps) = apps(&mut cli.command).filter(is_one_file) else { return Ok(typed) };
    // Other errors are reported when the spec is parsed.
    let document = std::fs::read_to_string(&apps.what).unwrap_or_default();
    let Some((replicas, _)) = counts(&document).with_context(|| apps.what.clone())? else {
        return Ok(typed);
    };
    if typed.is_empty() || typed.iter().any(|name| name == known::ALL) {
        return Ok(replicas.into_iter().map(|(site, _)| site).collect());
    }
    if let Some(name) = typed.iter().find(|name| !replicas.iter().any(|(site, _)| site == *name)) {
        bail!("`{KEY}` in {} has no {name}: add it there, or leave it out of --site", apps.what);
    }
    Ok(typed)
}

/// The replicas by site in the order of the text, and the span of that entry.
type Counts = (Vec<(String, u32)>, Range<usize>);

fn counts(document: &str) -> Result<Option<Counts>> {
    let Ok(top) = DeTable::parse(document) else { return Ok(None) };
    let top = top.get_ref();
    let Some((key, value)) = top.get_key_value(KEY).filter(|_| top.contains_key("app")) else {
        return Ok(None);
    };
    let form = format!("write `{KEY} = {{ berlin = 3, oslo = 2 }}` above all tables");
    let is_inline = document.get(value.span()).is_some_and(|text| text.starts_with('{'));
    let table = value.get_ref().as_table().filter(|table| is_inline && !table.is_empty());
    let mut entries: Vec<_> = table.context(form.clone())?.iter().collect();
    ensure!(!top.contains_key("replicas"), "`{KEY}` sets the replicas: remove `replicas`");
    entries.sort_by_key(|(site, _)| site.span().start);
    let mut replicas = Vec::new();
    for (site, count) in entries {
        let count = match count.get_ref() {
            DeValue::Integer(n) => u32::from_str_radix(n.as_str(), n.radix()).ok(),
            _ => None,
        };
        let site = site.get_ref().to_string();
        let count = count.with_context(|| format!("{site} has no number of replicas: {form}"))?;
        replicas.push((site, count));
    }
    Ok(Some((replicas, key.span().start..value.span().end)))
}

/// A spec for one site, with `replicas` in place of `sites`.
pub(crate) fn for_site(mut document: String, site: Option<&str>) -> Result<String> {
    let Some((replicas, span)) = counts(&document)? else { return Ok(document) };
    let own = replicas.iter().find(|(name, _)| Some(name.as_str()) == site);
    let (site, count) =
        own.with_context(|| format!("a spec with `{KEY}` must be run from a file"))?;
    let mut edits = vec![(span, format!("replicas = {count}"))];
    if let Some((is_on, span)) = spill_over(&document)? {
        let scale = if is_on { scale_for(site, *count, &replicas)? } else { String::new() };
        edits.push((span, scale));
    }
    edits.sort_by_key(|(span, _)| std::cmp::Reverse(span.start));
    edits.into_iter().for_each(|(span, text)| document.replace_range(span, &text));
    Ok(document)
}

/// The value of `spill_over`, and the span of that entry.
fn spill_over(document: &str) -> Result<Option<(bool, Range<usize>)>> {
    let top = DeTable::parse(document)?;
    let Some((key, value)) = top.get_ref().get_key_value(SPILL_OVER) else { return Ok(None) };
    let is_on =
        value.get_ref().as_bool().with_context(|| format!("write `{SPILL_OVER} = true`"))?;
    ensure!(
        !is_on || !top.get_ref().contains_key("scale"),
        "this app has [scale]: write `{SPILL_OVER} = {{ berlin = 3, oslo = 2 }}` there"
    );
    Ok(Some((is_on, key.span().start..value.span().end)))
}

/// The surviving sites share a lost one's replicas equally, rounded up.
fn scale_for(site: &str, min: u32, replicas: &[(String, u32)]) -> Result<String> {
    let others: Vec<_> = replicas.iter().filter(|(name, _)| name != site).collect();
    let survivors = u32::try_from(others.len())?;
    ensure!(survivors > 0, "`{SPILL_OVER}` needs two sites or more in `{KEY}`");
    let shares = others.iter().map(|(name, count)| (name, count.div_ceil(survivors)));
    let max = shares.clone().fold(min, |max, (_, share)| max.saturating_add(share));
    let shares: Vec<String> = shares.map(|(name, share)| format!("{name} = {share}")).collect();
    let shares = shares.join(", ");
    Ok(format!("scale = {{ min = {min}, max = {max}, {SPILL_OVER} = {{ {shares} }} }}"))
}

/// Whether a command can be repeated: it ends by itself and does not read standard input.
fn repeats(command: &mut Command) -> bool {
    match command {
        Command::Run(_) | Command::Plan(_) => {
            apps(command).is_some_and(|apps| apps.all().iter().all(|word| word != "-"))
        }
        Command::Ps { watch, .. } => !*watch,
        Command::Image(Image::Import { path, .. }) => path != Path::new("-"),
        Command::Image(Image::Ls | Image::Pull { .. } | Image::Push { .. })
        | Command::Ls
        | Command::Nodes
        | Command::Sites
        | Command::Why { .. }
        | Command::Scale(_)
        | Command::Stop(_)
        | Command::Start(_)
        | Command::Restart(_)
        | Command::Rollback(_)
        | Command::Rm(_) => true,
        _ => false,
    }
}

/// Connects to a site. Without a list of its nodes a bundle leads to the local agent, which may be
/// another site's, so the name is checked.
pub(super) async fn connect(site: &KnownSite, options: Global) -> Result<(Global, Context)> {
    let options = crate::flocks::choose(options)?;
    let context = Context::find(&options)?;
    let Sites { name, .. } = context.endpoint.get(&routes::sites()).await?;
    ensure!(
        name == site.name,
        "{} is not a node of {}: pass one with --node NAME@ADDRESS",
        context.endpoint,
        site.name
    );
    Ok((options, context))
}

/// Runs the command at one site after the other. A site that cannot be reached is skipped. Any
/// other failure stops the rest, so a bad version does not spread.
pub(crate) fn run(mut cli: Cli, names: &[String]) -> Result<ExitCode> {
    let sites = known::find(names, &cli.global)?;
    let is_alone = sites.len() == 1 && names != [known::ALL];
    ensure!(
        is_alone || repeats(&mut cli.command),
        "this command runs at one site at a time, and standard input is read once: name one site"
    );
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let (codes, mut code) = (Codes::new(&cli), ExitCode::SUCCESS);
    let mut listed = BTreeMap::new();
    for (at, site) in sites.iter().enumerate() {
        let options = site.options(&cli.global, is_alone);
        let (options, context) = match runtime.block_on(connect(site, options)) {
            Ok(connected) => connected,
            Err(error) if !is_alone && Code::of(&error) == Code::Unreachable => {
                eprintln!("quelea: {} is skipped: {error:#}", site.name);
                code = codes.of(&error);
                continue;
            }
            Err(error) => return Err(error.context(site.name.clone())),
        };
        if let (false, Command::Ps { app, .. }) = (is_alone, &cli.command) {
            let view = runtime.block_on(list::ps_view(&context, app.as_deref()));
            listed.insert(site.name.clone(), view.with_context(|| site.name.clone())?);
            continue;
        }
        if !is_alone {
            eprintln!("{}{}:", if at == 0 { "" } else { "\n" }, site.name);
        }
        let mut again = Cli::from_arg_matches(&crate::cli::command().get_matches())?;
        again.global = options;
        if let Some(apps) = apps(&mut again.command) {
            apps.at_site = Some(site.name.clone());
        }
        let ended = crate::cmd::run_at_one_flock(again);
        let rest: Vec<&str> = sites.iter().skip(at + 1).map(|site| site.name.as_str()).collect();
        if !ended.as_ref().is_ok_and(|code| *code == ExitCode::SUCCESS) {
            if !rest.is_empty() {
                eprintln!("it failed at {}, so it is not run at {}", site.name, rest.join(", "));
            }
            return ended;
        }
    }
    if !listed.is_empty() {
        list::show_by_site(cli.global.output, &listed)?;
    }
    Ok(code)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sites_become_the_replicas_of_one() {
        let spec = "app = \"web\"\nsites = { oslo = 2, berlin = 0x3 } # both\n[update]\n";
        let order: Vec<_> = counts(spec).unwrap().unwrap().0;
        assert_eq!(order, [("oslo".to_owned(), 2), ("berlin".to_owned(), 3)]);
        let berlin = for_site(spec.into(), Some("berlin")).unwrap();
        assert_eq!(berlin, "app = \"web\"\nreplicas = 3 # both\n[update]\n");
        assert_eq!(for_site(berlin.clone(), None).unwrap(), berlin);
    }

    #[test]
    fn the_surviving_sites_share_the_replicas_of_a_lost_one() {
        let spec = "app = \"web\"\nspill_over = true\nsites = { oslo = 2, berlin = 3, rome = 1 }\n";
        let scale = "scale = { min = 2, max = 5, spill_over = { berlin = 2, rome = 1 } }";
        let oslo = for_site(spec.into(), Some("oslo")).unwrap();
        assert_eq!(oslo, format!("app = \"web\"\n{scale}\nreplicas = 2\n"));
        let off = for_site(spec.replace("true", "false"), Some("oslo")).unwrap();
        assert_eq!(off, "app = \"web\"\n\nreplicas = 2\n");
        for (text, words) in [
            (spec.replace("true", "2"), "write `spill_over = true`"),
            (spec.replace(", berlin = 3, rome = 1", ""), "two sites or more"),
            (format!("{spec}[scale]\nmax = 9"), "this app has [scale]"),
        ] {
            let error = for_site(text, Some("oslo")).unwrap_err();
            assert!(error.to_string().contains(words), "{error}");
        }
    }

    #[test]
    fn other_forms_are_refused_with_the_right_one() {
        for (text, words) in [
            ("sites = [\"oslo\"]", "write `sites = {"),
            ("sites = {}", "write `sites = {"),
            ("[sites]\noslo = 2", "write `sites = {"),
            ("sites.oslo = 2", "write `sites = {"),
            ("sites = { oslo = -1 }", "oslo has no number"),
            ("sites = { oslo = 1 }\nreplicas = 1", "remove `replicas`"),
            ("sites = { oslo = 1 }", "from a file"),
        ] {
            let error = for_site(format!("app = \"web\"\n{text}\n"), None).unwrap_err();
            assert!(error.to_string().contains(words), "{text}: {error}");
        }
    }
}
