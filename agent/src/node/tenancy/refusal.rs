//! Why a spec or a command may not reach outside its namespace.

use std::net::Ipv4Addr;

use client::ErrorCode;
use sched::Owner;
use wiring::hosts::ForeignHost;

use crate::node::Error;

/// Nothing was changed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Refusal {
    #[error(transparent)]
    Host(#[from] ForeignHost),
    #[error("the owner of host name {host} has just changed; run the command again")]
    HostOwner { host: String },
    #[error(
        "`{key}` of {namespace}/{app} leads to {backend}, whose network policy or route guards \
         would be bypassed; its operator can add \"app == {app} and namespace == {namespace}\" to \
         `from` in its [allow], beside the address ranges of the outside clients"
    )]
    Backend { key: &'static str, namespace: String, app: String, backend: String },
    #[error(
        "`external` in [service] has {ip}, which is an address of the pod network; select apps \
         with `apps` instead"
    )]
    InternalAddress { ip: Ipv4Addr },
    #[error(transparent)]
    Repository(containers::Error),
    #[error(
        "port {port} is reserved for the flock, which uses 7400 to 7403 and TCP 7500 to 7755; \
         publish another `port`, and name the app's own port in `to`"
    )]
    Port { port: u16 },
    #[error("{reason}")]
    PoolAddress { reason: String },
    #[error(
        "the rule {rule} in `place.apart` would also keep apps of another namespace off nodes, \
         which needs the grant `deploy` in {scope}; choose the app's nodes with `place.require`"
    )]
    AntiAffinity { rule: String, scope: String },
    #[error(
        "scheduling copies of volume {volume} needs the grant `deploy` in {}; remove `copy` from \
         its [[volume]] entry",
        .volume.namespace
    )]
    CopySchedule { volume: Owner },
    #[error(
        "this move would take volume {volume} along and restart its apps, because {app} mounts \
         it; that needs the grant `deploy` in {}. Have its operator move it, or remove it from the \
         spec of {app}",
        .volume.namespace
    )]
    Move { volume: Owner, app: String },
    #[error("volume {volume} names the copies of another volume; use `quelea volume create`")]
    ReplicaSet { volume: Owner },
}

impl Refusal {
    pub(crate) fn code(&self) -> ErrorCode {
        match self {
            Self::HostOwner { .. } => ErrorCode::Conflict,
            _ => ErrorCode::Forbidden,
        }
    }
}

impl From<Refusal> for Error {
    fn from(refusal: Refusal) -> Self {
        Self::Tenancy(refusal.into())
    }
}
