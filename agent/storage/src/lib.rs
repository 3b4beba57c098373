//! What a node's disk holds beside images: volumes, their copies and moves; how much room there is, and who takes it.
//!
//! ```text
//!  disk      how full a file system is, and what containers and volumes write: bounded by quotas, or looked at
//!  reserve   what is kept free, so that the node can still write down what it must
//!  journal   what happened to apps (`history`) and on the node (`events`), and who changed what (`audit`)
//!  volumes   files that outlive pods: whose they are, copies, snapshots, the way to another node
//! ```

pub mod audit;
pub mod disk;
pub mod history;
pub mod journal;
mod lines;
pub mod reserve;
pub mod volumes;
