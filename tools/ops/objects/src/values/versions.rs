//! Versions of the config files that come with a Compose or Kubernetes file.
//!
//! Each content is stored a second time, under a name with its hash, and specs mount that one. A
//! version of an app thus names its files, and every rollback brings them back.

use anyhow::{Context as _, Result};
use compact::BTreeSet;
use gossip::Record;
use records::{ConfigObject, Key, Submission};
use toml::de::DeTable;

use ops_context::context::Context;

const MARK: &str = ".v-";
const HASH_DIGITS: usize = 12;
/// What is left of the 63 bytes of a name.
const STEM_BYTES_MAX: usize = 48;
/// Of each config, this many unused versions are kept, as far as they fit [`UNUSED_BYTES_MAX`].
const UNUSED_MAX: usize = 10;
/// Every node has all configs in memory.
const UNUSED_BYTES_MAX: usize = 256 << 10;

fn hash(bytes: &[u8]) -> String {
    let digest = imagefs::Digest::of(bytes).to_string();
    digest[digest.len() - HASH_DIGITS..].to_owned()
}

fn stem(config: &str) -> String {
    match config.len() > STEM_BYTES_MAX {
        true => {
            format!("{config:.0$}-{1}", STEM_BYTES_MAX - HASH_DIGITS - 1, hash(config.as_bytes()))
        }
        false => config.to_owned(),
    }
}

fn stem_of(version: &str) -> Option<&str> {
    let (stem, hash) = version.rsplit_once(MARK)?;
    (hash.len() == HASH_DIGITS && hash.bytes().all(|byte| byte.is_ascii_hexdigit())).then_some(stem)
}

/// The name of this content of a config.
#[must_use]
pub fn name(config: &str, bytes: &[u8]) -> String {
    format!("{}{MARK}{}", stem(config), hash(bytes))
}

/// Whether a name is that of a version.
#[must_use]
pub fn is_version(name: &str) -> bool {
    stem_of(name).is_some()
}

/// Whether `name` is that of a config or of one of its versions.
#[must_use]
pub fn belongs_to(name: &str, config: &str) -> bool {
    name == config || stem_of(name).is_some_and(|own| own == stem(config))
}

/// Renames the configs that a spec mounts at a path of their own, and keeps the rest of its text.
pub fn rename(document: &str, mut new_name: impl FnMut(&str) -> Option<String>) -> String {
    let mut renamed = document.to_owned();
    let Ok(spec) = DeTable::parse(document) else { return renamed };
    let containers = spec.get_ref().get("container").and_then(|it| it.get_ref().as_array());
    let lists = containers.into_iter().flatten().filter_map(|it| it.get_ref().get("configs"));
    let mounts =
        lists.filter_map(|list| list.get_ref().as_array()).flatten().map(|it| it.get_ref());
    let names = mounts.filter(|it| it.get("path").is_some()).filter_map(|it| it.get("name"));
    for name in Vec::from_iter(names).into_iter().rev() {
        if let Some(new) = name.get_ref().as_str().and_then(&mut new_name) {
            renamed.replace_range(name.span(), &format!("{new:?}"));
        }
    }
    renamed
}

/// The versions that a submission mounts.
#[must_use]
pub fn mounted(submission: &Submission) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    rename(&submission.document, |name| {
        names.extend(is_version(name).then(|| name.to_owned()));
        None
    });
    names
}

/// The configs of a namespace with their names, including versions.
pub async fn list(context: &Context, namespace: &str) -> Result<Vec<(String, Record)>> {
    let prefix = Key::Config(namespace, "").to_string();
    let records = context.records(&prefix).await?.into_iter().filter(|it| !it.is_tombstone());
    Ok(records.filter_map(|it| Some((it.key.strip_prefix(&prefix)?.to_owned(), it))).collect())
}

fn content(record: &Record) -> Result<Vec<u8>> {
    Ok(ConfigObject::from_body(record.body.as_deref().unwrap_or_default())?.bytes)
}

/// Stores the content of `from` under a name, unless it is there.
async fn copy(context: &Context, from: &Record, namespace: &str, name: &str) -> Result<()> {
    let key = Key::Config(namespace, name).to_string();
    let last = context.record(&key).await?;
    if last.as_ref().is_none_or(|last| last.body != from.body) {
        let body = from.body.as_deref().map(<[u8]>::to_vec);
        context.submit(&context.operator()?.record(&key, last.as_ref(), body)).await?;
    }
    Ok(())
}

/// For a restart: takes up the configs that were set by hand since the app's file was deployed.
pub async fn refresh(context: &Context, submission: &mut Submission) -> Result<()> {
    let (versions, namespace) = (mounted(submission), submission.namespace.clone());
    if versions.is_empty() {
        return Ok(());
    }
    for (config, record) in list(context, &namespace).await? {
        let is_own = |name: &str| name != config && belongs_to(name, &config);
        if record.at_ms > submission.revision_ms && versions.iter().any(|name| is_own(name)) {
            let new = name(&config, &content(&record)?);
            copy(context, &record, &namespace, &new).await?;
            submission.document =
                rename(&submission.document, |old| is_own(old).then(|| new.clone()));
        }
    }
    Ok(())
}

/// For a rollback: each config that a version mounts, with the record of its content then.
///
/// # Errors
/// A content was deleted.
pub async fn needed_by(
    context: &Context,
    submission: &Submission,
) -> Result<Vec<(String, Record)>> {
    let (versions, namespace) = (mounted(submission), &submission.namespace);
    let stored = if versions.is_empty() { Vec::new() } else { list(context, namespace).await? };
    let mut needed = Vec::new();
    for version in &versions {
        let (_, record) = stored.iter().find(|(name, _)| name == version).with_context(|| {
            format!(
                "its config file {namespace}/{} is no longer stored in that version; run the old \
                 file again",
                stem_of(version).unwrap_or(version)
            )
        })?;
        let config = stored.iter().find(|(name, _)| name != version && belongs_to(version, name));
        needed.extend(config.map(|(name, _)| (name.clone(), record.clone())));
    }
    Ok(needed)
}

/// Makes the result of [`needed_by`] the current content of its configs. Those that an app outside
/// the rollback mounts in another version stay, or its next restart would take the old content.
pub async fn restore(
    context: &Context,
    namespace: &str,
    needed: &[(String, Record)],
    is_rolled_back: impl Fn(&str) -> bool,
) -> Result<()> {
    let apps = if needed.is_empty() { Vec::new() } else { apps(context, namespace).await? };
    let others = apps.iter().filter(|it| !it.retired && !is_rolled_back(&it.app));
    let kept = BTreeSet::from_iter(others.flat_map(mounted));
    for (config, record) in needed {
        let restored = name(config, &content(record)?);
        if kept.iter().all(|version| *version == restored || !belongs_to(version, config)) {
            copy(context, record, namespace, config).await?;
        }
    }
    Ok(())
}

async fn apps(context: &Context, namespace: &str) -> Result<Vec<Submission>> {
    let records = context.records(&format!("s/{namespace}/")).await?;
    records.into_iter().filter_map(|it| it.body).map(|it| Ok(Submission::from_body(&it)?)).collect()
}

/// Deletes old versions that no app mounts or would fall back to.
pub async fn prune(context: &Context, namespace: &str) -> Result<()> {
    let mut stored = list(context, namespace).await?;
    let (mut used, apps) = (BTreeSet::new(), apps(context, namespace).await?);
    for app in &apps {
        used.extend(app.fallback()?.iter().chain([app]).flat_map(mounted));
    }
    stored.sort_by_key(|(_, record)| std::cmp::Reverse(record.at_ms));
    for record in surplus(&stored, &used, !apps.is_empty()) {
        context.submit(&context.operator()?.record(&record.key, Some(record), None)).await?;
    }
    Ok(())
}

/// `stored` has the newest first. While a rollback can bring a removed app back, the deleted
/// configs together keep as many versions as one config does.
fn surplus<'a>(
    stored: &'a [(String, Record)],
    used: &BTreeSet<String>,
    has_apps: bool,
) -> Vec<&'a Record> {
    let configs = stored.iter().filter(|(name, _)| !is_version(name));
    let mut room: compact::BTreeMap<String, (usize, usize)> =
        configs.map(|(name, _)| (stem(name), (UNUSED_MAX, UNUSED_BYTES_MAX))).collect();
    let mut deleted = has_apps.then_some((UNUSED_MAX, UNUSED_BYTES_MAX));
    let mut fits = |stem: &str, bytes: usize| {
        let (count, left) = room.get_mut(stem).or(deleted.as_mut())?;
        (*count, *left) = (count.checked_sub(1)?, left.checked_sub(bytes)?);
        Some(())
    };
    let unused = stored.iter().filter(|(name, _)| !used.contains(name));
    let surplus = unused.filter(|(name, record)| {
        let bytes = record.body.as_deref().map_or(0, <[u8]>::len);
        stem_of(name).is_some_and(|stem| fits(stem, bytes).is_none())
    });
    surplus.map(|(_, record)| record).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_version_has_a_valid_name_that_leads_to_its_config() {
        let long = |end: &str| format!("{}{end}", "a".repeat(62));
        for config in ["nginx.conf".to_owned(), long("1")] {
            let version = name(&config, b"one");
            assert!(sched::spec::bounds::is_value_name(&version) && is_version(&version));
            assert!(belongs_to(&version, &config) && !belongs_to(&version, &long("2")));
            assert_ne!(version, name(&config, b"two"));
        }
    }

    #[test]
    fn only_configs_with_a_path_are_renamed() {
        let spec = |name: &str| {
            format!(
                "[[container]]\nsecrets = [{{ name = \"a\", path = \"/s\" }}] # a\n\
                 configs = [{{ name = \"a\" }}, {{ name = \"{name}\", path = \"/a\" }}]\n\
                 [[container]]\nconfigs = [{{ name = \"{name}\", path = \"/b\" }}]\n"
            )
        };
        assert_eq!(rename(&spec("a"), |_| Some("longer".into())), spec("longer"));
    }

    #[test]
    fn used_versions_and_the_newest_others_are_kept() {
        let stored = |name: String, bytes: usize| {
            let record =
                Record::new(name.as_str(), 1, 1, "ann".into(), 0, Some(vec![0; bytes].into()));
            (name, record)
        };
        let mut all = vec![stored("small".into(), 1), stored("large".into(), 1)];
        all.extend((0..12).map(|n| stored(name("small", &[n]), 1)));
        all.extend((0..3).map(|n| stored(name("large", &[n]), UNUSED_BYTES_MAX)));
        all.push(stored(name("deleted", b""), 1));
        let used = [name("small", &[11]), name("large", &[2])].into();
        let deleted =
            Vec::from_iter(surplus(&all, &used, false).iter().map(|it| it.key.to_string()));
        assert_eq!(deleted, [name("small", &[10]), name("large", &[1]), name("deleted", b"")]);
    }
}
