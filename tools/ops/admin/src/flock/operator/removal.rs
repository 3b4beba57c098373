//! Retires and revokes operators' keys.

use anyhow::{Result, ensure};
use bundle::Bundle;
use gossip::Record;
use records::{Grants, Key, KeyRecord};
use serde::Serialize;

use super::takeover::take_over;
use super::{admins, body, certify, lookup, unknown};
use ops_context::context::Context;
use ops_objects::values::Readable;
use ops_objects::values::operators::readable_with;

/// Why a key goes. Either way it opens and signs nothing from then on, and its apps keep running.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Removal {
    /// It is no longer needed. A rollback can still use the versions that it has signed.
    Retire,
    /// It may be in the wrong hands, so nothing rests on it any more.
    Revoke,
}

/// What a removal has done, and what is left to do.
#[derive(Debug, Default, Serialize)]
pub struct Departure {
    pub name: String,
    /// How many of their records were signed again.
    pub signed_anew: usize,
    pub retired: bool,
    /// What the key could read.
    #[serde(flatten)]
    pub readable: Readable,
    /// The operators that a revoked administrator had added or changed. They are revoked too.
    pub revoked_operators: Vec<String>,
    /// The nodes that a revoked administrator had invited. They stay.
    pub invited_nodes: Vec<String>,
}

/// Removes an operator. Revoking a name that has no key revokes its retired ones.
pub async fn remove(context: &Context, name: &str, removal: Removal) -> Result<Departure> {
    let (bundle, current) = lookup(context, name).await?;
    let retired = removal == Removal::Retire;
    let mut departure = Departure { name: name.into(), retired, ..Departure::default() };
    let mut earlier = context.records(&format!("k/o/{name}.")).await?;
    earlier.retain(|record| !record.is_tombstone());
    let Some(key) = current else {
        ensure!(!retired && !earlier.is_empty(), unknown(name));
        for record in &earlier {
            let key = KeyRecord::decode(&body(record).unwrap_or_default().retired)?;
            let Readable { secrets, logins } = readable_with(context, &Grants::of(&key)).await?;
            extend(&mut departure.readable.secrets, secrets);
            extend(&mut departure.readable.logins, logins);
            revoke(context, &bundle, record).await?;
        }
        return Ok(departure);
    };
    ensure!(
        context.operator()?.name() != name,
        "you cannot remove yourself ({name}): use another operator whose bundle has ca.key"
    );
    departure.readable = readable_with(context, &Grants::of(&key)).await?;
    departure.signed_anew = take_over(context, name, |_, _| true).await?;
    let kept = key.retired_name(name);
    if retired {
        let record = key.retire(identity::wall_ms());
        certify(context, &bundle, Key::OperatorKey(&kept), Some(&record)).await?;
    } else if earlier.iter().any(|it| Key::parse(&it.key) == Some(Key::OperatorKey(&kept))) {
        // Its retirement was interrupted, or the key was added again afterwards.
        certify(context, &bundle, Key::OperatorKey(&kept), None).await?;
    }
    match removal {
        _ if !key.is_admin() => {
            drop(certify(context, &bundle, Key::OperatorKey(name), None).await?)
        }
        Removal::Retire => {
            let kept = admins::signed_by(context, name).await?;
            admins::dismiss(context, &bundle, name, None, &kept).await?;
        }
        Removal::Revoke => revoke_admin(context, &bundle, &mut departure).await?,
    }
    Ok(departure)
}

fn extend(list: &mut Vec<String>, more: Vec<String>) {
    list.extend(more);
    list.sort();
    list.dedup();
}

async fn revoke(context: &Context, bundle: &Bundle, record: &Record) -> Result<()> {
    let Some(key) = Key::parse(&record.key) else { return Ok(()) };
    certify(context, bundle, key, None).await.map(drop)
}

/// A thief would have added keys of their own, so all operators of this administrator go too. The
/// nodes stay, because an eviction gives up their volumes.
async fn revoke_admin(context: &Context, bundle: &Bundle, departure: &mut Departure) -> Result<()> {
    let mut records = admins::signed_by(context, &departure.name).await?;
    for record in records.iter_mut().filter(|record| !record.is_tombstone()) {
        match Key::parse(&record.key) {
            Some(Key::NodeKey(node)) => departure.invited_nodes.push(node.into()),
            Some(Key::OperatorKey(operator)) => {
                if !operator.contains('.') {
                    departure.signed_anew += take_over(context, operator, |_, _| true).await?;
                    departure.revoked_operators.push(operator.into());
                }
                record.body = None;
            }
            _ => {}
        }
    }
    admins::dismiss(context, bundle, &departure.name, None, &records).await.map(drop)
}
