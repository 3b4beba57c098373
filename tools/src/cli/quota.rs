//! Arguments of `quelea flock quota`.

use clap::{Args, Subcommand};

/// `quelea flock quota`.
#[derive(Subcommand, Debug)]
pub enum QuotaAction {
    /// Set limits of a namespace; those not named stay as they are
    ///
    /// Running pods are never stopped by a lower quota. `none` removes a limit.
    ///
    /// Example: quelea flock quota set shop --cpu 8 --memory 16Gi --device nvidia.com/gpu=2
    Set(Limits),
    /// List namespaces with their reservations and limits
    Ls,
    /// Remove all limits of a namespace
    Rm {
        /// Namespace
        namespace: String,
    },
}

/// `quelea flock quota set`.
#[derive(Args, Debug)]
pub struct Limits {
    /// Namespace
    pub namespace: String,
    /// CPUs, such as 8 or 500m
    #[arg(long, value_name = "CPUS")]
    pub cpu: Option<String>,
    /// Memory, such as 16Gi; every container then needs a `memory` limit
    #[arg(long, value_name = "SIZE")]
    pub memory: Option<String>,
    /// Disk space of volumes and containers' `disk`; every persistent volume then needs a `size`
    #[arg(long, value_name = "SIZE")]
    pub disk: Option<String>,
    /// Number of pods
    #[arg(long, value_name = "N")]
    pub pods: Option<String>,
    /// IP addresses: one for each pod and one for each app
    #[arg(long, value_name = "N")]
    pub addresses: Option<String>,
    /// Number of devices of one kind, such as nvidia.com/gpu=2 (repeatable)
    #[arg(long, value_name = "KIND=N")]
    pub device: Vec<String>,
    /// Highest effective `place.priority` of the namespace's apps, 0 or more
    #[arg(long, value_name = "N")]
    pub priority: Option<String>,
}
