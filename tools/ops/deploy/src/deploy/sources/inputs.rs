//! Which input an object comes from, and which objects an input has dropped. A checkout has another
//! path on each machine, so an input is also recognised by the objects that it still has.

use std::path::Path;

use compact::{BTreeMap, BTreeSet};
use compose::SourceObject;

use super::store::{Entries, Entry};
use crate::deploy::work_tree;
use crate::specs::{Change, Input};

pub(super) const PIPE: &str = "-";
/// See [`Entry::peers`].
const PEERS_MAX: usize = 8;

fn directory_id(args: &Input, dir: &Path) -> u64 {
    let dir = Path::new(".").join(dir).canonicalize().unwrap_or_default();
    let inner = args.compose.checkout.as_ref().and_then(|it| dir.strip_prefix(&it.root).ok());
    sched::hash::stable(&[inner.unwrap_or(&dir).as_os_str().as_encoded_bytes()])
}

/// The directories that the command names as a whole.
pub(super) fn directories(args: &Input) -> BTreeSet<u64> {
    args.all()
        .iter()
        .map(Path::new)
        .filter(|it| it.is_dir())
        .map(|it| directory_id(args, it))
        .collect()
}

/// The objects of a command's files.
pub(super) fn entries(args: &Input, draft: &Change) -> Entries {
    let specs = draft.sources.iter().filter(|it| !it.is_converted).map(|it| SourceObject {
        namespace: it.spec.namespace.clone(),
        app: Some(it.spec.app.clone()),
        file: (&it.file).into(),
        ..SourceObject::default()
    });
    let objects = Vec::from_iter(specs.chain(draft.stack.iter().flat_map(|it| it.objects.clone())));
    let namespaces =
        BTreeSet::from_iter(objects.iter().filter(|it| !it.is_global()).map(|it| &it.namespace));
    let names = objects.iter().map(|it| it.app.as_ref().unwrap_or(&it.name).as_bytes());
    let (pipe, mut entries) = (sched::hash::stable(&Vec::from_iter(names)), Entries::new());
    for object in &objects {
        let SourceObject { kind, name, app, file, text, secrets: values, .. } = object.clone();
        let dir = Path::new(".")
            .join(file.with_file_name(""))
            .canonicalize()
            .ok()
            .filter(|_| file.is_file());
        let place = dir.and_then(|dir| {
            work_tree::place(&args.compose, &dir).or_else(|| dir.file_name().map(Into::into))
        });
        let place = place.unwrap_or_default().display().to_string();
        let (directory, file) = match file.parent().zip(file.file_name()).filter(|_| file.is_file())
        {
            Some((dir, name)) => (directory_id(args, dir), name.display().to_string()),
            None => (pipe, PIPE.to_owned()),
        };
        let secrets = values.iter().map(|(key, it)| (key.clone(), it.name.clone())).collect();
        let entry = Entry {
            kind,
            name,
            app,
            directory,
            place,
            file,
            text,
            secrets,
            values,
            ..Entry::default()
        };
        let homes = if object.is_global() && !namespaces.is_empty() {
            namespaces.clone()
        } else {
            [&object.namespace].into()
        };
        let copies = homes.into_iter().map(|it| Entry { namespace: it.clone(), ..entry.clone() });
        entries.extend(copies.map(|it| (it.key(), it)));
    }
    add_peers(&mut entries, &directories(args));
    entries
}

/// The apps of the input that `entry` came with: its whole directory, or else its file.
fn apps_beside<'a>(
    entry: &'a Entry,
    given: &'a Entries,
    whole: &'a BTreeSet<u64>,
) -> impl Iterator<Item = &'a String> {
    let is_beside = move |it: &&Entry| {
        (&it.namespace, it.directory) == (&entry.namespace, entry.directory)
            && it.file != PIPE
            && (it.file == entry.file || whole.contains(&it.directory))
    };
    given.values().filter(is_beside).filter_map(|it| it.app.as_ref())
}

fn add_peers(given: &mut Entries, whole: &BTreeSet<u64>) {
    let all = given.clone();
    for entry in given.values_mut().filter(|it| it.app.is_some()) {
        let others = apps_beside(entry, &all, whole).filter(|it| Some(*it) != entry.app.as_ref());
        entry.peers = others.take(PEERS_MAX).cloned().collect();
    }
}

/// Whether `new` comes with most of the apps that the input of `old` had.
fn has_peers(old: &Entry, new: &Entry, given: &Entries, whole: &BTreeSet<u64>) -> bool {
    let is_peer = |app: &String| old.peers.contains(app);
    old.namespace == new.namespace
        && new.app.as_ref().is_some_and(is_peer)
        && 2 * apps_beside(new, given, whole).filter(|it| is_peer(it)).count() > old.peers.len() + 1
}

/// Stored files, and pairs of a stored and a given directory.
type Matches<'a> = (BTreeSet<(u64, &'a String)>, BTreeSet<(u64, u64)>);

/// The stored inputs that are among the given ones. Unrelated inputs may each define a Namespace or
/// a common ConfigMap, so one with apps is recognised only by an app.
fn recognise<'a>(stored: &'a Entries, given: &Entries, prunes: bool) -> Matches<'a> {
    let counts = |it: &&Entry| it.kind != "Namespace";
    let beside =
        |directory| stored.values().filter(counts).filter(move |it| it.directory == directory);
    let (mut files, mut pairs) = (BTreeSet::new(), BTreeMap::<_, Vec<_>>::new());
    for (key, new) in given {
        let Some(old) = stored.get(key).filter(counts) else { continue };
        let has_only_settings =
            || beside(old.directory).all(|it| it.file != old.file || it.app.is_none());
        if old.file == new.file
            && (old.app.is_some()
                || old.file != PIPE && old.place == new.place && has_only_settings())
        {
            files.insert((old.directory, &old.file));
        }
        if old.file != PIPE && new.file != PIPE {
            pairs.entry((old.directory, new.directory)).or_default().push((old, new));
        }
    }

    pairs.retain(|(directory, _), common| {
        let has_most = 2 * common.len() + usize::from(prunes) > beside(*directory).count();
        match common.iter().find(|(old, _)| old.app.is_some()) {
            Some((old, new)) => has_most || old.place.starts_with('/') && old.place == new.place,
            None => has_most && beside(*directory).all(|it| it.app.is_none()),
        }
    });
    (files, pairs.into_keys().collect())
}

/// The keys of the stored objects that their own input no longer has. `prunes`: the operator has
/// asked to remove what is gone.
pub(super) fn dropped(
    stored: &Entries,
    given: &Entries,
    whole: &BTreeSet<u64>,
    prunes: bool,
) -> BTreeSet<String> {
    let (files, shared) = recognise(stored, given, prunes);
    let is_dropped = |old: &Entry| {
        files.contains(&(old.directory, &old.file))
            || given.values().any(|new| {
                let is_same = old.directory == new.directory
                    || shared.contains(&(old.directory, new.directory))
                    || has_peers(old, new, given, whole);
                // Scripts write unrelated specs to one file, one after the other.
                let is_same_file =
                    old.file == new.file && old.file != PIPE && (!old.is_spec() || prunes);
                is_same
                    && old.is_spec() == new.is_spec()
                    && (is_same_file || whole.contains(&new.directory))
            })
    };
    stored
        .iter()
        .filter(|(key, old)| !given.contains_key(*key) && is_dropped(old))
        .map(|(key, _)| key.clone())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each word is `FILE:OBJECT`. An object with a capital is a workload.
    fn entries(directory: u64, words: &str) -> Entries {
        let entry = |(file, name): (&str, &str)| {
            let app = name.starts_with(char::is_uppercase).then(|| name.to_owned());
            (
                name.to_owned(),
                Entry { directory, file: file.into(), app, text: "{}".into(), ..Entry::default() },
            )
        };
        words.split(' ').filter_map(|it| it.split_once(':')).map(entry).collect()
    }

    #[test]
    fn any_checkout_finds_an_orphan_after_the_other_apps_were_deleted() {
        let mut stored = entries(1, "web:Web db:Db old:Old");
        add_peers(&mut stored, &[1].into());
        stored.retain(|name, _| name == "Old");
        let found = |given| dropped(&stored, &entries(2, given), &[2].into(), false).len();
        assert_eq!([found("web:Web db:Db"), found("web:Web blog:Blog")], [1, 0]);
    }

    #[test]
    fn a_common_object_joins_no_inputs_and_a_clone_is_known_by_its_place() {
        let at = |directory, place: &str, words| {
            let mut all = entries(directory, words);
            all.values_mut().for_each(|it| it.place = place.into());
            all
        };
        let count = |old, new| dropped(&old, &new, &[2].into(), true).len();
        assert_eq!(count(at(1, "k8s", "f:Web f:common"), at(2, "k8s", "f:Api f:common")), 0);
        for (place, expected) in [("/k8s", 2), ("/hotfix", 0)] {
            assert_eq!(
                count(at(1, "/k8s", "a:Web b:Old c:policy"), at(2, place, "a:Web")),
                expected
            );
        }
    }

    #[test]
    fn only_its_own_input_drops_an_object() {
        let mut stored = entries(1, "web:Web web:service route:ingress db:Db");
        stored.extend(entries(9, "-:Chart -:secret -:policy"));
        for (directory, is_whole, given, expected) in [
            (1, false, "db:Db", ""),
            (2, false, "web:Web", "service"),
            (2, false, "fix:Web", ""),
            (1, false, "route:renamed", "ingress"),
            (2, true, "web:Other route:other", ""),
            (1, true, "web:Web web:service", "Db ingress"),
            (2, true, "web:Web web:service db:Db", "ingress"),
            (2, true, "db:Db", ""),
            (8, false, "-:Web -:secret", ""),
            (8, false, "-:Chart -:secret", "policy"),
        ] {
            let whole = BTreeSet::from_iter(is_whole.then_some(directory));
            let found = dropped(&stored, &entries(directory, given), &whole, false);
            assert_eq!(Vec::from_iter(found).join(" "), expected, "{given}");
        }
    }
}
