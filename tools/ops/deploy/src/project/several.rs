//! Several apps and projects of one command line, as one project.

use anyhow::Result;
use records::Key;

use super::Project;
use crate::app::deployment::no_app;
use crate::app::stack::Member;
use ops_context::context::{Context, split_namespace};

impl Project {
    /// # Errors
    /// One of the names is neither an app nor a project.
    pub async fn of_names(context: &Context, names: &[String]) -> Result<Self> {
        let mut members = Vec::new();
        for name in names {
            if let Some(project) = Self::find(context, name).await? {
                members.extend(project.members);
                continue;
            }
            let (namespace, app) = split_namespace(name);
            let record = context.record(&Key::App(namespace, app).to_string()).await?;
            members.push(record.and_then(Member::of).ok_or_else(|| no_app(namespace, app))?);
        }
        members.sort_by_cached_key(Member::name);
        members.dedup_by_key(|member| member.name());
        Ok(Self { name: names.join(" "), members, is_namespace: false })
    }
}
