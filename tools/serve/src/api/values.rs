//! Secrets and configs.

use anyhow::Result;
use axum::Json;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use super::call::Call;
use super::route::NoQuery;
use super::upload::check_value_name;
use crate::problem::{Problem, Reason, bad_request};
use ops_context::context::split_namespace;
use ops_context::failure::missing;
use ops_objects::values::{self, Kind, View};

/// The bytes of a secret or config: either as text, or in Base64.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(example = serde_json::json!({ "value": "text" }))]
pub(super) struct Content {
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value_base64: Option<String>,
}

/// A secret or config, without its content.
#[derive(Serialize, JsonSchema)]
pub(super) struct Item {
    name: String,
    /// When it was set, in milliseconds since 1970.
    at_ms: u64,
}

/// The result of a change to a secret or config.
#[derive(Serialize, JsonSchema)]
pub(super) struct Receipt {
    name: String,
    /// Such as the apps that get the new value only when they restart.
    notes: Vec<String>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct SecretQuery {
    /// The nodes that may read it: names or `KEY=VALUE` labels, separated by commas. The default
    /// is those of its present value, or else all.
    nodes: Option<String>,
}

impl Content {
    fn bytes(self, bytes_max: usize) -> Result<Zeroizing<Vec<u8>>, Problem> {
        let bytes = Zeroizing::new(match (self.value, self.value_base64) {
            (Some(text), None) => text.into_bytes(),
            (None, Some(text)) => BASE64_STANDARD
                .decode(text)
                .map_err(|_| bad_request("`value_base64` is not valid Base64"))?,
            _ => return Err(bad_request("send either `value` or `value_base64`")),
        });
        if bytes.len() > bytes_max {
            return Err(Problem::new(
                Reason::TooLarge,
                format!("the value has more than {bytes_max} bytes"),
            ));
        }
        Ok(bytes)
    }
}

fn items(call: &Call, all: Vec<View>) -> Vec<Item> {
    let own = |view: View| {
        let (namespace, name) = split_namespace(&view.name);
        (namespace == call.project()).then(|| Item { name: name.to_owned(), at_ms: view.since_ms })
    };
    all.into_iter().filter_map(own).collect()
}

/// The path's value as `PROJECT/NAME`, unless the flock uses that name itself.
fn name(call: &Call) -> Result<String> {
    check_value_name(call.name("name").unwrap_or_default())?;
    Ok(call.qualified("name").unwrap_or_default())
}

/// As [`name`], for a value that must exist.
async fn existing(call: &Call, kind: Kind) -> Result<String> {
    let name = name(call)?;
    match values::exists(&call.context, kind, &name).await? {
        true => Ok(name),
        false => Err(missing(format!("no {kind} {name}"))),
    }
}

fn receipt(call: &Call) -> Json<Receipt> {
    Json(Receipt { name: call.name("name").unwrap_or_default().to_owned(), notes: call.notes() })
}

pub(super) async fn secrets(call: &Call, _: NoQuery, (): ()) -> Result<Json<Vec<Item>>> {
    Ok(Json(items(call, values::secrets(&call.context).await?)))
}

pub(super) async fn configs(call: &Call, _: NoQuery, (): ()) -> Result<Json<Vec<Item>>> {
    Ok(Json(items(call, values::configs(&call.context).await?)))
}

pub(super) async fn config(call: &Call, _: NoQuery, (): ()) -> Result<Json<Content>> {
    let name = existing(call, Kind::Config).await?;
    let bytes = values::get(&call.context, Kind::Config, &name).await?;
    let value = std::str::from_utf8(&bytes).ok().map(str::to_owned);
    let value_base64 = value.is_none().then(|| BASE64_STANDARD.encode(&bytes));
    Ok(Json(Content { value, value_base64 }))
}

pub(super) async fn set_secret(
    call: &Call,
    query: SecretQuery,
    Json(content): Json<Content>,
) -> Result<Json<Receipt>> {
    let (name, bytes) = (name(call)?, content.bytes(records::sealed::VALUE_BYTES_MAX)?);
    let nodes = match query.nodes {
        Some(list) => list.split(',').filter(|it| !it.is_empty()).map(str::to_owned).collect(),
        None => values::chosen_nodes(&call.context, &name).await?,
    };
    values::set_secret(&call.context, &name, &bytes, &nodes).await?;
    Ok(receipt(call))
}

pub(super) async fn set_config(
    call: &Call,
    _: NoQuery,
    Json(content): Json<Content>,
) -> Result<Json<Receipt>> {
    values::set_config(&call.context, &name(call)?, &content.bytes(records::CONFIG_BYTES_MAX)?)
        .await?;
    Ok(receipt(call))
}

async fn delete(call: &Call, kind: Kind) -> Result<Json<Receipt>> {
    values::remove(&call.context, kind, &existing(call, kind).await?).await?;
    Ok(receipt(call))
}

pub(super) async fn delete_secret(call: &Call, _: NoQuery, (): ()) -> Result<Json<Receipt>> {
    delete(call, Kind::Secret).await
}

pub(super) async fn delete_config(call: &Call, _: NoQuery, (): ()) -> Result<Json<Receipt>> {
    delete(call, Kind::Config).await
}
