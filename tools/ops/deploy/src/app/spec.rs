//! Reads the spec of a deployed app.

use anyhow::Result;
use client::routes;
use client::types::AppDetail;
use compact::BTreeMap;
use records::{Key, Submission};
use serde::Serialize;

use super::deployment::no_app;
use super::history::load_generation;
use ops_context::context::{Context, split_namespace};
use ops_context::failure::missing;

/// A version of an app: its spec, its signer and the digests of its images.
#[derive(Serialize)]
pub struct SpecView {
    pub namespace: String,
    pub app: String,
    pub generation: u64,
    pub stopped: bool,
    pub operator: String,
    pub document: String,
    pub images: BTreeMap<String, String>,
}

impl SpecView {
    fn new(submission: Submission, operator: &str) -> Self {
        Self {
            images: submission.digests(),
            namespace: submission.namespace,
            app: submission.app,
            generation: submission.generation,
            stopped: submission.stopped,
            operator: operator.to_owned(),
            document: submission.document,
        }
    }
}

/// Returns the current spec of an app, or that of a `generation`. `unverified` accepts a generation
/// whose signer is no longer an operator.
pub async fn spec(
    context: &Context,
    app: &str,
    generation: Option<u64>,
    unverified: bool,
) -> Result<SpecView> {
    let (namespace, app) = split_namespace(app);
    let view = match generation {
        Some(generation) => {
            let (by, found) =
                load_generation(context, namespace, app, generation, unverified).await?;
            SpecView::new(found, &by)
        }
        None if context.has_bundle() => {
            let record = context.record(&Key::App(namespace, app).to_string()).await?;
            let record = record.ok_or_else(|| no_app(namespace, app))?;
            let body = record.body.as_deref().ok_or_else(|| {
                missing(format!(
                    "{namespace}/{app} was deleted by {}; `quelea app history {namespace}/{app}` may still list its earlier specs",
                    record.writer
                ))
            })?;
            let newest = Submission::from_body(body)?;
            if super::deployment::Deployment::get(context, namespace, app).await?.is_rolled_back() {
                let (failed, running) =
                    (newest.generation, super::deployment::rolled_back(&newest)?);
                context.note(format!(
                    "this is generation {failed}, which has failed and is rolled back; --generation {} \
                     prints the spec that runs",
                    planner::original(&running)
                ));
            }
            SpecView::new(newest, &record.writer)
        }
        // Without a bundle nothing can be verified; root on a node trusts its own agent.
        None => {
            let path = routes::app(namespace, app);
            let AppDetail { summary, document, images } = context.endpoint.get(&path).await?;
            SpecView {
                namespace: summary.namespace,
                app: summary.app,
                generation: summary.generation,
                stopped: summary.stopped,
                operator: summary.operator,
                document,
                images,
            }
        }
    };
    Ok(view)
}

/// The entries of an array of tables in a spec.
pub fn tables<'a>(
    spec: &'a mut toml::Table,
    key: &str,
) -> impl Iterator<Item = &'a mut toml::Table> {
    let list = spec.get_mut(key).and_then(toml::Value::as_array_mut);
    list.into_iter().flatten().filter_map(toml::Value::as_table_mut)
}
