//! `quelea node pool`.

use anyhow::Result;
use setup::order::{Action, PoolAction as Order, PoolPlace};

use crate::cli::{self, PoolAction, PoolName};
use crate::ops::context::Context;
use crate::ops::machine::pools::{self, NodePool};
use crate::ops::machine::{self, encryption};
use crate::output::{self, Column, Format, column, print_result, wide};

const COLUMNS: &[Column<NodePool>] = &[
    column("NODE", |it| it.node.clone()),
    column("POOL", |it| it.pool.id.clone()),
    column("CLASS", |it| it.pool.class.clone()),
    column("STATE", |it| it.pool.state.clone()),
    column("SIZE", |it| output::bytes(it.pool.bytes)),
    column("FREE", |it| output::bytes(it.pool.free_bytes)),
    column("AVAILABLE", |it| output::bytes(it.pool.available_bytes)),
    column("VOLUMES", |it| it.pool.volumes.len().to_string()),
    wide("ENCRYPTED", |it| if it.pool.encrypted { "yes" } else { "no" }.into()),
    wide("PATH", |it| it.pool.path.clone()),
    column("NOTE", |it| it.pool.error.clone()),
];

fn place_of(cli::PoolPlace { disks, path }: cli::PoolPlace) -> PoolPlace {
    path.map_or(PoolPlace::Disks(disks), PoolPlace::Directory)
}

pub(super) async fn run(context: &Context, format: Format, action: PoolAction) -> Result<()> {
    let (node, order) = match action {
        PoolAction::Ls { target } => {
            let all = pools::list(context, target.as_deref()).await?;
            return output::list(format, &all, COLUMNS, |it| format!("{} {}", it.node, it.pool.id));
        }
        PoolAction::Import { target, place, key_file } => {
            let key = key_file.as_deref().map(encryption::read_key).transpose()?;
            let response = pools::import(context, &target, place_of(place), key).await?;
            return print_result(
                format,
                &response.pool,
                &format!("{target}: {}", response.message),
                &response,
            );
        }
        PoolAction::Add { target, class, mut place, wipe } => {
            pools::check_class(context, &class).await?;
            place.disks = machine::choose_disks(context, &target, &place.disks, wipe).await?;
            (target, Order::Add { class, place: place_of(place), wipe })
        }
        PoolAction::Rm { name: PoolName { target, pool }, force } => {
            (target, Order::Remove { pool, force })
        }
        PoolAction::Replace { name: PoolName { target, pool }, disk, wipe } => {
            (target, Order::Replace { pool, disk, wipe })
        }
        PoolAction::Repair(PoolName { target, pool }) => (target, Order::Repair { pool }),
    };
    let response = machine::order(context, &node, Action::Pool(order), None).await?;
    print_result(format, &response.pool, &format!("{node}: {}", response.message), &response)
}
