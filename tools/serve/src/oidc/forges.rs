//! CI jobs, which send their forge's ID token with each request.

use crate::setup::Id;
use compact::BTreeMap;
use compact::BTreeSet;
use ops_context::report::Reporter;
use serde_json::Value;
use std::sync::{Arc, Mutex};

use super::issuer::{self, Issuer};
use crate::auth::Member;
use crate::problem::{Problem, unauthorized};
use crate::setup::{CiRule, Setup};
use ops_context::context::Target;

/// The clocks of a forge and of this machine may differ by this much.
const SKEW_S: u64 = 60;

/// The events of GitHub, Forgejo and GitLab that only those who can write to a branch, or its
/// schedule, can cause. A comment or another workflow's end also has the default branch as `ref`.
const EVENTS: [&str; 6] =
    ["push", "workflow_dispatch", "schedule", "repository_dispatch", "web", "api"];

pub(crate) struct Forges {
    rules: Vec<CiRule>,
    issuers: BTreeMap<String, Issuer>,
    reporter: Arc<dyn Reporter>,
    /// The warnings that the log has.
    warnings: Mutex<BTreeSet<String>>,
}

/// What the claims of GitHub, Forgejo or GitLab say about a job. What they lack is empty.
#[derive(Debug, PartialEq, Eq)]
struct Job<'a> {
    repository: &'a str,
    repository_id: String,
    owner_id: String,
    /// `None` for a tag, and for a pull request, whose author chooses its code or its name.
    branch: Option<&'a str>,
    event: &'a str,
    environment: &'a str,
    workflow: &'a str,
    actor: &'a str,
}

impl<'a> Job<'a> {
    fn of(claims: &'a Value) -> Self {
        let text = |names: [&str; 2]| names.iter().find_map(|it| claims[it].as_str()).unwrap_or("");
        let id = |names: [&str; 2]| {
            let number = names.iter().find_map(|it| claims[it].as_u64());
            number.map_or_else(|| text(names).to_owned(), |it| it.to_string())
        };
        let (name, event) = (text(["ref", "ref_path"]), text(["event_name", "pipeline_source"]));
        let branch = match claims["project_path"].is_string() {
            true => (claims["ref_type"] == "branch").then_some(name),
            false => name.strip_prefix("refs/heads/"),
        };
        let is_request = event.contains("pull_request") || event.contains("merge_request");
        let repository = text(["repository", "project_path"]);
        // `OWNER/NAME/PATH@REF`, or GitLab's `HOST/OWNER/NAME//PATH@REF`.
        let file = text(["workflow_ref", "ci_config_ref_uri"]).split('@').next().unwrap_or("");
        let own = match file.split_once("//") {
            Some((project, path)) => {
                (project.split_once('/').map(|it| it.1) == Some(repository)).then_some(path)
            }
            None => file.strip_prefix(repository).and_then(|it| it.strip_prefix('/')),
        };
        Self {
            repository,
            repository_id: id(["repository_id", "project_id"]),
            owner_id: id(["repository_owner_id", "namespace_id"]),
            branch: branch.filter(|_| !is_request),
            event,
            environment: text(["environment"; 2]),
            workflow: own.unwrap_or(""),
            actor: text(["actor", "user_login"]),
        }
    }
}

impl CiRule {
    /// Whether it is about the job's repository and branch.
    fn names(&self, claims: &Value) -> bool {
        let (job, audience) = (Job::of(claims), &claims["aud"]);
        let audiences = audience.as_array().map_or(std::slice::from_ref(audience), Vec::as_slice);
        claims["iss"] == *self.issuer
            && audiences.iter().any(|it| *it == *self.audience)
            && job.repository == self.repository
            && job.branch == Some(&self.branch)
    }

    /// The first further key that the job does not meet, and what the job has.
    fn mismatch<'a>(&self, job: &'a Job<'_>) -> Option<(&'static str, &'a str)> {
        let has_event = match &self.events {
            Some(events) => events.iter().any(|it| it == job.event),
            None => EVENTS.contains(&job.event),
        };
        let is_other = |id: &Option<Id>, own| id.as_ref().is_some_and(|id| !id.is(own));
        let differs = |text: &Option<String>, own| text.as_deref().is_some_and(|it| it != own);
        let all = [
            (
                "repository_id",
                &*job.repository_id,
                is_other(&self.repository_id, &job.repository_id),
            ),
            ("owner_id", &*job.owner_id, is_other(&self.owner_id, &job.owner_id)),
            ("environment", job.environment, differs(&self.environment, job.environment)),
            ("workflow", job.workflow, differs(&self.workflow, job.workflow)),
            ("events", job.event, !has_event),
        ];
        all.into_iter().find(|(_, _, fails)| *fails).map(|(key, own, _)| (key, own))
    }

    fn matches(&self, claims: &Value) -> bool {
        self.names(claims) && self.mismatch(&Job::of(claims)).is_none()
    }

    /// `job` is one that it has admitted.
    fn warning(&self, job: Option<&Job<'_>>) -> Option<String> {
        let ids = match job.filter(|job| !job.repository_id.is_empty()) {
            Some(Job { repository_id, owner_id, .. }) => {
                format!(
                    "repository_id = {repository_id:?} and owner_id = {owner_id:?}, if this job was yours"
                )
            }
            None => "`repository_id`, which this log shows after the next job".into(),
        };
        (self.repository_id.is_none() && self.owner_id.is_none()).then(|| {
            format!(
                "warning: the [[ci]] rule for {} trusts a name, which somebody else can register once it is \
                 free; add {ids}",
                self.repository
            )
        })
    }
}

impl Forges {
    pub(crate) fn new(setup: &Setup, target: &Target) -> Self {
        let (rules, reporter) = (setup.settings.ci.clone(), target.reporter.clone());
        rules.iter().filter_map(|rule| rule.warning(None)).for_each(|text| reporter.note(&text));
        let issuer =
            |rule: &CiRule| (rule.issuer.clone(), Issuer::new(&rule.issuer, setup, target));
        Self {
            issuers: rules.iter().map(issuer).collect(),
            rules,
            reporter,
            warnings: Mutex::default(),
        }
    }

    /// Only issuers of the settings are ever asked, whatever a token names.
    pub(crate) async fn member(&self, token: &str) -> Result<Member, Problem> {
        let claims = issuer::claims(token).ok_or_else(|| unauthorized("invalid ID token"))?;
        let job = Job::of(&claims);
        let rule = self.rules.iter().find(|rule| rule.matches(&claims));
        let Some((rule, issuer)) = rule.and_then(|it| Some((it, self.issuers.get(&it.issuer)?)))
        else {
            let near = self.rules.iter().filter(|rule| rule.names(&claims));
            return Err(unauthorized(match near.filter_map(|rule| rule.mismatch(&job)).next() {
                Some((key, own)) => format!(
                    "the [[ci]] rule for {:?} does not admit this job: the job has {own:?}, which the rule's `{key}` does not allow",
                    job.repository
                ),
                None => format!(
                    "no [[ci]] rule has the issuer {}, the audience {}, the repository {:?} and {}",
                    claims["iss"],
                    claims["aud"],
                    job.repository,
                    job.branch.map_or("a tag or a pull request".into(), |it| format!(
                        "the branch {it:?}"
                    ))
                ),
            }));
        };
        issuer.verify(token, &rule.audience, None).await?;
        if claims["nbf"].as_u64() > Some(setup::host::wall_ms() / 1000 + SKEW_S) {
            return Err(unauthorized("the ID token is not valid yet; check the clocks"));
        }
        if let Some(text) = rule.warning(Some(&job)).filter(|_| !job.repository_id.is_empty())
            && self.warnings.lock().is_ok_and(|mut all| all.insert(text.clone()))
        {
            self.reporter.note(&text);
        }
        let actor = if job.actor.is_empty() { String::new() } else { format!(":{}", job.actor) };
        Ok(Member {
            person: super::person(&format!("ci:{}@{}{actor}", rule.repository, rule.branch)),
            role: rule.role.clone(),
            expires_ms: (claims["exp"].as_f64().unwrap_or_default() * 1000.0) as u64,
            is_job: true,
            ..Member::default()
        })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_rule_takes_only_pushes_to_its_own_branch() {
        let [issuer, audience, repository, branch, role] =
            ["https://forge", "quelea", "acme/shop", "main", "shop"].map(String::from);
        let rule = CiRule { issuer, audience, repository, branch, role, ..CiRule::default() };
        let github =
            json!({ "repository": "acme/shop", "ref": "refs/heads/main", "event_name": "push" });
        let gitlab = json!({ "project_path": "acme/shop", "ref": "main", "ref_type": "branch", "pipeline_source": "push" });
        for (base, key, value, is_match) in [
            (&github, "event_name", json!("push"), true),
            (&github, "aud", json!(["other", "quelea"]), true),
            (&github, "event_name", json!(null), false),
            (&github, "aud", json!("other"), false),
            (&github, "aud", json!(null), false),
            (&github, "iss", json!("https://forge/"), false),
            (&github, "repository", json!("acme/shop-fork"), false),
            (&github, "ref", json!("refs/heads/main-2"), false),
            (&github, "ref", json!("refs/tags/main"), false),
            (&github, "ref", json!("main"), false),
            (&github, "event_name", json!("pull_request_target"), false),
            (&gitlab, "pipeline_source", json!("push"), true),
            (&gitlab, "ref_type", json!("tag"), false),
            (&gitlab, "ref", json!("refs/heads/main"), false),
            (&gitlab, "pipeline_source", json!("merge_request_event"), false),
            (&gitlab, "pipeline_source", json!("external_pull_request_event"), false),
        ] {
            let mut claims = base.clone();
            (claims["iss"], claims["aud"]) = (json!("https://forge"), json!("quelea"));
            claims[key] = value;
            assert_eq!(rule.matches(&claims), is_match, "{claims}");
        }
    }

    #[test]
    fn a_rule_admits_only_its_ids_environment_workflow_and_events() {
        let github = serde_json::json!({
            "iss": "i", "aud": "a", "repository": "acme/shop", "ref": "refs/heads/main",
            "event_name": "push", "repository_id": "74", "repository_owner_id": "65",
            "environment": "live", "workflow_ref": "acme/shop/ci/deploy.yml@refs/heads/main",
        });
        let gitlab = serde_json::json!({
            "iss": "i", "aud": "a", "project_path": "acme/shop", "ref": "main", "ref_type": "branch",
            "pipeline_source": "push", "project_id": "74", "namespace_id": 65, "environment": "live",
            "ci_config_ref_uri": "gitlab.test/acme/shop//ci/deploy.yml@refs/heads/main",
        });
        let rule = |more: &str| -> CiRule {
            let base = "issuer = 'i'\naudience = 'a'\nrepository = 'acme/shop'\nbranch = 'main'\nrole = 'r'";
            toml::from_str(&format!("{base}\n{more}")).unwrap()
        };
        for claims in [&github, &gitlab] {
            for (own, other) in [
                ("repository_id = 74", "repository_id = 7"),
                ("owner_id = '65'", "owner_id = ''"),
                ("environment = 'live'", "environment = 'test'"),
                ("workflow = 'ci/deploy.yml'", "workflow = 'deploy.yml'"),
                ("events = ['push']", "events = ['schedule']"),
            ] {
                assert!(
                    rule(own).matches(claims) && !rule(other).matches(claims),
                    "{own}: {claims}"
                );
            }
        }
        for event in ["issue_comment", "workflow_run", "discussion", "trigger"] {
            let mut claims = github.clone();
            claims["event_name"] = event.into();
            assert!(!rule("").matches(&claims), "{event}");
            assert!(rule(&format!("events = ['{event}']")).matches(&claims), "{event}");
        }
        let warning = rule("").warning(Some(&Job::of(&github))).unwrap();
        assert!(warning.contains(r#"repository_id = "74" and owner_id = "65""#), "{warning}");
        assert_eq!(rule("repository_id = 74").warning(None), None);
    }
}
