//! Appoints and dismisses administrators (ADR 047). Only the holder of `ca.key` does either.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use bundle::Bundle;
use client::types::Records;
use client::{Endpoint, escape, routes};
use compact::BTreeSet;
use gossip::Record;
use records::{AUTHORITY, Grants, Key, KeyRecord};

use super::{Terms, body, certify};
use ops_context::context::Context;
use ops_context::gather;
use ops_deploy::list;

/// Each one's record names all the others. A further one is refused.
const ADMINS_MAX: usize = 16;
const SPREAD_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

async fn admins(context: &Context) -> Result<Vec<(String, KeyRecord)>> {
    let operators = context.trust().await?.operators().into_iter();
    Ok(operators
        .filter(|(_, key)| key.is_admin())
        .map(|(name, key)| (name.to_string(), key))
        .collect())
}

/// Explains what the nodes would refuse of the calling administrator.
pub(super) async fn check_unprotected(context: &Context, name: &str) -> Result<()> {
    let me = context.operator()?;
    let own = context.trust().await?.operator(me.name()).unwrap_or_default();
    ensure!(
        me.name() != name && own.protected.iter().all(|it| it != name),
        "operator {name} is an administrator or holds ca.key, so only the holder of ca.key can \
         change or remove them"
    );
    Ok(())
}

pub(super) async fn check_appointment(
    context: &Context,
    bundle: &Bundle,
    name: &str,
    terms: &Terms,
) -> Result<()> {
    ensure!(bundle.authority().is_ok(), "only the holder of ca.key can appoint an administrator");
    ensure!(
        terms.rights.as_ref().is_some_and(|it| Grants::of(it) == Grants::default()),
        "an administrator has all permissions, since they could add a key that has"
    );
    ensure!(name != AUTHORITY, "`{name}` names the CA in key records; choose another name");
    let others = admins(context).await?.into_iter().filter(|(other, _)| other != name);
    ensure!(
        others.count() < ADMINS_MAX,
        "the flock has {ADMINS_MAX} administrators, which is the limit; see `quelea flock operator ls`"
    );
    Ok(())
}

/// Makes `key` an administrator's, and protects it from the others. The caller then certifies it.
pub(super) async fn appoint(
    context: &Context,
    bundle: &Bundle,
    name: &str,
    key: &mut KeyRecord,
) -> Result<()> {
    let mut others = admins(context).await?;
    let mut protected = BTreeSet::from_iter(others.iter().flat_map(|it| it.1.protected.clone()));
    protected.extend([name.to_owned(), context.operator()?.name().to_owned()]);
    // What an administrator has signed about these names is about to become void.
    let mut records = context.records("k/o/").await?;
    records.retain(|record| {
        let name = KeyRecord::operator_of(record.key.trim_start_matches("k/o/"));
        &*record.writer != AUTHORITY && protected.contains(name)
    });
    let failed = adopt(context, bundle, &records).await;
    let protected = Vec::from_iter(protected);
    others.retain(|(other, key)| other != name && key.protected != protected);
    for (other, old) in others {
        let new = KeyRecord { protected: protected.clone(), ..old };
        certify(context, bundle, Key::OperatorKey(&other), Some(&new)).await?;
    }
    for record in failed {
        sign_again(context, bundle, record).await?;
    }
    (key.issuer, key.protected) = (bundle.issue_to_admin(name, &key.public)?, protected);
    Ok(())
}

/// The key records that an administrator has signed, including revocations.
pub(super) async fn signed_by(context: &Context, name: &str) -> Result<Vec<Record>> {
    let mut records = context.records("k/").await?;
    records.retain(|record| &*record.writer == name);
    Ok(records)
}

/// Replaces an administrator's record by a plain one, or revokes it. Of the key records that they
/// have signed, the CA signs those in `kept` again, and the others become void.
pub(super) async fn dismiss(
    context: &Context,
    bundle: &Bundle,
    name: &str,
    new: Option<&KeyRecord>,
    kept: &[Record],
) -> Result<Record> {
    let failed = adopt(context, bundle, kept).await;
    let record = certify(context, bundle, Key::OperatorKey(name), new).await?;
    for record in failed {
        sign_again(context, bundle, record).await?;
    }
    for (other, mut key) in admins(context).await? {
        key.protected.retain(|it| it != name);
        certify(context, bundle, Key::OperatorKey(&other), Some(&key)).await?;
    }
    Ok(record)
}

async fn sign_again(context: &Context, bundle: &Bundle, record: &Record) -> Result<()> {
    let Some(key) = Key::parse(&record.key) else { return Ok(()) };
    let signed = certify(context, bundle, key, body(record).as_ref()).await?;
    await_spread(context, &signed).await
}

/// Signs key records with `ca.key`, and returns those that the flock has not taken. A thief can
/// give one a revision that nothing beats until it is void, and must not hold up a revocation.
async fn adopt<'a>(context: &Context, bundle: &Bundle, records: &'a [Record]) -> Vec<&'a Record> {
    let mut failed = Vec::new();
    for record in records {
        if sign_again(context, bundle, record).await.is_err() {
            failed.push(record);
        }
    }
    failed
}

/// Gives a record time to reach the live nodes. One that learned of the dismissal first would drop
/// that key, and all that it has signed, until gossip repairs it.
async fn await_spread(context: &Context, record: &Record) -> Result<()> {
    let (mut nodes, start) = (list::nodes(context).await?, Instant::now());
    let path = format!("{}?prefix={}", routes::records(), escape(&record.key));
    let encoded = identity::hex::encode(&record.encode());
    while !nodes.nodes.is_empty() && start.elapsed() < SPREAD_TIMEOUT {
        let ask = |node: Endpoint, _: &str| {
            let path = path.clone();
            async move { node.get::<Records>(&path).await }
        };
        let answers = gather::from_each(context, &nodes, ask).await?.answers;
        let behind = answers.into_iter().filter(|(_, held)| !held.records.contains(&encoded));
        let behind = BTreeSet::from_iter(behind.map(|(node, _)| node));
        nodes.nodes.retain(|node| behind.contains(&node.name));
        tokio::time::sleep(POLL_INTERVAL.min(start.elapsed())).await;
    }
    Ok(())
}
