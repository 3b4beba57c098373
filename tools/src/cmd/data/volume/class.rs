//! `quelea volume class`.

use anyhow::{Context as _, Result, ensure};
use records::storage_class::{Protocol, StorageClass};
use serde::Serialize;

use crate::cli::{ClassAction, ClassAdd};
use crate::ops::context::Context;
use crate::ops::values::source::{self, Source};
use crate::ops::volumes::{classes, named, target};
use crate::output::{self, Column, Format, column, print_result, wide};

const PASSWORD_BYTES_MAX: usize = 512;

#[derive(Serialize)]
struct Row {
    name: String,
    protocol: String,
    address: String,
    user: String,
    options: Vec<String>,
    /// Empty for all.
    namespaces: Vec<String>,
    /// The only volume that it is for; empty for any.
    volume: String,
    volumes: usize,
}

const COLUMNS: &[Column<Row>] = &[
    column("NAME", |row| row.name.clone()),
    column("PROTOCOL", |row| row.protocol.clone()),
    column("ADDRESS", |row| row.address.clone()),
    column("FOR", |row| match (row.volume.is_empty(), row.namespaces.is_empty()) {
        (false, _) => format!("volume {}", row.volume),
        (true, true) => "all namespaces".into(),
        (true, false) => row.namespaces.join(", "),
    }),
    column("VOLUMES", |row| row.volumes.to_string()),
    wide("USER", |row| row.user.clone()),
    wide("OPTIONS", |row| row.options.join(",")),
];

pub(super) async fn run(context: &Context, format: Format, action: &ClassAction) -> Result<()> {
    match action {
        ClassAction::Ls => output::list(format, &rows(context).await?, COLUMNS, |r| r.name.clone()),
        ClassAction::Add(args) => {
            let (name, class) = (&args.name, class_of(args)?);
            crate::ops::machine::pools::check_no_pool(context, name).await?;
            let file = args.password_file.as_deref().map(Source::of_path);
            let password =
                file.map(|file| source::read_password(&file, PASSWORD_BYTES_MAX)).transpose()?;
            classes::add(context, name, &class, password.as_ref().map(|own| own.as_bytes()))
                .await?;
            let row = rows(context).await?.into_iter().find(|row| row.name == *name);
            let message = format!(
                "storage class {name} is saved; a named volume with class = \"{name}\" is created {} {}",
                if class.is_replicated() { "on" } else { "at" },
                class.address(&class.path)
            );
            print_result(format, name, &message, &row)
        }
        ClassAction::Rm { name } => {
            classes::remove(context, name).await?;
            let message = format!("storage class {name} is deleted; the files on its server stay");
            print_result(format, name, &message, &serde_json::json!({ "name": name }))
        }
    }
}

fn class_of(args: &ClassAdd) -> Result<StorageClass> {
    if args.replicas.is_some() {
        return Ok(StorageClass::replicated());
    }
    let given = [
        (Protocol::Nfs, &args.nfs),
        (Protocol::Smb, &args.smb),
        (Protocol::Rbd, &args.rbd),
        (Protocol::Iscsi, &args.iscsi),
    ];
    let given = given.into_iter().find_map(|(protocol, text)| Some((protocol, text.as_ref()?)));
    let (protocol, address) =
        given.context("name the server with --nfs, --smb, --rbd or --iscsi")?;
    if let Some(name) = args.namespaces.iter().find(|name| !identity::name_is_valid(name)) {
        anyhow::bail!("{name:?} is not a valid namespace: use a-z, 0-9 and `-`");
    }
    ensure!(
        protocol != Protocol::Nfs || args.user.is_none(),
        "NFS takes no --user: the server admits nodes by their addresses"
    );
    let volume = args.volume.as_deref().map(target::parse_name).transpose()?;
    Ok(StorageClass {
        options: args.options.clone(),
        user: args.user.clone().unwrap_or_default(),
        namespaces: args.namespaces.clone(),
        volume: volume.map(|own| format!("{}/{}", own.namespace, own.app)).unwrap_or_default(),
        ..classes::parse_address(protocol, address)?
    })
}

async fn rows(context: &Context) -> Result<Vec<Row>> {
    let volumes = named::list(context).await?;
    let row = |(name, class): (String, StorageClass)| {
        let own = volumes.iter().filter(|v| v.network.is_some() && v.class.as_ref() == Some(&name));
        let (address, volumes) = (class.address(&class.path), own.count());
        let StorageClass { protocol, user, options, namespaces, volume, .. } = class;
        Row { name, protocol, address, user, options, namespaces, volume, volumes }
    };
    Ok(classes::list(context).await?.into_iter().map(row).collect())
}
