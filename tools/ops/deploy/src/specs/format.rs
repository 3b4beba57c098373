//! Recognises what a file or a directory is, also if it has a mistake or needs another program.

use std::path::{Path, PathBuf};

use anyhow::{Result, bail};
use compact::BTreeSet;

use ops_context::text::shortened;

const KUSTOMIZATIONS: [&str; 3] = ["kustomization.yaml", "kustomization.yml", "Kustomization"];

fn has_extension(file: &Path, extensions: &[&str]) -> bool {
    file.extension().is_some_and(|own| extensions.iter().any(|it| own.eq_ignore_ascii_case(it)))
}

fn content_lines(text: &str) -> impl Iterator<Item = &str> {
    let is_content = |line: &&str| !matches!(line.trim(), "" | "---");
    text.lines().filter(is_content).filter(|line| !line.trim_start().starts_with('#'))
}

/// Whether a line sets `app`, as each spec does. It needs no parser, whatever the text's size.
pub(super) fn names_app(text: &str) -> bool {
    let mut keys = text.lines().filter_map(|line| line.split_once('='));
    keys.any(|(key, _)| key.trim().trim_matches(['"', '\'']) == "app")
}

/// Whether a file is for the converter: by its content, or else because it is YAML and no spec.
pub fn is_foreign(file: &Path, text: &str) -> bool {
    let opens_block = || content_lines(text).next().is_some_and(|it| it.trim_end().ends_with(':'));
    let is_yaml = || {
        has_extension(file, &["yaml", "yml", "json"])
            || !has_extension(file, &["toml"]) && opens_block()
    };
    // That is what a failed `helm template` leaves.
    let is_empty_pipe = file == Path::new("-") && content_lines(text).next().is_none();
    compose::is_foreign(text) || is_empty_pipe || is_yaml() && !names_app(text)
}

/// Refuses a file that is neither a Compose file nor a manifest, unless it overrides a Compose
/// file.
pub(super) fn check_files(files: &[PathBuf]) -> Result<()> {
    let (mut unknown, mut has_compose) = (None, false);
    for file in files {
        if file.file_name().is_some_and(|name| KUSTOMIZATIONS.iter().any(|it| name == *it)) {
            let dir = file.parent().filter(|it| *it != Path::new("")).unwrap_or(Path::new("."));
            return Err(needs_kustomize(dir));
        }
        // The converter reports a file that cannot be read.
        match super::text(file).ok().filter(|_| !file.is_dir()) {
            Some(text) if compose::is_foreign(&text) => has_compose |= !text.contains("apiVersion"),
            Some(text) => unknown = unknown.or(Some((file, text))),
            None => has_compose = true,
        }
    }
    let Some((file, text)) = unknown.filter(|_| !has_compose) else { return Ok(()) };
    let name = if file == Path::new("-") { Path::new("standard input") } else { file }.display();
    let needs = "a Compose file needs `services:` at its top level, and a Kubernetes manifest \
                 `apiVersion:`";
    match content_lines(&text).next() {
        None => bail!("{name} is empty; {needs}"),
        Some(_) if names_app(&text) => bail!("{name} is a spec, and needs no conversion"),
        Some(line)
            if line.starts_with('{')
                && let Err(error) = serde_json::from_str::<serde::de::IgnoredAny>(&text) =>
        {
            bail!("{name} is not valid JSON: {error}")
        }
        Some(line) => bail!("{name} begins with `{}`; {needs}", shortened(line.trim(), 80)),
    }
}

fn needs_kustomize(dir: &Path) -> anyhow::Error {
    let dir = dir.display();
    anyhow::anyhow!(
        "{dir} is a Kustomize directory; render it first: `kubectl kustomize {dir} | quelea run -`"
    )
}

/// Whether a directory is the input of Kustomize or Helm.
pub(super) fn is_template(dir: &Path) -> bool {
    KUSTOMIZATIONS.iter().chain(&["Chart.yaml"]).any(|name| dir.join(name).is_file())
}

/// Whether a kustomization only lists these files, so that it changes nothing about them.
fn only_lists(text: &str, files: &[PathBuf]) -> bool {
    let is_head = |line: &&str| line.starts_with("apiVersion:") || line.starts_with("kind:");
    let lines = content_lines(text).filter(|line| !is_head(line));
    let words = lines
        .flat_map(|it| it.split(" #").take(1))
        .flat_map(|it| it.split(|c: char| c.is_whitespace() || "[],\"'".contains(c)));
    let words = words.filter(|it| !matches!(*it, "" | "-")).map(|it| it.trim_start_matches("./"));
    let names = files.iter().filter_map(|file| file.file_name()?.to_str());
    BTreeSet::from_iter(words) == BTreeSet::from_iter(names.chain(["resources:"]))
}

/// The manifests that a directory stands for.
///
/// # Errors
/// Kustomize or Helm would make something else of them.
pub(super) fn plain_manifests(dir: &Path) -> Result<Vec<PathBuf>> {
    if dir.join("Chart.yaml").is_file() {
        let dir = dir.display();
        bail!("{dir} is a Helm chart; render it first: `helm template NAME {dir} | quelea run -`");
    }
    let mut files = super::manifests(dir);
    for own in KUSTOMIZATIONS.iter().map(|name| dir.join(name)).filter(|it| it.is_file()) {
        files.retain(|file| *file != own);
        if !only_lists(&super::text(&own)?, &files) {
            return Err(needs_kustomize(dir));
        }
    }
    Ok(files)
}

#[cfg(test)]
mod tests {
    use super::super::foreign::ComposeOptions;
    use ops_context::report::Silent;

    const POD: &str = "apiVersion: v1\nkind: Pod\nmetadata: {name: web}\n\
                       spec: {containers: [{name: c, image: i}]}\n";

    /// The apps of the arguments among these files, or the error.
    fn read(files: &[(&str, &str)], arguments: &str) -> String {
        let dir = scratch::temp_dir("format");
        files.iter().for_each(|(name, text)| std::fs::write(dir.join(name), text).unwrap());
        let paths = arguments.split(' ').map(|name| dir.join(name).display().to_string());
        let options = ComposeOptions { project: Some("shop".into()), ..Default::default() };
        let change = super::super::change(&Vec::from_iter(paths), &options, &Silent);
        std::fs::remove_dir_all(dir).unwrap();
        change.map_or_else(|it| it.to_string(), |it| it.specs().map(|it| &*it.app).collect())
    }

    #[test]
    fn yaml_with_a_mistake_gets_the_advice_of_its_format() {
        for (name, text, advice) in [
            ("compose.yaml", "", "is empty; a Compose file needs `services:`"),
            ("compose.YML", "# later\n---\n", "is empty"),
            ("compose.yaml", "service:\n  web: {image: i}", "begins with `service:`; a Compose"),
            ("stack", "Services:\n  web: {image: i}", "begins with `Services:`"),
            ("pod.yaml", "kind: Pod\n", "manifest `apiVersion:`"),
            ("pod.json", "{\"kind\": \"Pod\"}", "manifest `apiVersion:`"),
            (
                "cut.json",
                "{\"services\": {",
                "not valid JSON: EOF while parsing an object at line 1",
            ),
            ("kustomization.yaml", "resources: [a.yaml]", "kubectl kustomize"),
            ("web.toml", "app:\n", "web.toml: 1 error"),
        ] {
            let said = read(&[(name, text)], name);
            assert!(said.contains(advice), "{name}: {said}");
        }
        let spec = "app = 'web'\n[[container]]\nname = 'c'\nimage = 'i'\n";
        assert_eq!(read(&[("spec.yaml", spec)], "spec.yaml"), "web");
        let both = [("a.yaml", "services: {web: {image: i}}"), ("b.yaml", "volumes: {data: }")];
        assert_eq!(read(&both, "a.yaml b.yaml"), "web", "an override needs no services");
    }

    #[test]
    fn a_directory_is_not_deployed_without_the_program_that_renders_it() {
        let head = "apiVersion: kustomize.config.k8s.io/v1beta1\nkind: Kustomization\n";
        for (name, text, result) in [
            ("kustomization.yaml", "resources: [pod.yaml]".into(), "web"),
            ("kustomization.yaml", format!("{head}resources:\n- ./pod.yaml # it\n"), "web"),
            ("kustomization.yaml", format!("{head}resources: [pod.yaml, ../base]"), "kustomize"),
            ("kustomization.yml", "namespace: a\nresources: [pod.yaml]".into(), "kustomize"),
            ("Kustomization", "resources: []".into(), "kustomize"),
            ("Chart.yaml", "apiVersion: v2\nname: shop".into(), "helm template"),
            ("values.yaml", "replicas: 2".into(), "values.yaml begins with `replicas: 2`"),
        ] {
            let said = read(&[("pod.yaml", POD), (name, &text)], ".");
            assert!(if result == "web" { said == result } else { said.contains(result) }, "{said}");
        }
    }
}
