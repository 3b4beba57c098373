//! Mutates each field that the converter reads, and compares the result with the verdicts of
//! kube-apiserver and `docker compose config`. Prints JSON.
//!
//! ```sh
//! cargo run -p compose --example mutations -- [QUELEA]
//! ```
//!
//! `PATH` needs `kube-apiserver`, `etcd`, `docker-compose`, `curl`, `openssl`, `ip` and `unshare`:
//! the servers run in a network namespace of their own. With `QUELEA`, that program's `app convert`
//! is judged in place of this crate. The oracles' answers are kept in `target/mutations`; delete it
//! when they change. The exit code is 1 if there is a silent difference:
//!
//! - the oracle refuses the value, and the converter neither refuses it nor adds a note; or
//! - both accept it, but the converter reads it otherwise than the oracle's spelling of it, or as
//!   if it were not set, and adds no note.

mod field;
mod oracle;

use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::{env, fs};

use anyhow::{Context as _, Result};
use compact::{BTreeMap, BTreeSet};
use compose::Request;
use compose::fuzz::Memory;
use sched::Spec;
use serde_json::{Value, json};

use crate::field::Field;
use crate::oracle::{Cache, Compose, Kubernetes, Oracle};

/// Set in the process that has its own network namespace.
const INSIDE: &str = "MUTATIONS_INSIDE";
/// The differences that the samples cause on purpose.
const FORCE: [&str; 5] = ["suspended", "external", "restrictions", "missing-files", "shares"];

/// What a user gets from a file.
#[derive(PartialEq)]
struct Outcome {
    specs: Vec<Spec>,
    notes: BTreeSet<String>,
}

struct Converter {
    program: Option<PathBuf>,
    dir: PathBuf,
}

impl Converter {
    /// `None` if the file is refused.
    fn convert(&self, text: &str) -> Result<Option<Outcome>> {
        let path = self.dir.join("compose.yaml");
        let (specs, notes): (Vec<String>, _) = if let Some(program) = &self.program {
            fs::write(&path, text)?;
            let mut command = Command::new(program);
            command.env_clear().env("HOME", "/").args(["app", "convert", "-o", "json"]).arg(&path);
            let output = command.args(FORCE.iter().flat_map(|it| ["--force", it])).output()?;
            if !output.status.success() {
                return Ok(None);
            }
            let done: Value = serde_json::from_slice(&output.stdout)?;
            let list = |key| done[key].as_array().into_iter().flatten();
            let specs = list("apps").filter_map(|app| app["spec"].as_str().map(String::from));
            (specs.collect(), list("notes").map(Value::to_string).collect())
        } else {
            let files = Memory([(path.clone(), text.into())].into());
            let (vars, force) =
                ([("HOME".into(), "/".into())].into(), FORCE.map(String::from).into());
            let request =
                Request { files: vec![path], vars, force, is_offline: true, ..Request::default() };
            let Ok(done) = compose::convert(&files, &request) else { return Ok(None) };
            let notes = done.notes.iter().map(ToString::to_string).collect();
            (done.apps.into_iter().map(|app| app.text).collect(), notes)
        };
        let specs = specs.iter().map(|text| Spec::parse(text, "").ok().context("an invalid spec"));
        Ok(Some(Outcome { specs: specs.collect::<Result<_>>()?, notes }))
    }
}

fn main() -> Result<ExitCode> {
    if env::var_os(INSIDE).is_none() {
        let mut inner = Command::new("unshare");
        inner.args([
            "--net",
            "--map-root-user",
            "sh",
            "-c",
            "ip link set lo up && exec \"$@\"",
            "-",
        ]);
        let status =
            inner.arg(env::current_exe()?).args(env::args().skip(1)).env(INSIDE, "1").status()?;
        return Ok(ExitCode::from(u8::from(!status.success())));
    }
    let kept = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../target/mutations");
    let root = env::temp_dir().join(format!("compose-mutations-{}", std::process::id()));
    let dir = root.join("project");
    [&kept, &dir].into_iter().try_for_each(fs::create_dir_all)?;
    let converter =
        Converter { program: env::args_os().nth(1).map(PathBuf::from), dir: dir.clone() };
    let kubernetes = || Ok(Box::new(Kubernetes::start(&root)?) as Box<dyn Oracle>);
    let compose = || Ok(Box::new(Compose { dir: dir.clone() }) as Box<dyn Oracle>);
    let kubernetes = compare(
        include_str!("kubernetes.txt"),
        Cache::new(kept.join("kubernetes.json"), &kubernetes),
        &converter,
    )?;
    let compose = compare(
        include_str!("compose.txt"),
        Cache::new(kept.join("compose.json"), &compose),
        &converter,
    )?;
    fs::remove_dir_all(&root)?;
    let count = |report: &Value| report["silent"].as_array().map_or(0, Vec::len);
    let silent = count(&kubernetes) + count(&compose);
    println!(
        "{:#}",
        json!({ "silent_differences": silent, "kubernetes": kubernetes, "compose": compose })
    );
    Ok(ExitCode::from(u8::from(silent > 0)))
}

fn compare(samples: &str, mut oracle: Cache<'_>, converter: &Converter) -> Result<Value> {
    let (fields, mut counts) = (Field::all(samples), BTreeMap::<&str, usize>::new());
    let (mut silent, mut stricter) = (Vec::new(), Vec::new());
    for field in &fields {
        let pointer = field.pointer();
        let valid = oracle.judge(&field.document_with(field.value()))?;
        let valid = valid
            .map_err(anyhow::Error::msg)
            .with_context(|| format!("the sample of {pointer}"))?;
        let base = converter.convert(&field.with(field.value()))?;
        let base =
            base.with_context(|| format!("the converter refuses the sample of {pointer}"))?;
        let unset = converter.convert(&field.with("~"))?.filter(|unset| *unset != base);
        let default = oracle.judge(&field.document_with("~"))?.ok();
        for value in field.mutations() {
            let (theirs, ours) = (
                oracle.judge(&field.document_with(&value))?,
                converter.convert(&field.with(&value))?,
            );
            // A note that the sample has, or that only calls a variable unset, is no warning.
            let is_new = |note: &String| {
                !base.notes.contains(note) && !note.contains("using an empty string")
            };
            let is_noted = ours.as_ref().is_some_and(|ours| ours.notes.iter().any(is_new));
            let entry = |why: &str| json!({ "field": pointer, "value": value, "why": why });
            let class = match (&theirs, &ours) {
                (Err(_), None) => "refused_by_both",
                (Err(_), Some(_)) if is_noted => "refused_by_the_oracle_and_noted",
                (Err(reason), Some(_)) => {
                    silent.push(entry(&format!("accepted, but: {reason:.200}")));
                    "silent"
                }
                (Ok(_), None) => {
                    stricter.push(format!("{pointer}: {value}"));
                    "refused_only_by_us"
                }
                (Ok(_), Some(_)) if is_noted => "accepted_with_a_note",
                (Ok(object), Some(ours)) => {
                    let read =
                        object.pointer(&pointer).filter(|it| !it.is_object() && !it.is_array());
                    let has_other = |it: &Value| it.pointer(&pointer) != read;
                    let respelt = read.map(|it| converter.convert(&field.with(&it.to_string())));
                    let differs =
                        respelt.transpose()?.flatten().is_some_and(|it| it.specs != ours.specs);
                    let is_dropped = read.is_some_and(|it| !is_default(it))
                        && default.iter().chain([&valid]).all(has_other)
                        && unset.as_ref() == Some(ours);
                    if differs || is_dropped {
                        let ours = if differs { "otherwise" } else { "as not set" };
                        silent.push(entry(&format!(
                            "it is {}, but is read {ours}",
                            read.unwrap_or(&Value::Null)
                        )));
                    }
                    if differs || is_dropped { "silent" } else { "read_alike" }
                }
            };
            *counts.entry(class).or_default() += 1;
        }
    }
    let mutations: usize = counts.values().sum();
    let counts = serde_json::Map::from_iter(
        counts.into_iter().map(|(class, count)| (class.into(), count.into())),
    );
    Ok(
        json!({ "fields": fields.len(), "mutations": mutations, "counts": counts, "silent": silent, "refused_only_by_us": stricter }),
    )
}

/// Whether a value says the same as none.
fn is_default(value: &Value) -> bool {
    [json!(false), json!(0), json!(""), json!("0"), json!("0s")].contains(value)
}
