//! The roles of the service, and the three kinds of token that lead to one.

use anyhow::Result;
use compact::BTreeMap;

use super::auth::{Caller, Member};
use super::oidc::{Forges, SignIn};
use super::problem::{Problem, unauthorized};
use super::role::Role;
use super::session::{self, SignOuts};
use super::setup::{Bundles, Setup};
use super::tokens;
use ops_context::context::Target;

pub(super) struct Team {
    pub(super) roles: BTreeMap<String, Role>,
    pub(super) sign_in: Option<SignIn>,
    pub(super) sign_outs: SignOuts,
    forges: Forges,
    /// The keys are read at each connection, so their files have to stay.
    _bundles: Bundles,
}

impl Team {
    pub(super) fn new(setup: &Setup, target: &Target) -> Result<Self> {
        let (bundles, mut roles) = (setup.bundles()?, BTreeMap::new());
        for (name, dir) in &bundles.dirs {
            roles.insert(name.clone(), Role::open(dir, target, &setup.settings.nodes)?);
        }
        let (sign_in, forges) = (SignIn::new(setup, target)?, Forges::new(setup, target));
        Ok(Self { roles, sign_in, sign_outs: SignOuts::default(), forges, _bundles: bundles })
    }

    pub(super) async fn caller(&self, token: &str) -> Result<Caller, Problem> {
        let member = if let Some(role) = tokens::role_of(token) {
            let role = self.roles.get(role).ok_or_else(tokens::unknown)?;
            let tokens::Token { name, role, expires_ms, .. } = role.find_token(token).await?;
            Member { person: format!("token:{name}"), role, expires_ms, ..Member::default() }
        } else if token.starts_with(session::PREFIX) {
            session::verify(token, &self.roles, &self.sign_outs)?
        } else if token.split('.').count() == 3 {
            self.forges.member(token).await?
        } else if token.is_empty() {
            return Err(unauthorized("sign in, or send a token as `Authorization: Bearer TOKEN`"));
        } else {
            return Err(tokens::unknown());
        };
        if member.expires_ms <= setup::host::wall_ms() {
            let time = ops_context::text::time(member.expires_ms);
            return Err(unauthorized(format!("the token has expired at {time}; get a new one")));
        }
        let role = self.roles.get(&member.role).ok_or_else(tokens::unknown)?;
        Ok(role.caller(token, member))
    }
}
