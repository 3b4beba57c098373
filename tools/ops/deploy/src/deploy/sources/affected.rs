//! Narrows the conversion of a whole project to what a command changes.
//!
//! An app outside the input gets only the keys that the input has a say in. So a new route or
//! secret undoes no `scale` or `rollback`, and pulls no image.

use std::path::Path;

use anyhow::{Result, ensure};
use compose::{Conversion, ValueObject};
use planner::HazardKind;
use records::{Key, Verb};
use toml::{Table, Value};

use super::SourceSet;
use super::inputs::PIPE;
use super::store::SEALED;
use crate::specs::{self, Change, Input, Source};
use ops_context::context::Context;
use ops_objects::values::versions;

impl SourceSet {
    /// `bases` are those of [`SourceSet::bases`].
    pub(in crate::deploy) async fn narrow(
        &mut self,
        context: &Context,
        args: &Input,
        change: &mut Change,
        bases: &[Conversion],
    ) -> Result<()> {
        let Some(stack) = change.stack.as_mut().filter(|it| !it.is_compose) else { return Ok(()) };
        let full = |app: &compose::App| format!("{}/{}", app.namespace, app.name);
        // The further names of a workload have no entry of their own.
        for app in bases.iter().flat_map(|it| &it.apps).map(full) {
            let is_gone = change.sources.iter().all(|it| it.app() != app);
            self.fates.entry(app).or_insert(is_gone);
        }
        for mut source in std::mem::take(&mut change.sources) {
            let name = source.app();
            let is_deployed = match (
                stack.apps.iter().any(|it| full(it) == name && it.is_stored()),
                self.deployed.get(&name),
            ) {
                (false, _) if self.is_removal => false,
                (false, _) => self.check_complete(args, &source).map(|()| true)?,
                (true, None) => true,
                (true, Some(now)) => update(context, &mut source, now, bases, &stack.values)?,
            };
            if is_deployed {
                self.fates.remove(&name);
                change.sources.push(source);
            } else {
                self.fates.insert(name, false);
            }
        }
        if self.is_removal {
            // `quelea rm` deletes and names those itself.
            self.fates = self.deployed.keys().map(|app| (app.clone(), false)).collect();
        }
        self.add_secrets(context, &mut stack.values).await
    }

    /// Adds the keys of Secrets that no workload uses yet, and keeps sealed values as they are.
    async fn add_secrets(&self, context: &Context, values: &mut Vec<ValueObject>) -> Result<()> {
        let (limits, has_apps) =
            (context.limits().await?, self.given.values().any(|it| it.app.is_some()));
        for value in self.after.values().flat_map(|it| it.values.values()) {
            let may_store = limits
                .as_ref()
                .is_none_or(|(_, it)| it.allow(Verb::Secret, Some(&value.namespace)));
            ensure!(
                may_store || has_apps || value.source == compose::Source::Stored,
                "secret {}/{} must be stored, which needs the grant `secret`; nothing was submitted",
                value.namespace,
                value.name
            );
            if may_store
                && !values.iter().any(|it| {
                    it.is_secret && (&it.namespace, &it.name) == (&value.namespace, &value.name)
                })
            {
                values.push(value.clone());
            }
        }
        for value in
            values.iter_mut().filter(|it| it.bytes.windows(SEALED.len()).any(|it| it == SEALED))
        {
            let ValueObject { namespace, name, .. } = &*value;
            let key = if value.is_secret {
                Key::Sealed(namespace, name)
            } else {
                Key::Config(namespace, name)
            };
            ensure!(
                context.record(&key.to_string()).await?.is_some_and(|it| !it.is_tombstone()),
                "{namespace}/{name} is made from a Secret that this key cannot read; run the \
                 file of that Secret too"
            );
            value.source = compose::Source::Stored;
        }
        Ok(())
    }

    /// Release 0.4 stored no objects, so what other files gave an app would vanish.
    fn check_complete(&self, args: &Input, new: &Source) -> Result<()> {
        let (name, word) = (new.app(), HazardKind::Routes.word());
        let is_first = self.given.iter().any(|(key, it)| {
            it.app().as_ref() == Some(&name)
                && !it.is_spec()
                && it.file != PIPE
                && !self.before.contains_key(key)
        });
        let old = self.deployed.get(&name).filter(|_| is_first).and_then(|it| it.spec().ok());
        let Some((old, dir)) = old.zip(Path::new(&new.file).parent()) else { return Ok(()) };
        let loses = old.publish.len() > new.spec.publish.len()
            || (old.allow != new.spec.allow && new.spec.allow == Default::default());
        let named = Vec::from_iter(args.all().iter().flat_map(std::path::absolute));
        let is_left_out =
            |file: &std::path::PathBuf| !named.iter().any(|it| it == file || it == dir);
        if loses
            && !args.compose.force.iter().any(|it| it == word)
            && specs::manifests(dir).iter().any(is_left_out)
        {
            let text = format!(
                "{name} would lose routes or network rules that may come from other files; run \
                 all files of the project together once, or pass --force {word}"
            );
            return Err(ops_context::failure::hazard(word, text));
        }
        Ok(())
    }
}

/// Makes `source` the deployed version with the input's effects. Returns whether it has any.
fn update(
    context: &Context,
    source: &mut Source,
    now: &records::Submission,
    bases: &[Conversion],
    values: &[ValueObject],
) -> Result<bool> {
    let parse = |text: &str| text.parse::<Table>().map(Value::Table);
    let (deployed, new) = (parse(&now.document)?, parse(&source.document)?);
    let mut merged = deployed.clone();
    for base in bases {
        let Some(app) =
            base.apps.iter().find(|it| it.namespace == now.namespace && it.name == now.app)
        else {
            continue;
        };
        let text = versions::rename(&app.text, |name| {
            let config = base
                .values
                .iter()
                .find(|it| !it.is_secret && it.namespace == now.namespace && it.name == name)?;
            Some(versions::name(name, &config.bytes))
        });
        merge(&mut merged, &parse(&text)?, &new);
    }
    let is_given =
        |it: &&ValueObject| it.namespace == now.namespace && it.source != compose::Source::Stored;
    let reads_input = values
        .iter()
        .filter(is_given)
        .any(|it| it.is_secret && source.own_secrets.contains(&it.name));
    if now.stopped && merged != deployed {
        context.reporter().warn(&format!(
            "{} is stopped, and gets this change only when you run its own file",
            source.app()
        ));
    }
    if now.stopped || (merged == deployed && !reads_input) {
        return Ok(false);
    }
    if merged == deployed {
        source.document.clone_from(&now.document);
    } else if merged != new {
        source.document = toml::to_string(&merged)?;
    }
    source.spec = specs::parse(&source.document, &source.app(), context.reporter())?;
    (source.project, source.pinned) = (now.project.clone(), now.images.clone());
    Ok(true)
}

/// Applies the difference between `old` and `new`.
fn merge(deployed: &mut Value, old: &Value, new: &Value) {
    match (deployed, old, new) {
        _ if old == new => {}
        (Value::Table(deployed), Value::Table(old), Value::Table(new)) => {
            deployed.retain(|key, _| new.contains_key(key) || !old.contains_key(key));
            for (key, new) in new.iter().filter(|(key, new)| old.get(*key) != Some(new)) {
                let none = Value::Table(Table::new());
                merge(
                    deployed.entry(key).or_insert_with(|| new.clone()),
                    old.get(key).unwrap_or(&none),
                    new,
                );
            }
        }
        // Containers and volumes are matched by name; other lists are replaced.
        (Value::Array(deployed), Value::Array(old), Value::Array(new))
            if names(new).is_some() && names(old) == names(new) =>
        {
            for (old, new) in old.iter().zip(new) {
                let same = deployed.iter_mut().filter(|it| it.get("name") == new.get("name"));
                same.for_each(|it| merge(it, old, new));
            }
        }
        (deployed, ..) => *deployed = new.clone(),
    }
}

fn names(list: &[Value]) -> Option<Vec<&Value>> {
    list.iter().map(|it| it.get("name")).collect()
}
