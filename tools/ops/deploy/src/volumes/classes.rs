//! Storage classes: the servers that hold network volumes (ADR 025).

use anyhow::{Context as _, Result, bail, ensure};
use client::types::TestClass;
use client::{ErrorCode, routes};
use compact::BTreeMap;
use records::storage_class::{Protocol, SECRET_NAMESPACE, StorageClass};
use records::{Key, Verb};
use zeroize::Zeroizing;

use super::named::code_of;
use ops_context::context::Context;
use ops_context::failure::missing;
use ops_objects::values::{self, Kind};

/// The flock's classes by name.
pub type Classes = BTreeMap<String, StorageClass>;

/// Returns all classes.
pub async fn list(context: &Context) -> Result<Classes> {
    let records = match context.records("y/").await {
        // An older node has none, and rejects their kind.
        Err(error) if code_of(&error) == Some(ErrorCode::InvalidRequest) => Vec::new(),
        found => found?,
    };
    let read = |record: &gossip::Record| {
        let Key::StorageClass(name) = Key::parse(&record.key)? else { return None };
        Some((name.to_owned(), StorageClass::decode(record.body.as_deref()?).ok()?))
    };
    Ok(records.iter().filter_map(read).collect())
}

/// Takes the server and the path from `HOST:/EXPORT`, `//HOST/SHARE` or `MONITORS:POOL`. Each host
/// may have a port.
pub fn parse_address(protocol: Protocol, text: &str) -> Result<StorageClass> {
    // The errors below repeat the address.
    let server = text.split_once("//").map_or(text, |(_, rest)| rest).split('/').next();
    ensure!(
        !server.is_some_and(|server| server.contains('@')),
        "the address has a user or a password in it; give those with --user and --password-file"
    );
    let (parts, form) = match protocol {
        Protocol::Nfs => {
            (text.find(":/").map(|at| (&text[..at], &text[at + 1..])), "SERVER:/EXPORT")
        }
        Protocol::Smb => (
            text.trim_start_matches("smb:").strip_prefix("//").and_then(|t| t.split_once('/')),
            "//SERVER/SHARE",
        ),
        Protocol::Iscsi => {
            (text.trim_start_matches("iscsi://").split_once('/'), "PORTAL/TARGET/LUN")
        }
        Protocol::Drbd => return Ok(StorageClass::replicated()),
        Protocol::Rbd => (text.rsplit_once(':'), "MONITOR[,MONITOR...]:POOL"),
    };
    let (servers, path) =
        parts.with_context(|| format!("invalid address {text:?}: expected {form}"))?;
    let path = if path == "/" { path } else { path.trim_end_matches('/') };
    Ok(StorageClass {
        protocol: protocol.name().into(),
        servers: servers.split(',').map(str::to_owned).collect(),
        path: path.into(),
        ..StorageClass::default()
    })
}

/// Whether the operator may add classes.
pub async fn may_add(context: &Context) -> Result<bool> {
    Ok(context.trust().await?.allows(context.operator()?.name(), Verb::Node, None))
}

/// The name of the secret with a class's password.
#[must_use]
pub fn secret_name(class: &str) -> String {
    format!("class.{class:.57}")
}

/// Adds a class or replaces its settings, once the connected node has reached its server. Without
/// a `password`, one that the class has already stays, unless the user has changed.
///
/// # Errors
/// The class is invalid or its server cannot be used; nothing is changed then.
pub async fn add(
    context: &Context,
    name: &str,
    class: &StorageClass,
    password: Option<&[u8]>,
) -> Result<()> {
    ensure!(
        identity::name_is_valid(name),
        "{name:?} is not a valid class name: use a-z, 0-9 and `-`"
    );
    let protocol = class.check()?;
    let right = context.require(records::Right::Verb(Verb::Node, None)).await;
    right.with_context(|| format!("cannot add storage class {name}"))?;
    let mut others = list(context).await?;
    let (key, before) = (Key::StorageClass(name).to_string(), others.remove(name));
    let has_lun = |it: &StorageClass| it.check() == Ok(Protocol::Iscsi) && it.path == class.path;
    if let Some((other, it)) = others.iter().find(|(_, it)| has_lun(it)) {
        bail!(
            "{} is already volume {}, by storage class {other}; use another LUN",
            it.path,
            it.volume
        );
    }
    if let Some(before) = &before {
        check_change(context, name, before, class).await?;
    }
    let secret = format!("{SECRET_NAMESPACE}/{}", secret_name(name));
    let is_kept = before.is_some_and(|old| !old.secret.is_empty() && old.user == class.user);
    let value = match password {
        Some(password) => Zeroizing::new(password.to_vec()),
        None if is_kept => values::get(context, Kind::Secret, &secret).await?,
        None => Zeroizing::default(),
    };
    ensure!(
        protocol != Protocol::Nfs || value.is_empty(),
        "NFS takes no password: the server admits nodes by their addresses"
    );
    ensure!(
        protocol != Protocol::Iscsi || value.is_empty() == class.user.is_empty(),
        "CHAP needs both a user and a secret; give --user and --password-file"
    );
    let text = std::str::from_utf8(&value).context("the password is not text")?;
    let secret_name = if value.is_empty() { String::new() } else { secret_name(name) };
    let body = StorageClass { secret: secret_name, ..class.clone() }.encode();
    let test = TestClass { class: identity::hex::encode(&body), secret: text.into() };
    match context.endpoint.post::<()>(&routes::test_class(), &test).await {
        Err(client::Error::Refused { code: ErrorCode::NoSuchRoute, .. }) => {
            bail!(
                "the node at {} is too old for storage classes; upgrade all nodes first",
                context.endpoint
            )
        }
        tested => tested.with_context(|| format!("storage class {name} was not saved"))?,
    }
    if password.is_some() && !value.is_empty() {
        values::set_secret(context, &secret, &value, &[]).await?;
    }
    let last = context.record(&key).await?;
    context.submit(&context.operator()?.record(&key, last.as_ref(), Some(body))).await.map(drop)
}

/// Refuses settings under which a volume of the class could no longer be mounted.
async fn check_change(
    context: &Context,
    name: &str,
    before: &StorageClass,
    after: &StorageClass,
) -> Result<()> {
    for volume in super::named::list(context).await? {
        let owner = super::named::owner_of(&volume);
        if volume.network.is_none() || volume.class.as_deref() != Some(name) {
            continue;
        }
        ensure!(
            before.protocol == after.protocol && after.admits(&owner),
            "cannot change the protocol of storage class {name}, or close it to a volume that is \
             on it: {owner}; add a class with another name"
        );
        let (old, new) =
            (before.address(&before.path_of(&owner)), after.address(&after.path_of(&owner)));
        if old != new {
            context.note(format!(
                "new pods expect the files of volume {owner} at {new}; nothing is copied from {old}"
            ));
        }
    }
    Ok(())
}

/// Deletes a class and its password. Nodes refuse that while it has volumes.
pub async fn remove(context: &Context, name: &str) -> Result<()> {
    let class = list(context).await?.remove(name);
    let class = class
        .ok_or_else(|| missing(format!("no storage class {name}; see `quelea volume class ls`")))?;
    let key = Key::StorageClass(name).to_string();
    let last = context.record(&key).await?;
    context.submit(&context.operator()?.record(&key, last.as_ref(), None)).await?;
    let secret =
        context.record(&Key::Sealed(SECRET_NAMESPACE, &secret_name(name)).to_string()).await?;
    match secret.filter(|record| record.body.is_some() && !class.secret.is_empty()) {
        Some(record) => values::delete(context, &record).await,
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_read_as_mount_takes_them() {
        for (protocol, text, servers, path) in [
            (Protocol::Nfs, "nas:/", "nas", "/"),
            (Protocol::Nfs, "[fd00::5]:2050:/a:/b/", "[fd00::5]:2050", "/a:/b"),
            (Protocol::Smb, "//nas:4445/files/apps", "nas:4445", "files/apps"),
            (Protocol::Rbd, "a:3300,b:pool", "a:3300 b", "pool"),
        ] {
            let class = parse_address(protocol, text).unwrap();
            assert_eq!((class.servers.join(" ").as_str(), class.path.as_str()), (servers, path));
            assert_eq!(class.check(), Ok(protocol));
        }
        for (protocol, text) in
            [(Protocol::Nfs, "nas/x"), (Protocol::Smb, "nas"), (Protocol::Rbd, "pool")]
        {
            assert!(parse_address(protocol, text).unwrap_err().to_string().contains("expected"));
        }
        let error =
            parse_address(Protocol::Iscsi, "iscsi://ann%sesame@san").unwrap_err().to_string();
        assert!(error.contains("--password-file") && !error.contains("sesame"), "{error}");
    }
}
