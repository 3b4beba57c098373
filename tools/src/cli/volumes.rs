//! Arguments of `quelea volume`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

/// `quelea volume`.
#[derive(Subcommand, Debug)]
pub enum VolumeAction {
    /// Create a named volume, unless it exists
    ///
    /// `quelea run` creates the volumes of a spec by itself. For an existing volume, this raises
    /// the size limit, sets the retention and adds to the namespaces that may mount it.
    Create(VolumeCreate),
    /// List volumes, their copies and their nodes
    Ls(super::Watch),
    /// Show a volume's kind, usage, settings, apps and copies
    Inspect {
        /// Named volume or replica, as [NAMESPACE/]NAME or [NAMESPACE/]APP.SLOT
        name: String,
    },
    /// Change the size limit of a named volume, also while it is mounted
    Resize {
        /// Named volume, as [NAMESPACE/]NAME
        name: String,
        /// New limit, such as 20Gi, and not below the current use; 0 for no limit
        size: String,
    },
    /// Withdraw a named volume from other namespaces; their pods that mount it stop
    Unshare {
        /// Named volume, as [NAMESPACE/]NAME
        name: String,
        /// The other namespaces
        #[arg(long, required = true, value_name = "NAMESPACES", value_delimiter = ',')]
        with: Vec<String>,
    },
    /// Check and repair the file system of a replicated volume, with e2fsck
    ///
    /// Stop its apps first. Files that have lost their name are put into its directory lost+found.
    Repair {
        /// Replicated volume, as [NAMESPACE/]NAME
        name: String,
    },
    /// Delete a named volume, or the local volumes of a deleted app or removed replica
    ///
    /// A named volume must not be in any app's spec. The data can be restored until the volume's
    /// `retain` period ends (default: one week). On network storage it stays, unless you add --now.
    Rm {
        /// Named volume, app or replica, as [NAMESPACE/]NAME or [NAMESPACE/]APP[.SLOT]
        name: String,
        /// Delete permanently, including copies and volumes that were deleted earlier
        #[arg(long)]
        now: bool,
        /// Delete only the outdated data on this node, such as a diverged copy
        #[arg(long, value_name = "NODE")]
        on: Option<String>,
        /// Delete the named volume, if an app with local volumes has the same name
        #[arg(long)]
        named: bool,
    },
    /// Permanently delete the numbered copies of a volume; its current data stays
    ///
    /// These are its backup copies on nodes, and the data that a restore, an import or a deletion
    /// has set aside. They count against the namespace's disk quota.
    Prune {
        /// Named volume or replica, as [NAMESPACE/]NAME or [NAMESPACE/]APP.SLOT
        name: String,
        /// Delete only the copies on this node
        #[arg(long, value_name = "NODE")]
        on: Option<String>,
        /// Delete only the copy with this number, from `quelea volume ls`
        #[arg(long, value_name = "NUMBER", requires = "on")]
        kept: Option<String>,
    },
    /// Move a named volume, or a replica with its volumes, to another node
    ///
    /// All apps that mount the volume move along, and so do their other volumes. A replicated
    /// volume switches over to its other copy.
    Move {
        /// Named volume or replica, as [NAMESPACE/]NAME or [NAMESPACE/]APP.SLOT
        name: String,
        /// Destination node [default: chosen by the scheduler]
        #[arg(long, value_name = "NODE")]
        to: Option<String>,
        /// Do not wait for the move to finish
        #[arg(long)]
        detach: bool,
        /// Stop the pods even if their app's disruption budget forbids that
        #[arg(long)]
        force: bool,
    },
    /// Make a consistent copy of a named volume, or of a replica's volumes
    ///
    /// Pods that write to it pause for a snapshot, unless a command first writes a dump to it.
    ///
    /// Example: quelea volume copy db.0 --to n3 --volume dump -- pg_dumpall -f /dump/all.sql
    Copy(VolumeCopy),
    /// Restore a volume from a copy, or from deleted or replaced data
    Restore {
        /// Named volume or replica, as [NAMESPACE/]NAME or [NAMESPACE/]APP.SLOT
        name: String,
        /// Node that has the data; not needed for a deleted named volume
        #[arg(long, value_name = "NODE")]
        from: Option<String>,
        /// Number of the copy, from `quelea volume ls` [default: the most recently written]
        #[arg(long, value_name = "NUMBER", requires = "from")]
        kept: Option<String>,
        /// Restore from this granted host directory on that node
        #[arg(long, value_name = "DIRECTORY", conflicts_with = "kept", requires = "from")]
        path: Option<String>,
        /// Refuse a copy older than this (24h)
        #[arg(long, value_name = "TIME")]
        max_age: Option<String>,
        /// For a replicated volume: continue with that node's copy although writes may be lost
        #[arg(long, requires = "from")]
        force: bool,
    },
    /// Give up a volume whose node or disk is lost; its pods start with a new, empty one
    Abandon {
        /// Named volume or replica, as [NAMESPACE/]NAME or [NAMESPACE/]APP.SLOT
        name: String,
        /// Node for the new named volume [default: chosen by the scheduler]
        #[arg(long, value_name = "NODE")]
        to: Option<String>,
    },
    /// Write the files of a volume as a tar, from a snapshot if pods write to it
    ///
    /// Example: quelea volume export shop/uploads uploads.tar
    Export {
        /// Named volume or replica, as [NAMESPACE/]NAME or [NAMESPACE/]APP.SLOT
        name: String,
        /// File to write, or `-` [default: standard output]
        file: Option<PathBuf>,
        /// Which volume of the replica, if it has several
        #[arg(long, value_name = "NAME")]
        volume: Option<String>,
    },
    /// Fill a volume from a tar; a missing named volume is created
    ///
    /// The tar may be compressed with gzip. No pod may use the volume meanwhile. If the import
    /// fails, nothing is changed.
    ///
    /// Example: docker cp db:/var/lib/postgresql/data/. - | quelea volume import shop/pgdata
    Import {
        /// Named volume or replica, as [NAMESPACE/]NAME or [NAMESPACE/]APP.SLOT
        name: String,
        /// Tar file or directory to read, or `-` [default: standard input]
        file: Option<PathBuf>,
        /// Which volume of the replica, if it has several
        #[arg(long, value_name = "NAME")]
        volume: Option<String>,
        /// Replace the volume's files; without this it must be empty
        #[arg(long)]
        replace: bool,
    },
    /// Manage storage classes: NFS, SMB and Ceph servers for named volumes, or replication
    #[command(subcommand)]
    Class(ClassAction),
}

/// `quelea volume class`.
#[derive(Subcommand, Debug)]
pub enum ClassAction {
    /// Add a storage class, or replace its settings
    ///
    /// Each volume of the class gets the directory NAMESPACE/NAME on the server, or uses the Ceph
    /// image NAMESPACE.NAME. The class is saved only if the connected node can use the server.
    ///
    /// Example: quelea volume class add nas --nfs 10.0.0.5:/export
    Add(Box<ClassAdd>),
    /// List the storage classes
    Ls,
    /// Delete a storage class that has no volumes
    Rm {
        /// Name of the class
        name: String,
    },
}

/// `quelea volume class add`.
#[derive(Args, Debug)]
#[command(group = clap::ArgGroup::new("server").required(true))]
pub struct ClassAdd {
    /// Name of the class
    pub name: String,
    /// NFS export, as SERVER[:PORT]:/PATH
    #[arg(long, value_name = "EXPORT", group = "server")]
    pub nfs: Option<String>,
    /// SMB share, as //SERVER[:PORT]/SHARE[/DIRECTORY]
    #[arg(long, value_name = "SHARE", group = "server")]
    pub smb: Option<String>,
    /// Ceph pool, as MONITOR[:PORT][,MONITOR...]:POOL; with --volume, POOL/IMAGE
    #[arg(long, value_name = "POOL", group = "server")]
    pub rbd: Option<String>,
    /// iSCSI LUN, as PORTAL[:PORT]/TARGET/LUN; needs --volume
    #[arg(long, value_name = "LUN", group = "server")]
    pub iscsi: Option<String>,
    /// No server: each volume of the class has this many copies on the nodes' disks
    #[arg(long, value_name = "COUNT", group = "server", value_parser = ["2"])]
    #[arg(conflicts_with_all = ["user", "password_file", "options", "namespaces", "volume"])]
    pub replicas: Option<String>,
    /// SMB, Ceph or CHAP user [default: a guest; admin; none]
    #[arg(long, value_name = "NAME")]
    pub user: Option<String>,
    /// File with the user's password, Ceph key or CHAP secret, or `-` for standard input
    #[arg(long, value_name = "FILE")]
    pub password_file: Option<PathBuf>,
    /// Mount options of the kernel's client, such as vers=4.2 or seal
    #[arg(long = "option", value_name = "OPTIONS", value_delimiter = ',')]
    pub options: Vec<String>,
    /// Only these namespaces may have volumes of the class [default: all]
    #[arg(long, value_name = "NAMESPACES", value_delimiter = ',')]
    pub namespaces: Vec<String>,
    /// The class is for this one volume, which is the export, share, image or LUN as a whole
    #[arg(long, value_name = "NAME", conflicts_with = "namespaces")]
    pub volume: Option<String>,
}

/// `quelea volume create`.
#[derive(Args, Debug)]
pub struct VolumeCreate {
    /// Name, as [NAMESPACE/]NAME
    pub name: String,
    /// Size limit, such as 10Gi [default: none]
    #[arg(long, value_name = "SIZE")]
    pub size: Option<String>,
    /// Storage class, or the disk class that its node must have
    #[arg(long, value_name = "CLASS")]
    pub class: Option<String>,
    /// On NFS or SMB: let only one node mount it at a time
    #[arg(long, requires = "class")]
    pub single_node: bool,
    /// Number of synchronous copies; an existing volume is converted. 2 needs --size
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u8).range(1..=2))]
    pub replicas: Option<u8>,
    /// How long its data is kept after `quelea volume rm` [default: 7d]
    #[arg(long, value_name = "TIME")]
    pub retain: Option<String>,
    /// Node for the volume [default: the one with the most free disk space]
    #[arg(long, value_name = "NODE")]
    pub on: Option<String>,
    /// Other namespaces whose apps may mount it
    #[arg(long, value_name = "NAMESPACES", value_delimiter = ',')]
    pub share_with: Vec<String>,
}

/// `quelea volume copy`.
#[derive(Args, Debug)]
pub struct VolumeCopy {
    /// Named volume or replica, as [NAMESPACE/]NAME or [NAMESPACE/]APP.SLOT
    pub name: String,
    /// A node, which keeps the last three copies; site:NAME or site:NAME/NODE for a node of
    /// another site; or a granted host directory on the volume's node
    #[arg(long, value_name = "DESTINATION")]
    pub to: String,
    /// Copy only this volume of the replica
    #[arg(long, value_name = "NAME")]
    pub volume: Option<String>,
    /// App that runs the command, if several write to the named volume
    #[arg(long = "in", value_name = "APP", requires = "command")]
    pub app: Option<String>,
    /// Command to run in a pod first; nothing is copied if it fails. A replica needs --volume
    #[arg(last = true)]
    pub command: Vec<String>,
}
