//! The whole node, with a fake machine, fake peers and an operator.

mod addresses;
mod commands;
mod images;
mod invites;
mod layers;
mod limits;
mod machine;
mod memory;
mod moves;
mod named_volumes;
mod names;
mod network;
mod pods;
mod policy;
mod ports;
mod registries;
mod sessions;
mod shims;
mod submit;
mod tenancy;
mod values;

pub(crate) fn add_condition(node: &mut super::Node, condition: events::Condition) {
    node.out.add_condition(condition);
}
