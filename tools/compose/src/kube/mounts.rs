//! A container's `volumeMounts`.

use compact::BTreeSet;

use super::container::Pod;
use super::environment::expanded;
use super::pod::{Source, Volume};
use super::projected::File;
use super::{Cx, Object, claims, inline};
use crate::load::is_true;
use crate::mounts::{KERNEL_PATH, files, is_kernel_path, mount_entry};
use crate::note::Weight;
use crate::volumes::note_new_subpath;
use crate::write::{Container, Document, Table};
use crate::yaml::Node;
use crate::{app, deployed};

/// Of the files of ConfigMaps and Secrets.
const DEFAULT_MODE: u32 = 0o644;

pub(super) fn mounts(
    cx: &mut Cx<'_>,
    pod: &Pod<'_>,
    node: &Node,
    container: &mut Container,
    document: &mut Document,
) {
    let (Object { namespace, name, .. }, own) =
        (pod.object, node.text_at("name").unwrap_or_default());
    let deployed = deployed::Container::of_workload(cx.request, namespace, name, &own);
    let mut hidden = Vec::new();
    // Release 0.5 gave files the mode 0444. Another would replace the pods.
    let is_same = container.table.text("image").is_some_and(|image| deployed.runs(image));
    let unwritable = BTreeSet::from_iter(deployed.files_with_mode(0o444).filter(|_| is_same));
    for mount in node.items_at("volumeMounts") {
        let read_only = is_true(mount, "readOnly");
        let text = |key: &str| mount.text_at(key).unwrap_or_default();
        let path = format!("/{}", text("mountPath").trim_matches('/'));
        if is_kernel_path(&path) {
            mount.consume();
            let key = "volumeMounts: /proc, /sys";
            cx.notes.add(Weight::Lacking, key, &pod.object.name, &mount.at, KERNEL_PATH);
            continue;
        }
        let subpath = subpath(cx, pod, mount, &container.env);
        let table = &mut container.table;
        match pod.volumes.get(&text("name")) {
            Some(Source::Values(files)) => {
                let copies = if subpath.is_none() {
                    files.len() * (8 + path.len() / 32)
                } else {
                    files.len() / 8
                };
                if !cx.index.budget.spend(copies) {
                    return;
                }
                if subpath.is_none()
                    && !files.is_empty()
                    && files::may_hide(&deployed, &path, &mount.at, &mut cx.notes)
                {
                    hidden.push(path.clone());
                }
                let is_wanted = |below: &String| subpath.as_ref().is_none_or(|part| part == below);
                for file in files.iter().filter(|file| is_wanted(&file.path)) {
                    let File { is_secret, map, key, path: below, mode } = file;
                    let Some(name) = cx.given(*is_secret, &pod.object.namespace, map, key) else {
                        let note = format!(
                            "{map} has no key `{key}`, or its value is not base64: the file is \
                             left out"
                        );
                        let Object { name, node, .. } = pod.object;
                        cx.notes.add(Weight::Lacking, "volumeMounts", name, &node.at, note);
                        continue;
                    };
                    let target =
                        if subpath.is_none() { format!("{path}/{below}") } else { path.clone() };
                    let mode = mode.unwrap_or(DEFAULT_MODE);
                    let is_kept = mode == DEFAULT_MODE && unwritable.contains(&*target);
                    let mut given = inline(&[("name", name.into()), ("path", target.into())]);
                    if !is_kept {
                        given.set("mode", format!("{mode:04o}"));
                    }
                    table.push(if *is_secret { "secrets" } else { "configs" }, given);
                }
            }
            Some(Source::Volume(volume)) => {
                let own =
                    subpath.as_ref().and_then(|part| part_entry(cx, pod, volume, mount, part));
                let subpath = subpath.filter(|_| own.is_none());
                let name = document.add_volume(own.unwrap_or_else(|| volume.entry.clone()));
                // Release 5157855 ignored `subPathExpr`.
                if let Some(part) = &subpath {
                    let (flock, namespace) = (&cx.request.flock, &pod.object.namespace);
                    let here = (table.text("name").unwrap_or_default().to_owned(), path.clone());
                    let is_whole = flock.local_mounts(namespace, &name).contains(&here);
                    if is_whole && text("subPath").is_empty() {
                        note_new_subpath(part, &path, &pod.object.name, &mount.at, &mut cx.notes);
                    }
                }
                let read_only = volume.read_only || read_only;
                table.push("mounts", mount_entry(name, path, subpath, read_only));
            }
            Some(Source::Nothing) => mount.consume(),
            None => {
                let note =
                    format!("the pod has no volume `{}`, so nothing is mounted", text("name"));
                cx.notes.add(Weight::Lacking, "volumeMounts", name, &mount.at, note);
                // It is an invalid value.
                mount.get("name").and_then(|it| it.parsed(|_| None::<()>));
            }
        }
    }
    files::hide(hidden, &mut container.table, document);
}

/// `subPath`, or `subPathExpr` if its variables are the same in every pod.
fn subpath(cx: &mut Cx<'_>, pod: &Pod<'_>, mount: &Node, env: &Table) -> Option<String> {
    let text = |key: &str| mount.text_at(key).filter(|text| !text.is_empty());
    let Some(expression) = text("subPathExpr") else { return text("subPath") };
    let path = expanded(&expression, env, &cx.index.budget)
        .replace("{{ app.namespace }}", &pod.object.namespace);
    if path.contains("$(") || path.contains("{{") {
        let note = format!(
            "`{expression}` is not known before a pod starts, so the whole volume would be \
             mounted; use `subPath`, or `volumeClaimTemplates` for a volume per replica"
        );
        cx.notes.change("subpaths", "subPathExpr", &pod.object.name, &mount.at, note);
        return None;
    }
    Some(path)
}

/// The entry for a subpath that is a volume of its own: a longer host path, or the separate volume
/// that release 5157855 made for it, as long as the flock has that.
fn part_entry(
    cx: &mut Cx<'_>,
    pod: &Pod<'_>,
    volume: &Volume,
    mount: &Node,
    part: &str,
) -> Option<Table> {
    let (flock, Object { name: app, namespace, .. }) = (&cx.request.flock, pod.object);
    let name = app::name(&format!("{}-{part}", volume.entry.text("name")?));
    let mut entry = volume.entry.clone().with("name", name.as_str());
    let has_data = flock.local_apps(namespace, &name).contains(&app::name(app).as_str());
    match (volume.entry.text("kind")?, &volume.claim) {
        ("host", None) => {
            return Some(entry.with("path", format!("{}/{part}", volume.entry.text("path")?)));
        }
        ("local", _) if has_data => {}
        ("named", Some(claim)) => {
            let owner = claims::part_owner(namespace, claim, part);
            // Another claim may have the very name that this part had.
            let is_ours = flock.has_local(namespace, &name) && !cx.claims.has(namespace, &name);
            if !is_ours && !flock.named.contains(&owner) {
                return None;
            }
            entry.remove("external");
            entry.set("source", owner.app);
        }
        _ => return None,
    }
    let note = format!(
        "the files of `{part}` stay in the separate volume {name}, where an earlier release put \
         them; a mount of the whole volume does not show them. To use them in another container, \
         mount the same `subPath` there"
    );
    cx.notes.add(Weight::Differs, "subPath", app, &mount.at, note);
    Some(entry)
}
