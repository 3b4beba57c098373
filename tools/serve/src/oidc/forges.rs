//! CI jobs, which send their forge's ID token with each request.

use compact::BTreeMap;
use serde_json::Value;

use super::issuer::{self, Issuer};
use crate::auth::Member;
use crate::problem::{Problem, unauthorized};
use crate::setup::{CiRule, Setup};
use ops_context::context::Target;

/// The clocks of a forge and of this machine may differ by this much.
const SKEW_S: u64 = 60;

pub(crate) struct Forges {
    rules: Vec<CiRule>,
    issuers: BTreeMap<String, Issuer>,
}

/// What the claims of GitHub, Forgejo or GitLab say about a job.
#[derive(Debug, PartialEq, Eq)]
struct Job<'a> {
    repository: &'a str,
    /// `None` for a tag, and for a pull request, whose author chooses its code or its name.
    branch: Option<&'a str>,
    actor: &'a str,
}

impl<'a> Job<'a> {
    fn of(claims: &'a Value) -> Self {
        let text = |names: [&str; 2]| names.iter().find_map(|it| claims[it].as_str()).unwrap_or("");
        let (name, event) = (text(["ref", "ref_path"]), text(["event_name", "pipeline_source"]));
        let branch = match claims["project_path"].is_string() {
            true => Some(name).filter(|_| claims["ref_type"] == "branch"),
            false => name.strip_prefix("refs/heads/"),
        };
        let is_request = event.contains("pull_request") || event.contains("merge_request");
        Self {
            repository: text(["repository", "project_path"]),
            branch: branch.filter(|_| !is_request),
            actor: text(["actor", "user_login"]),
        }
    }
}

impl CiRule {
    fn matches(&self, claims: &Value) -> bool {
        let (job, audience) = (Job::of(claims), &claims["aud"]);
        let audiences = audience.as_array().map_or(std::slice::from_ref(audience), Vec::as_slice);
        claims["iss"] == *self.issuer
            && audiences.iter().any(|it| *it == *self.audience)
            && job.repository == self.repository
            && job.branch == Some(&self.branch)
    }
}

impl Forges {
    pub(crate) fn new(setup: &Setup, target: &Target) -> Self {
        let rules = setup.settings.ci.clone();
        let issuer =
            |rule: &CiRule| (rule.issuer.clone(), Issuer::new(&rule.issuer, setup, target));
        Self { issuers: rules.iter().map(issuer).collect(), rules }
    }

    /// Only issuers of the settings are ever asked, whatever a token names.
    pub(crate) async fn member(&self, token: &str) -> Result<Member, Problem> {
        let claims = issuer::claims(token).ok_or_else(|| unauthorized("invalid ID token"))?;
        let job = Job::of(&claims);
        let rule = self.rules.iter().find(|rule| rule.matches(&claims));
        let Some((rule, issuer)) = rule.and_then(|it| Some((it, self.issuers.get(&it.issuer)?)))
        else {
            return Err(unauthorized(format!(
                "no [[ci]] rule has the issuer {}, the audience {}, the repository {:?} and {}",
                claims["iss"],
                claims["aud"],
                job.repository,
                job.branch
                    .map_or("a tag or a pull request".into(), |it| format!("the branch {it:?}"))
            )));
        };
        issuer.verify(token, &rule.audience, None).await?;
        if claims["nbf"].as_u64() > Some(setup::host::wall_ms() / 1000 + SKEW_S) {
            return Err(unauthorized("the ID token is not valid yet; check the clocks"));
        }
        let actor = if job.actor.is_empty() { String::new() } else { format!(":{}", job.actor) };
        Ok(Member {
            person: super::person(&format!("ci:{}@{}{actor}", rule.repository, rule.branch)),
            role: rule.role.clone(),
            expires_ms: (claims["exp"].as_f64().unwrap_or_default() * 1000.0) as u64,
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
        let rule = CiRule { issuer, audience, repository, branch, role };
        let github = json!({ "repository": "acme/shop", "ref": "refs/heads/main" });
        let gitlab = json!({ "project_path": "acme/shop", "ref": "main", "ref_type": "branch" });
        for (base, key, value, is_match) in [
            (&github, "event_name", json!("push"), true),
            (&github, "aud", json!(["other", "quelea"]), true),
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
}
