//! The operator's own rights. Nodes enforce them; they are read here to explain a refusal.

use anyhow::Result;
use client::Endpoint;
use records::{Grants, Key, KeyRecord, Right};

use super::Context;

impl Context {
    /// Whether the node takes requests as root's. The operator's key then only signs and decrypts.
    #[must_use]
    pub fn is_root(&self) -> bool {
        matches!(self.endpoint.transport(), Endpoint::Unix(_))
    }

    /// Has a limited key prove itself also on root's socket, which would show it everything.
    ///
    /// # Errors
    /// The node does not answer, or the key has no certificate.
    pub async fn drop_root(&mut self) -> Result<()> {
        // A node that does not answer is reported by the command.
        if self.is_root() && matches!(self.limits().await, Ok(Some(_))) {
            let own: client::types::Status = self.endpoint.get(&client::routes::status()).await?;
            self.endpoint = self.way_to("", &own.name)?;
        }
        Ok(())
    }

    /// The operator's name and grants; `None` if they have all rights, or no key that is known.
    ///
    /// # Errors
    /// The node does not answer.
    pub async fn limits(&self) -> Result<Option<(String, Grants)>> {
        let Ok(operator) = self.operator() else { return Ok(None) };
        let key = Key::OperatorKey(operator.name()).to_string();
        let record = self.fetch(&key).await?.0.into_iter().find(|record| *record.key == key);
        let record = record.and_then(|record| KeyRecord::decode(&record.body?).ok());
        let grants = record.as_ref().map(Grants::of).filter(|it| *it != Grants::default());
        Ok(grants.map(|grants| (operator.name().to_owned(), grants)))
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
