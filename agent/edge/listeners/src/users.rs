//! The htpasswd files of routes with `basic_auth`.

use std::sync::Arc;

use compact::BTreeMap;
use ingress::routes::Route;

use crate::certificates::Certificates;
use crate::{MissingSecret, Secret};

/// By name, a secret and its text. Opening one may need another node.
#[derive(Default)]
pub(crate) struct UserFiles(BTreeMap<String, (Secret, Arc<str>)>);

impl UserFiles {
    /// Replaces the secrets' names in the routes with their texts. A route whose secret cannot be
    /// read admits nobody. Returns the errors by secret.
    pub(crate) fn fill(
        &mut self,
        routes: &mut [Route],
        secrets: &BTreeMap<String, Result<Secret, MissingSecret>>,
        opener: &Certificates,
    ) -> BTreeMap<String, String> {
        self.0
            .retain(|name, (old, _)| secrets.get(name).is_some_and(|new| new.as_ref() == Ok(old)));
        let mut errors = BTreeMap::new();
        for (name, secret) in secrets {
            let text = self.text(name, secret, opener).map_err(|error| error.to_string());
            let check = |text: Arc<str>| {
                ingress::check_users(&text).map_err(|error| format!("secret {name}: {error}"))
            };
            errors.extend(text.and_then(check).err().map(|error| (name.clone(), error)));
        }
        for users in routes.iter_mut().filter_map(|route| route.options.guards.basic_auth.as_mut())
        {
            *users = self.0.get(&**users).map(|(_, text)| text.clone()).unwrap_or_default();
        }
        errors
    }

    fn text(
        &mut self,
        name: &str,
        secret: &Result<Secret, MissingSecret>,
        opener: &Certificates,
    ) -> Result<Arc<str>, crate::certificates::Error> {
        if let Some((_, text)) = self.0.get(name) {
            return Ok(text.clone());
        }
        let secret = secret.as_ref().map_err(Clone::clone)?;
        let text: Arc<str> = String::from_utf8_lossy(&opener.open(secret)?).into();
        self.0.insert(name.to_owned(), (secret.clone(), text.clone()));
        Ok(text)
    }
}
