//! The API as callers see it, with a whole node behind it.

mod calls;
mod files;
mod images;
mod logs;
mod named_volumes;
mod reading;
mod records;
mod replicated_volumes;
mod stolen_node;
mod storage_classes;
mod volumes;
