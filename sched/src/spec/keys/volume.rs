//! The keys of `[[volume]]`.

use super::{Place, Section, key};

/// `[[volume]]`.
pub const VOLUME: Section = Section {
    name: "[[volume]]",
    what: "A volume that the pod's containers can mount. A pod has at most 16.",
    place: Place::Table("[[volume]]", "name = \"data\"\nsize = \"1Gi\""),
    keys: &[
        key("name", "The volume's name: a-z, 0-9 and -. Required.", "name = \"data\""),
        key(
            "kind",
            "`empty`: held in memory, deleted with the pod. `local`: on the node's disk; it \
             outlives the pod, and the replica stays on that node. `host`: a `path` of the node. \
             Default: `empty`.",
            "kind = \"local\"",
        ),
        key(
            "size",
            "The volume's size limit. Default: for `local`, the disk's space beyond the reserve; \
             for `empty`, half of the node's memory. Required without `kind`.",
            "size = \"10Gi\"",
        ),
        key(
            "path",
            "A directory, file, socket or device of the host; its node has to grant it in \
             node.toml: [grants] host_paths.",
            "kind = \"host\"\npath = \"/srv/media\"",
        ),
        key(
            "class",
            "The disk class that a `local` volume needs; nodes set theirs in node.toml: \
             [capacity] disk_class. Default: any.",
            "kind = \"local\"\nclass = \"ssd\"",
        ),
        key(
            "fill",
            "Initialize a new `local` volume with the image's files at the mount path, including \
             owners and modes. false: it starts empty, as with `nocopy` in Compose. Default: true.",
            "kind = \"local\"\nfill = false",
        ),
        key(
            "retain",
            "How long the files of a `local` volume are kept after it is deleted, 0s to 8760h. \
             Default: 168h.",
            "kind = \"local\"\nretain = \"720h\"",
        ),
        key(
            "copy",
            "Scheduled copies of a `local` volume. `quelea spec --help copy` lists the keys.",
            "kind = \"local\"\ncopy = { every = \"24h\" }",
        ),
    ],
    later: &["keep", "replicas", "snapshot"],
};

/// `copy` of a volume.
pub const COPY: Section = Section {
    name: "`copy`",
    what: "Copies of a volume, made while its pod runs. They are consistent: either of files that \
         `run` has finished writing, or a snapshot where the disk can share blocks (btrfs, XFS).",
    place: Place::Table("[[volume]]", "name = \"data\"\nsize = \"1Gi\"\nkind = \"local\""),
    keys: &[
        key(
            "every",
            "The interval between copies, 10s to 8760h. Required.",
            "copy = { every = \"6h\" }",
        ),
        key(
            "to",
            "Where copies are stored: a node, or a host directory that nodes grant \
             (`host_paths`), such as a network file system. Default: the best other node.",
            "copy = { every = \"24h\", to = \"/mnt/backup\" }",
        ),
        key(
            "run",
            "A program and its arguments, run before each copy in the first container that has \
             the volume; nothing is copied if it fails.",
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
