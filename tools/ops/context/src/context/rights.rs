//! The operator's own rights. Nodes enforce them; they are read here to explain a refusal.

use anyhow::{Context as _, Result};
use bundle::Bundle;
use client::Endpoint;
use records::{Grants, Key, KeyRecord, Right};

use super::Context;
use crate::failure::Code;

impl Context {
    /// Whether the node takes requests as root's. The operator's key then only signs and decrypts.
    #[must_use]
    pub fn is_root(&self) -> bool {
        matches!(self.endpoint.transport(), Endpoint::Unix(_))
    }

    /// Has a limited or revoked key prove itself also on root's socket, which would show it all.
    ///
    /// # Errors
    /// The node does not answer, or the key has no certificate.
    pub async fn drop_root(&mut self) -> Result<()> {
        // A node that does not answer is reported by the command.
        if self.is_root() && (matches!(self.limits().await, Ok(Some(_))) || self.is_void().await) {
            let own: client::types::Status = self.endpoint.get(&client::routes::status()).await?;
            self.endpoint = self.way_to("", &own.name)?;
        }
        Ok(())
    }

    /// Whether the flock has had this operator, and no longer takes their key. With `ca.key`,
    /// root can mend that.
    async fn is_void(&self) -> bool {
        let Ok(operator) = self.operator() else { return false };
        if self.bundle().is_ok_and(|bundle| bundle.authority().is_ok()) {
            return false;
        }
        let key = Key::OperatorKey(operator.name()).to_string();
        let is_other = |key: KeyRecord| key.public != operator.public_key();
        self.fetch(&key).await.is_ok_and(|(all, _)| all.iter().any(|record| *record.key == key))
            && self.trust().await.is_ok_and(|it| it.operator(operator.name()).is_none_or(is_other))
    }

    /// The operator's name and grants; `None` if they have all rights, or no key that is known.
    ///
    /// # Errors
    /// The node does not answer.
    pub async fn limits(&self) -> Result<Option<(String, Grants)>> {
        let own = self.own_key().await?.map(|(name, key)| (name, Grants::of(&key)));
        Ok(own.filter(|(_, grants)| *grants != Grants::default()))
    }

    /// The operator's name and key record as the node has it; `None` if it has none.
    pub async fn own_key(&self) -> Result<Option<(String, KeyRecord)>> {
        let Ok(operator) = self.operator() else { return Ok(None) };
        let key = Key::OperatorKey(operator.name()).to_string();
        let record = self.fetch(&key).await?.0.into_iter().find(|record| *record.key == key);
        let record = record.and_then(|record| KeyRecord::decode(&record.body?).ok());
        Ok(record.map(|record| (operator.name().to_owned(), record)))
    }

    /// A hint to put before a permission error in `default`. Without `-n`, an operator with a
    /// limited key probably means their own namespace.
    ///
    /// # Errors
    /// The node does not answer.
    pub async fn namespace_hint(&self, namespace: &str) -> Result<Option<String>> {
        if self.namespace.is_some() || namespace != "default" {
            return Ok(None);
        }
        let own = self.own_key().await?.map(|(_, key)| key.namespaces).unwrap_or_default();
        let first = own.first().filter(|_| own.iter().all(|it| it != namespace));
        Ok(first.map(|it| format!("if you mean your namespace {it}, add `-n {it}`. In `default`")))
    }

    /// Warns if the operator's key expires soon.
    ///
    /// # Errors
    /// The node does not answer. A refusal is left to the next request.
    pub async fn warn_of_expiry(&self) -> Result<()> {
        let own = match self.own_key().await {
            Err(error) if Code::of(&error) == Code::Unreachable => return Err(error),
            own => own.unwrap_or_default(),
        };
        if let Some((name, key)) = own
            && let Some(state) = key.expiry_warning(identity::wall_ms())
        {
            self.reporter.warn(&format!(
                "the key of operator {name} {state}; an administrator can renew it with `quelea \
                 flock operator grant {name} --expires 90d`"
            ));
        }
        Ok(())
    }

    /// Updates the nodes' keys in a bundle that has them, since a node may have been replaced.
    pub async fn refresh_known_nodes(&self) {
        if self.bundle_dir().is_ok_and(|dir| dir.join(identity::known_nodes::FILE).exists()) {
            // The command's own requests report a failure.
            let _ = self.trust().await;
        }
    }

    /// Opens the bundle for issuing keys and invites: with `ca.key`, or as an administrator.
    ///
    /// # Errors
    /// It is neither's.
    pub async fn issuer(&self) -> Result<Bundle> {
        let bundle = self.bundle()?;
        let Err(error) = bundle.authority() else { return Ok(bundle) };
        let operator = self.operator()?;
        let own = self.trust().await?.operator(operator.name());
        match own.filter(|key| key.is_admin() && key.public == operator.public_key()) {
            Some(key) => Ok(bundle.with_issuer(key.issuer)),
            None => Err(error).context(format!("{} is not an administrator", operator.name())),
        }
    }

    /// Checks that the operator has a right.
    ///
    /// # Errors
    /// [`records::MissingRight`]; or the node does not answer.
    pub async fn require(&self, right: Right<'_>) -> Result<()> {
        let Some((name, grants)) = self.limits().await? else { return Ok(()) };
        Ok(grants.require(&name, right)?)
    }
}
