//! The keys of `[[volume]]`.

use super::{Place, Section, key};

/// `[[volume]]`.
pub const VOLUME: Section = Section {
    name: "[[volume]]",
    what: "A volume that the pod's containers can mount. A pod has at most 64.",
    place: Place::Table("[[volume]]", "name = \"data\"\nsize = \"1Gi\""),
    keys: &[
        key(
            "name",
            "The name that `mounts` refer to: a-z, 0-9 and -. Required.",
            "name = \"data\"",
        ),
        key(
            "kind",
            "The type of volume. A `named` volume belongs to the namespace and outlives the app. \
             All replicas and all apps that mount it see the same files, and run on its node. \
             Daemons cannot mount one. A `local` volume belongs to one replica of a service and \
             outlives its pods, so the replica stays on that node. A `scratch` volume is on the \
             node's disk and an `empty` one in memory; both are deleted with the pod. A `host` \
             volume mounts the node's path given in the `path` key, and an `image` volume the \
             files of an image, read-only. Default: `empty`.",
            "kind = \"named\"",
        ),
        key(
            "source",
            "The volume that a `named` entry refers to, as `quelea volume ls` lists it: `NAME` or \
             `NAMESPACE/NAME`. A volume of another namespace must be shared with the app's \
             namespace. Default: the value of `name`.",
            "kind = \"named\"\nsource = \"shop-uploads\"",
        ),
        key(
            "external",
            "The `named` volume must exist already, and the spec cannot set its `size`, `class` \
             or `retain`. Default: false, so `quelea run` creates the volume if it is missing.",
            "kind = \"named\"\nexternal = true",
        ),
        key(
            "size",
            "The volume's size limit. Required if `kind` is not set. By default, a `named` or \
             `local` volume may fill the disk except for the node's reserved space, a `scratch` \
             volume has the limit of a container's writable layer, and an `empty` volume may use \
             half of the node's memory. Raising the size of a `named` volume restarts no pod; to \
             shrink one, use `quelea volume resize`.",
            "size = \"10Gi\"",
        ),
        key(
            "path",
            "The directory, file, socket or device that a `host` volume mounts. The node must \
             allow it with `host_paths` under [grants] in its node.toml.",
            "kind = \"host\"\npath = \"/srv/media\"",
        ),
        key(
            "create",
            "Create the directory of a `host` volume if it is missing below a granted one. \
             Default: false, so the pod fails.",
            "kind = \"host\"\npath = \"/srv/media/new\"\ncreate = true",
        ),
        key(
            "image",
            "The image whose files an `image` volume has, on nodes of any architecture.",
            "kind = \"image\"\nimage = \"pages:3\"",
        ),
        key(
            "propagate",
            "What a container with the host access `SYS_ADMIN` or `privileged` mounts in this \
             `empty` volume appears in the pod's other containers. Default: false.",
            "kind = \"empty\"\npropagate = true",
        ),
        key(
            "exclusive",
            "Whether a further writer of this `named` volume needs `--force writers`. Default: \
             only where it holds a database server's data directory.",
            "kind = \"named\"\nexclusive = true",
        ),
        key(
            "class",
            "The disk class that a `named` or `local` volume needs: that of a pool of `quelea node \
             pool ls`, or a node's `disk_class` under [capacity] in its node.toml. For a `named` \
             volume it can also be a storage class of `quelea volume class ls`, which puts the \
             volume on NFS, SMB, iSCSI or Ceph. Default: a pool of the class `default`, or the \
             state disk.",
            "kind = \"local\"\nclass = \"ssd\"",
        ),
        key(
            "replicas",
            "The number of synchronous copies of a `named` or `local` volume, 1 or 2. With 2, its \
             pods fail over to the other copy and lose no acknowledged write; that needs a `size` \
             and three nodes. Changing it converts an existing volume while its apps are stopped. \
             Default: 1 for a new volume, unless its storage class says 2.",
            "kind = \"named\"\nreplicas = 2",
        ),
        key(
            "single_node",
            "Only one node may mount this `named` volume on NFS or SMB at a time, as a database \
             needs it. If that node is lost, its pods wait for it. Volumes on Ceph RBD and on a \
             node's disk always have one node. Default: false.",
            "kind = \"named\"\nclass = \"nas\"\nsingle_node = true",
        ),
        key(
            "fill",
            "Initialize a new `named` or `local` volume with the image's files at the mount path, \
             including owners and modes. A mount with `subpath` does not. false: it starts empty, \
             as with `nocopy` in Compose. Default: true.",
            "kind = \"local\"\nfill = false",
        ),
        key(
            "retain",
            "How long the files of a `named` or `local` volume are kept after it is deleted, 0s \
             to 8760h. Default: 168h.",
            "kind = \"local\"\nretain = \"720h\"",
        ),
        key(
            "copy",
            "Scheduled copies of a `named` or `local` volume. `quelea app spec --help copy` lists \
             the keys.",
            "kind = \"local\"\ncopy = { every = \"24h\" }",
        ),
    ],
    later: &["keep", "snapshot"],
};

/// `copy` of a volume.
pub const COPY: Section = Section {
    name: "`copy`",
    what: "Scheduled backups of a volume, taken while its pod runs. The pod pauses for a snapshot, \
         unless the `run` key names a command that writes a dump first.",
    place: Place::Table("[[volume]]", "name = \"data\"\nsize = \"1Gi\"\nkind = \"local\""),
    keys: &[
        key(
            "every",
            "The interval between copies, 10s to 8760h. Required.",
            "copy = { every = \"6h\" }",
        ),
        key(
            "to",
            "Where copies are stored: a node name, or a host directory such as a network mount. \
             Nodes must allow that directory with `host_paths` in node.toml. Default: another \
             node, chosen automatically.",
            "copy = { every = \"24h\", to = \"/mnt/backup\" }",
        ),
        key(
            "run",
            "A command to run before each copy, such as a database dump. It runs in the first \
             container that mounts the volume. If it fails, no copy is made.",
            "copy = { every = \"24h\", run = [\"pg_dumpall\", \"-f\", \"/dump/all.sql\"] }",
        ),
        key(
            "keep",
            "Number of copies to keep, 1 to 100. Default: 3.",
            "copy = { every = \"24h\", keep = 14 }",
        ),
    ],
    later: &[],
};
