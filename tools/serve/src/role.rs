//! A role of the service: an operator's key that several people and jobs share.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use identity::OperatorKey;
use tokio::sync::Mutex;

use super::auth::{Caller, Member};
use super::connection::Connection;
use super::problem::{Problem, Reason, unauthorized};
use super::tokens::{self, Token};
use super::worker;
use ops_context::context::Target;

/// The tokens are read again after this time, so that a request with a wrong one costs the flock
/// nothing. A revoked token works for this long.
const TOKENS_TIME: Duration = Duration::from_secs(2);
/// The same for a token that is not among them, which may be new.
const UNKNOWN_TOKEN_TIME: Duration = Duration::from_millis(200);

type TokenList = Result<Arc<Vec<Token>>, Problem>;

pub(super) struct Role {
    pub(super) key: OperatorKey,
    connection: Arc<Connection>,
    tokens: Mutex<Option<(TokenList, Instant)>>,
}

impl Role {
    pub(super) fn open(bundle: &Path, target: &Target, nodes: &[String]) -> Result<Self> {
        let key = OperatorKey::open(bundle);
        let key = key.with_context(|| format!("cannot read the key in {}", bundle.display()))?;
        let target = Target { flock: Some(bundle.to_owned()), ..target.clone() };
        let connection = Arc::new(Connection::of_role(target, nodes.to_vec()));
        Ok(Self { key, connection, tokens: Mutex::default() })
    }

    pub(super) fn caller(&self, token: &str, member: Member) -> Caller {
        let member = Some(Member { role: self.key.name().to_owned(), ..member });
        Caller {
            connection: self.connection.clone(),
            token: token.into(),
            member,
            is_viewer: false,
        }
    }

    /// The stored token that this text belongs to. It may have expired.
    pub(super) async fn find_token(&self, text: &str) -> Result<Token, Problem> {
        let find = |all: Arc<Vec<Token>>| all.iter().find(|token| token.is(text)).cloned();
        let mut found = find(self.tokens(TOKENS_TIME).await?);
        if found.is_none() {
            tokio::time::sleep(UNKNOWN_TOKEN_TIME).await;
            found = find(self.tokens(UNKNOWN_TOKEN_TIME).await?);
        }
        found.ok_or_else(tokens::unknown)
    }

    async fn tokens(&self, age_max: Duration) -> TokenList {
        let mut cached = self.tokens.lock().await;
        if let Some((tokens, _)) = cached.as_ref().filter(|(_, at)| at.elapsed() < age_max) {
            return tokens.clone();
        }
        let connection = self.connection.clone();
        let read = worker::run(async move || tokens::of_role(&connection.context().await?).await);
        // Whoever asks has not signed in yet, and so learns nothing about the nodes.
        let tokens = read.await.map(Arc::new).map_err(|error| {
            let problem = Problem::from(error);
            self.connection.report(&format!("role {}: {problem}", self.key.name()));
            match problem.code {
                Reason::Forbidden => unauthorized(format!(
                    "the key of role {} has expired, is revoked, or is an administrator's; see \
                     `quelea flock operator ls`",
                    self.key.name()
                )),
                _ => Problem::new(Reason::Unavailable, "no node answers; see the service's log"),
            }
        });
        *cached = Some((tokens.clone(), Instant::now()));
        tokens
    }
}
