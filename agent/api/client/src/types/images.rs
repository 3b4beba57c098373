//! Images and blobs.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

/// Whether the node has all blobs of an image.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RestoreResponse {
    /// The paths to which missing blobs must be `PUT` before the request is repeated.
    pub missing: Vec<String>,
}

/// The result of checking a node's copy of an image.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct VerifyResponse {
    pub node: String,
    /// The blobs that do not match their digests.
    pub damaged: Vec<String>,
}

/// [`Image::goes`] of an image whose last copies were evicted; only its name is left.
pub const GONE: &str = "gone, for room";

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Image {
    /// The name that specs use.
    pub reference: String,
    /// The manifest's digest, `sha256:…`.
    pub digest: String,
    /// Bytes of all layers, uncompressed.
    pub size_bytes: u64,
    pub layers: u32,
    /// Nodes that hold all of it.
    pub nodes: Vec<String>,
    /// The apps that need it and are not stopped, as `NAMESPACE/APP`.
    pub used_by: Vec<String>,
    /// When nodes will remove it; empty if they keep it. `next, for room` marks the first to be
    /// evicted under disk pressure.
    pub goes: String,
    /// The image record in hex, which an operator signs to name it. Only in answers about a single
    /// image.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub record: String,
}

/// The body of a 202 response for a blob.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BlobProgress {
    /// Bytes received from the registry.
    pub come_bytes: u64,
    /// A node to request it from instead, which has it or is fetching it.
    #[serde(default)]
    pub ask: Option<Link>,
}

/// A node and its API's address.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Link {
    /// Its name, which its certificate must have.
    pub node: String,
    pub addr: SocketAddr,
}
