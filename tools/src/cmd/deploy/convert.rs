//! `quelea app convert`: prints Compose and Kubernetes files as specs.

use std::path::{Path, PathBuf};

use anyhow::Result;
use compose::{Conversion, Source, ValueObject};
use sched::spec::units::show_size;
use serde_json::json;

use crate::cli::Convert;
use crate::ops::specs::{self, foreign};
use crate::output::{self, Format};
use crate::redact;

/// Prints the specs on standard output and the conversion notes on standard error.
pub(crate) fn convert(format: Format, args: &Convert) -> Result<()> {
    let options =
        foreign::ComposeOptions { is_offline: true, is_final: true, ..(&args.translation).into() };
    let converted = foreign::convert(&specs::foreign_files(&args.files, &options)?, &options)?;
    match format {
        Format::Json => output::json(&to_json(&converted))?,
        Format::Name => {
            converted.apps.iter().for_each(|app| println!("{}/{}", app.namespace, app.name))
        }
        Format::Table | Format::Wide => {
            print!("{}", text(&args.files, &converted, &options, args.show_secrets))
        }
    }
    foreign::report_notes(&converted, &output::Stderr);
    Ok(())
}

fn to_json(converted: &Conversion) -> serde_json::Value {
    let apps = converted.apps.iter().map(|app| json!({ "app": app.name, "spec": app.text }));
    let notes = converted.notes.iter().map(|note| {
        let [key, text] = [&note.key, &note.text].map(|text| redact::passwords(text));
        let of = Vec::from_iter(note.of.iter().map(|name| redact::passwords(name)));
        json!({ "key": key, "of": of, "text": text, "forced": note.force })
    });
    json!({
        "namespace": converted.namespace,
        "apps": apps.collect::<Vec<_>>(),
        "notes": notes.collect::<Vec<_>>(),
    })
}

/// The commands that provide the images, values and volumes of the specs.
fn prerequisites(converted: &Conversion, again: Option<&str>, shows_secrets: bool) -> Vec<String> {
    let builds = converted.builds.iter().map(|build| {
        let words: Vec<String> = build
            .args
            .iter()
            .chain([&build.context])
            .map(|word| argument(word, shows_secrets))
            .collect();
        format!("docker build {} && quelea image push {}", words.join(" "), quoted(&build.image))
    });
    let values = converted.values.iter().map(|value| command(value, again, shows_secrets));
    let volumes =
        converted.unmounted.iter().map(|volume| match (&volume.class, volume.size_bytes) {
            (Some(class), _) => {
                let single = if volume.single_node { " --single-node" } else { "" };
                format!("quelea volume create {} --class {class}{single}", volume.owner)
            }
            (None, 0) => format!("quelea volume create {}", volume.owner),
            (None, size) => {
                format!("quelea volume create {} --size {}", volume.owner, show_size(size))
            }
        });
    let classes = converted.shares.iter().map(|share| class_command(share, shows_secrets));
    let copies = converted.copies.iter().map(|(volume, path)| import_command(volume, path));
    builds.chain(values).chain(classes).chain(volumes).chain(copies).collect()
}

/// Returns the command that fills the volume of a bind mount, unless that exists.
fn import_command(volume: &sched::Owner, path: &Path) -> String {
    let import = match path.parent().zip(path.file_name()).filter(|_| !path.is_dir()) {
        Some((dir, name)) => {
            let (dir, name) =
                (quoted(&dir.display().to_string()), quoted(&format!("./{}", name.display())));
            format!("tar -C {dir} -chf - {name} | quelea volume import {volume}")
        }
        None => format!("quelea volume import {volume} {}", quoted(&path.display().to_string())),
    };
    format!("quelea volume inspect {volume} >/dev/null 2>&1 || {import}")
}

/// The command that converts the same files with their secrets; `None` for a pipe.
fn repetition(files: &[PathBuf], options: &foreign::ComposeOptions) -> Option<String> {
    let path = |file: &PathBuf| {
        Some(
            std::path::absolute(file)
                .ok()
                .filter(|it| it.is_file() || it.is_dir())?
                .display()
                .to_string(),
        )
    };
    let mut words = files.iter().map(path).collect::<Option<Vec<_>>>()?;
    let env_files = options.env_file.iter().map(path).collect::<Option<Vec<_>>>()?;
    for (flag, values) in [
        ("project", options.project.as_slice()),
        ("profile", &options.profile),
        ("env-file", &env_files),
        ("force", &options.force),
    ] {
        words.extend(values.iter().map(|value| format!("--{flag}={value}")));
    }
    Some(format!(
        "quelea app convert --show-secrets {}",
        Vec::from_iter(words.iter().map(|it| quoted(it))).join(" ")
    ))
}

/// Formats all specs as one file, headed by the commands to run first.
fn text(
    files: &[PathBuf],
    converted: &Conversion,
    options: &foreign::ComposeOptions,
    shows_secrets: bool,
) -> String {
    let names: Vec<String> = files.iter().map(|file| file.display().to_string()).collect();
    let mut out = format!(
        "# Converted from {}. Deploy all its apps with `quelea run FILE`.\n",
        names.join(" and ")
    );
    let first = prerequisites(converted, repetition(files, options).as_deref(), shows_secrets);
    if first != prerequisites(converted, None, true) {
        out.push_str(
            "# The commands below do not show their secrets; --show-secrets includes them.\n",
        );
    }
    if !first.is_empty() {
        out.push_str("#\n# Run these commands first:\n");
        for line in first.iter().flat_map(|command| command.lines()) {
            out.push_str(&format!("#   {line}\n"));
        }
    }
    let specs: Vec<&str> = converted.apps.iter().map(|app| app.text.as_str()).collect();
    out.push('\n');
    out.push_str(&specs.join("\n---\n\n"));
    out
}

/// Returns the command that adds the storage class of a share.
fn class_command(share: &compose::Share, shows_secrets: bool) -> String {
    let class = crate::ops::deploy::volumes::network::class_of(share);
    let (name, address) = (&share.class, argument(&class.address(&class.path), shows_secrets));
    let mut command = format!(
        "quelea volume class add {name} --{} {address} --volume {}",
        class.protocol, class.volume
    );
    for (flag, value) in [("user", class.user), ("option", class.options.join(","))] {
        if !value.is_empty() {
            command.push_str(&format!(" --{flag} {}", argument(&value, shows_secrets)));
        }
    }
    match &share.password {
        Some(_) if !shows_secrets => {
            let name = variable_name(&format!("password/{}", class.volume));
            format!("{} | {command} --password-file -", print_variable(&name))
        }
        Some(password) => format!("{} | {command} --password-file -", printf(password.as_bytes())),
        None => command,
    }
}

/// Returns the command that stores a secret or config.
fn command(value: &ValueObject, again: Option<&str>, shows_secrets: bool) -> String {
    let word = if value.is_secret { "secret" } else { "config" };
    let set = format!("quelea {word} set {}/{}", value.namespace, value.name);
    match &value.source {
        Source::File(path) => format!("{set} --from-file {}", quoted(&shown(path))),
        Source::Variable(name) => format!("{} | {set}", print_variable(name)),
        Source::Inline if value.is_secret && !shows_secrets => {
            let name = variable_name(&format!("secret/{}/{}", value.namespace, value.name));
            let from_variable = format!("{} | {set}", print_variable(&name));
            let Some(again) = again else { return from_variable };
            let line = format!("{again} 2>/dev/null | grep '^#   .* {}$'", set.replace('.', "[.]"));
            format!(
                r#"if [ "${{{name}+set}}" ]; then {from_variable}; else line=$({line}) || exit; eval "${{line#?}}"; fi"#
            )
        }
        Source::Inline | Source::Stored => format!("{} | {set}", printf(&value.bytes)),
    }
}

fn variable_name(object: &str) -> String {
    object.to_ascii_uppercase().replace(|c: char| !c.is_ascii_alphanumeric(), "_")
}

/// Returns a command that prints a variable. It fails if that is unset in the shell, as one from
/// `.env` is, so that no empty value is stored.
fn print_variable(name: &str) -> String {
    format!(": \"${{{name}?}}\" && printf %s \"${name}\"")
}

fn argument(word: &str, shows_secrets: bool) -> String {
    if shows_secrets { quoted(word) } else { quoted(&redact::argument(word)) }
}

/// Returns a command of one line that prints exactly these bytes.
fn printf(bytes: &[u8]) -> String {
    if let Some(line) = std::str::from_utf8(bytes).ok().filter(|t| !t.contains(char::is_control)) {
        return format!("printf %s {}", quoted(line));
    }
    let escaped = bytes.iter().map(|byte| match byte {
        b'\n' => r"\n".to_owned(),
        b'\\' => r"\\".to_owned(),
        b' '..=b'~' => char::from(*byte).to_string(),
        _ => format!("\\0{byte:03o}"),
    });
    format!("printf %b {}", quoted(&escaped.collect::<String>()))
}

/// Formats a path relative to the working directory, if it is inside it.
fn shown(path: &Path) -> String {
    let here = std::env::current_dir().ok();
    let inner = here.as_ref().and_then(|here| path.strip_prefix(here).ok());
    inner.unwrap_or(path).display().to_string()
}

/// Quotes a word for the shell.
fn quoted(word: &str) -> String {
    let plain = |c: char| c.is_ascii_alphanumeric() || "-_./:=@,+".contains(c);
    if !word.is_empty() && word.chars().all(plain) {
        return word.to_owned();
    }
    format!("'{}'", word.replace('\'', "'\\''"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prerequisites_precede_the_specs() {
        let value = |is_secret, name: &str, source| ValueObject {
            is_secret,
            namespace: "shop".into(),
            name: name.into(),
            bytes: b"it's".to_vec(),
            source,
        };
        let app = |name: &str| compose::App {
            namespace: "shop".into(),
            name: name.into(),
            at: compose::At::default(),
            text: format!("app = \"shop/{name}\"\n"),
        };
        let converted = Conversion {
            namespace: "shop".into(),
            apps: vec![app("web"), app("db")],
            values: vec![
                value(false, "a.conf", Source::File("/x/my a.conf".into())),
                value(true, "pw", Source::Variable("PW".into())),
                value(false, "motd", Source::Inline),
            ],
            builds: vec![compose::Build {
                image: "shop-web".into(),
                context: "/x/web".into(),
                args: vec!["--tag".into(), "shop-web".into()],
            }],
            unmounted: vec![compose::UnmountedVolume {
                owner: sched::Owner::named("shop", "spare"),
                size_bytes: 1 << 30,
                local_name: "spare".into(),
                class: None,
                single_node: false,
                replicas: None,
            }],
            ..Conversion::default()
        };
        let expected = r#"# Converted from compose.yaml. Deploy all its apps with `quelea run FILE`.
#
# Run these commands first:
#   docker build --tag shop-web /x/web && quelea image push shop-web
#   quelea config set shop/a.conf --from-file '/x/my a.conf'
#   : "${PW?}" && printf %s "$PW" | quelea secret set shop/pw
#   printf %s 'it'\''s' | quelea config set shop/motd
#   quelea volume create shop/spare --size 1Gi

app = "shop/web"

---

app = "shop/db"
"#;
        assert_eq!(
            text(&["compose.yaml".into()], &converted, &Default::default(), false),
            expected
        );
    }

    #[test]
    fn the_printed_command_reproduces_every_byte() {
        let all: Vec<u8> = (0..=255).collect();
        for bytes in [&all[..], b"-----BEGIN\r\n100% \\c\x017\n", "it's \\n é".as_bytes(), b""] {
            let command = printf(bytes);
            let output = std::process::Command::new("sh").args(["-c", &command]).output().unwrap();
            assert_eq!(output.stdout, bytes, "{command}");
            assert!(!command.contains(char::is_control), "{command}");
        }
    }
}
