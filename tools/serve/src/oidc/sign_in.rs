//! The sign-in of people: the authorization code flow with PKCE.
//!
//! A cookie carries the flow's random values, so another copy of the service can finish it.

use compact::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use axum::extract::{Query, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{AppendHeaders, IntoResponse as _, Redirect, Response};
use axum::routing::get;
use axum::{Extension, Json, Router};
use openidconnect::core::{CoreAuthenticationFlow, CoreClient, CoreProviderMetadata};
use openidconnect::{
    AuthorizationCode, ClientId, ClientSecret, CsrfToken, EndpointMaybeSet, EndpointNotSet,
    EndpointSet, Nonce, OAuth2TokenResponse as _, PkceCodeChallenge, PkceCodeVerifier, RedirectUrl,
    RequestTokenError, Scope, TokenResponse as _,
};
use serde::Deserialize;
use serde_json::{Value, json};

use super::issuer::Issuer;
use crate::auth::{Access, Member};
use crate::listener::Peer;
use crate::problem::{Problem, Reason, forbidden, unauthorized};
use crate::setup::{Oidc, Setup};
use crate::team::Team;
use crate::{Server, ServerState, random_secret, session, worker};
use ops_context::context::Target;

const CALLBACK: &str = "/callback";
/// With this prefix, no other host of the domain can set them.
const FLOW_COOKIE: &str = "__Host-quelea-flow";
/// The page takes the session out of this one, and deletes it.
const SESSION_COOKIE: &str = "__Host-quelea-session";
const SESSION_TIME: Duration = Duration::from_secs(8 * 3600);
const REASON_BYTES_MAX: usize = 600;
const DEFAULT_SCOPES: [&str; 2] = ["email", "profile"];

type Client = CoreClient<
    EndpointSet,
    EndpointNotSet,
    EndpointNotSet,
    EndpointNotSet,
    EndpointMaybeSet,
    EndpointMaybeSet,
>;

pub(crate) struct SignIn {
    settings: Oidc,
    secret: Option<ClientSecret>,
    callback: RedirectUrl,
    issuer: Issuer,
}

/// The values that tie the provider's answer to the browser that has asked.
struct Flow {
    state: String,
    nonce: String,
    verifier: String,
    /// The role that the person has chosen; empty for their first.
    role: String,
}

impl Flow {
    fn cookie(&self) -> String {
        let Self { state, nonce, verifier, role } = self;
        let attributes = "Max-Age=600; Path=/; Secure; HttpOnly; SameSite=Lax";
        format!("{FLOW_COOKIE}={state}.{nonce}.{verifier}.{role}; {attributes}")
    }

    fn of(headers: &HeaderMap) -> Option<Self> {
        let lines = headers.get_all(header::COOKIE).iter().filter_map(|line| line.to_str().ok());
        let mut cookies = lines.flat_map(|line| line.split(';')).map(str::trim);
        let text = cookies.find_map(|it| it.strip_prefix(FLOW_COOKIE)?.strip_prefix('='))?;
        let [state, nonce, verifier, role] =
            Vec::from_iter(text.split('.').map(str::to_owned)).try_into().ok()?;
        Some(Self { state, nonce, verifier, role })
    }
}

impl SignIn {
    pub(crate) fn new(setup: &Setup, target: &Target) -> Result<Option<Self>> {
        let Some((settings, url)) = setup.settings.oidc.clone().zip(setup.url()) else {
            return Ok(None);
        };
        let secret = settings.client_secret_file.as_ref().map(|name| setup.file(name).trim());
        Ok(Some(Self {
            secret: secret.map(|secret| ClientSecret::new(secret.to_owned())),
            callback: RedirectUrl::new(format!("{url}{CALLBACK}")).context("invalid `url`")?,
            issuer: Issuer::new(&settings.issuer, setup, target),
            settings,
        }))
    }

    async fn client(&self) -> Result<Client, Problem> {
        let document = self.issuer.current().await?.document.clone();
        let metadata = serde_json::from_value::<CoreProviderMetadata>(document);
        let metadata = metadata.map_err(|error| self.issuer.unavailable(&error.into()))?;
        let id = ClientId::new(self.settings.client_id.clone());
        let client = CoreClient::from_provider_metadata(metadata, id, self.secret.clone());
        Ok(client.set_redirect_uri(self.callback.clone()))
    }

    /// Returns the provider's page.
    async fn begin(&self, flow: &Flow) -> Result<String, Problem> {
        let client = self.client().await?;
        let (state, nonce) = (CsrfToken::new(flow.state.clone()), Nonce::new(flow.nonce.clone()));
        let verifier = PkceCodeVerifier::new(flow.verifier.clone());
        let default = || DEFAULT_SCOPES.map(String::from).to_vec();
        let scopes = self.settings.scopes.clone().unwrap_or_else(default).into_iter();
        let request = client
            .authorize_url(CoreAuthenticationFlow::AuthorizationCode, || state, || nonce)
            .add_scopes(scopes.filter(|scope| scope != "openid").map(Scope::new))
            .set_pkce_challenge(PkceCodeChallenge::from_code_verifier_sha256(&verifier));
        Ok(request.url().0.into())
    }

    /// Redeems the code. Returns the person's claims.
    async fn redeem(&self, code: String, flow: &Flow) -> Result<Value, Problem> {
        let (client, down) = (self.client().await?, |error| self.issuer.unavailable(&error));
        let request = client.exchange_code(AuthorizationCode::new(code));
        let request = request.map_err(|error| down(error.into()))?;
        let request = request.set_pkce_verifier(PkceCodeVerifier::new(flow.verifier.clone()));
        let answer = match request.request_async(&|request| self.issuer.call(request)).await {
            Err(RequestTokenError::ServerResponse(refusal)) => {
                return Err(self.refusal(&refusal.to_string()));
            }
            answer => answer.map_err(|error| down(error.into()))?,
        };
        let token =
            answer.id_token().ok_or_else(|| unauthorized("the provider sent no ID token"))?;
        let (token, audience) = (token.to_string(), &self.settings.client_id);
        let mut claims = self.issuer.verify(&token, audience, Some(&flow.nonce)).await?;
        if !claims["azp"].is_null() && claims["azp"] != **audience {
            return Err(unauthorized("the ID token is for another client"));
        }
        // Some providers tell groups and names only there.
        let is_incomplete =
            claim(&claims, self.groups_claim()).is_null() || claims["email"].is_null();
        if let Some(url) = client.user_info_url().filter(|_| is_incomplete) {
            let more = self.issuer.get(url, Some(answer.access_token().secret())).await;
            let more = more.unwrap_or_else(|error| json!(down(error).message));
            if let (true, Value::Object(more), Value::Object(own)) =
                (more["sub"] == claims["sub"], more, &mut claims)
            {
                more.into_iter().for_each(|(name, value)| _ = own.entry(name).or_insert(value));
            }
        }
        Ok(claims)
    }

    fn groups_claim(&self) -> &str {
        self.settings.groups_claim.as_deref().unwrap_or("groups")
    }

    /// The provider's reason goes to the page and to the log.
    fn refusal(&self, reason: &str) -> Problem {
        let reason = ops_context::text::shortened(reason, REASON_BYTES_MAX);
        let message = format!("the provider refuses the sign-in: {reason:?}");
        self.issuer.reporter.note(&message);
        unauthorized(message)
    }

    fn member(&self, claims: &Value, chosen: &str) -> Result<Member, Problem> {
        member(&self.settings.roles, self.groups_claim(), claims, chosen)
    }
}

/// A claim by its name, which may be a URL, or else by a path such as `realm_access.roles`.
fn claim<'a>(claims: &'a Value, name: &str) -> &'a Value {
    claims.get(name).unwrap_or_else(|| name.split('.').fold(claims, |parent, key| &parent[key]))
}

fn member(
    roles: &BTreeMap<String, String>,
    groups_claim: &str,
    claims: &Value,
    chosen: &str,
) -> Result<Member, Problem> {
    let is = |value: bool| {
        claims["email_verified"] == value
            || claims["email_verified"] == if value { "true" } else { "false" }
    };
    let email = claims["email"].as_str().filter(|_| !is(false));
    let names = [email, claims["preferred_username"].as_str(), claims["sub"].as_str()];
    let person =
        super::person(names.into_iter().flatten().find(|it| !it.is_empty()).unwrap_or("?"));
    // Entra ID calls it `xms_edov`.
    if groups_claim == "email" && !is(true) && claims["xms_edov"] != true {
        return Err(forbidden(format!(
            "the provider has not verified the e-mail address {}, so it gives no role",
            claims["email"]
        )));
    }
    let found = claim(claims, groups_claim);
    let groups = found.as_array().map_or(std::slice::from_ref(found), Vec::as_slice);
    let roles = groups.iter().filter_map(|group| roles.get(group.as_str()?));
    let mut roles = compact::BTreeSet::from_iter(roles.cloned());
    let role = if roles.remove(chosen) { Some(chosen.to_owned()) } else { roles.pop_first() };
    let role = role.ok_or_else(|| {
        forbidden(match found {
            Value::Null if !claims["_claim_names"][groups_claim].is_null() || claims["hasgroups"] == true => format!(
                "{person} is in too many groups for the provider's token; have it send only the \
                 groups of this application, or use its roles with `groups_claim = \"roles\"`"
            ),
            Value::Null => format!(
                "{person} is in no group that has a role here: the provider has sent no claim \
                 `{groups_claim}`; set `groups_claim` to one of {}",
                Vec::from_iter(claims.as_object().into_iter().flatten().map(|it| it.0.as_str())).join(", ")
            ),
            _ => format!(
                "{person} is in no group that has a role here; the provider's claim `{groups_claim}` is {found}"
            ),
        })
    })?;
    let expires_ms = setup::host::wall_ms() + SESSION_TIME.as_secs() * 1000;
    Ok(Member { person, role, other_roles: roles.into_iter().collect(), expires_ms, is_job: false })
}

type Reply = Result<Response, (StatusCode, String)>;

#[derive(Deserialize)]
struct Choice {
    role: Option<String>,
}

#[derive(Deserialize)]
struct Answer {
    state: Option<String>,
    code: Option<String>,
    error: Option<String>,
    error_description: Option<String>,
}

pub(crate) fn router() -> Router<Arc<Server>> {
    let router = Router::new().route("/sign-in", get(methods)).route("/login", get(login));
    router.route(CALLBACK, get(callback))
}

fn configured(server: &Server) -> Result<(&Team, &SignIn), Problem> {
    let Access::Team(team) = &server.access else {
        return Err(Problem::new(Reason::NotFound, "only `quelea serve` has a sign-in"));
    };
    let none = || Problem::new(Reason::NotFound, "this service has no [oidc]; use a token");
    Ok((team, team.sign_in.as_ref().ok_or_else(none)?))
}

/// What the page offers to somebody who has not signed in.
async fn methods(State(server): ServerState) -> Json<Value> {
    Json(json!({ "provider": configured(&server).is_ok() }))
}

async fn login(State(server): ServerState, Query(choice): Query<Choice>) -> Reply {
    let begun = async {
        let role = choice.role.filter(|role| identity::name_is_valid(role)).unwrap_or_default();
        let (state, nonce, verifier) = (random_secret()?, random_secret()?, random_secret()?);
        let flow = Flow { state, nonce, verifier, role };
        let page = configured(&server)?.1.begin(&flow).await?;
        Ok(([(header::SET_COOKIE, flow.cookie())], Redirect::to(&page)).into_response())
    };
    begun.await.map_err(Problem::into_text)
}

async fn callback(
    State(server): ServerState,
    Extension(Peer(peer)): Extension<Peer>,
    Query(answer): Query<Answer>,
    headers: HeaderMap,
) -> Reply {
    let flow = Flow::of(&headers).filter(|flow| answer.state.as_ref() == Some(&flow.state));
    let finished = async {
        let flow = flow.ok_or_else(|| {
            unauthorized("this sign-in has expired, or began at another address; open /login again")
        })?;
        server.limits.admit(&format!("the address {peer}"), Instant::now())?;
        let Some(code) = answer.code else {
            let reason = Vec::from_iter(answer.error.into_iter().chain(answer.error_description));
            return Err(configured(&server)?.1.refusal(&reason.join(": ")));
        };
        let (_slot, server) = (server.limits.slot("the sign-in")?, server.clone());
        let token = worker::run(async move || {
            let (team, sign_in) = configured(&server)?;
            let member = sign_in.member(&sign_in.redeem(code, &flow).await?, &flow.role)?;
            session::issue(team.roles.get(&member.role).context("no such role")?, member)
        });
        let cookies = [
            format!("{FLOW_COOKIE}=; Max-Age=0; Path=/; Secure"),
            format!("{SESSION_COOKIE}={}; Max-Age=60; Path=/; Secure; SameSite=Lax", token.await?),
        ];
        let cookies = AppendHeaders(cookies.map(|cookie| (header::SET_COOKIE, cookie)));
        Ok((cookies, Redirect::to("/")).into_response())
    };
    finished.await.map_err(Problem::into_text)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The claims that each provider documents, with the manual's `groups_claim`.
    #[test]
    fn each_provider_gives_the_role_with_the_manuals_settings() {
        let manual = include_str!("../../../../docs/reference/sign-in.md");
        for (provider, name, group, claims) in [
            (
                "Keycloak",
                "realm_access.roles",
                "devs",
                json!({ "realm_access": { "roles": ["devs"] } }),
            ),
            (
                "Entra ID",
                "roles",
                "devs",
                json!({ "roles": ["devs"], "_claim_names": { "groups": "src1" } }),
            ),
            ("Google", "hd", "example.com", json!({ "hd": "example.com" })),
            (
                "Google",
                "email",
                "a@example.com",
                json!({ "email": "a@example.com", "email_verified": true }),
            ),
            (
                "Auth0",
                "https://example.com/roles",
                "devs",
                json!({
                    "https://example.com/roles": ["devs"], "updated_at": "2025-12-23T10:59:07.841Z", "email_verified": "true",
                }),
            ),
            ("Okta", "groups", "devs", json!({ "groups": ["Everyone", "devs"] })),
            ("Authentik", "groups", "devs", json!({ "groups": ["devs"], "email_verified": false })),
        ] {
            let row =
                manual.lines().find(|line| line.starts_with(&format!("| {provider} |"))).unwrap();
            assert!(row.contains(&format!("`{name}`")), "{row}");
            let mut token =
                json!({ "iss": "https://i.test", "aud": "a", "sub": "s", "exp": 2, "iat": 1 });
            token.as_object_mut().unwrap().extend(claims.as_object().unwrap().clone());
            serde_json::from_value::<openidconnect::core::CoreIdTokenClaims>(token.clone())
                .unwrap();
            let roles = [(group.to_owned(), "shop".to_owned())].into();
            assert_eq!(
                member(&roles, name, &token, "").ok().map(|it| it.role).as_deref(),
                Some("shop"),
                "{provider}"
            );
        }
    }

    #[test]
    fn a_refusal_names_its_cause() {
        let roles = [("a@example.com".to_owned(), "shop".to_owned())].into();
        for (name, claims, cause) in [
            ("email", json!({ "email": "a@example.com", "email_verified": false }), "not verified"),
            (
                "email",
                json!({ "email": "a@example.com", "email_verified": "false" }),
                "not verified",
            ),
            ("email", json!({ "email": "a@example.com" }), "not verified"),
            ("groups", json!({ "_claim_names": { "groups": "src1" } }), "too many groups"),
            ("groups", json!({ "hd": "example.com" }), "one of hd"),
        ] {
            let refusal = member(&roles, name, &claims, "").err().unwrap().message;
            assert!(refusal.contains(cause), "{refusal}");
        }
    }
}
