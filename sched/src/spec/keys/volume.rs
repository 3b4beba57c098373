//! The keys of `[[volume]]`.

use super::{Place, Section, key};

/// `[[volume]]`.
pub const VOLUME: Section = Section {
    name: "[[volume]]",
    what: "Files that containers of a pod share. At most 16.",
    place: Place::Table("[[volume]]", "name = \"data\"\nsize = \"1Gi\""),
    keys: &[
        key("name", "a-z, 0-9 and -. Required.", "name = \"data\""),
        key(
            "kind",
            "`empty`: held in memory, gone with the pod. `local`: on the node's disk; it outlives the pod, and the slot stays with it. Default: `empty`.",
            "kind = \"local\"",
        ),
        key(
            "size",
            "Its size. Default: for `local`, the disk's space beyond the reserve; for `empty`, half of the node's memory. Required without `kind`.",
            "size = \"10Gi\"",
        ),
        key(
            "path",
            "A directory, file, socket or device of the host; its node has to grant it in node.toml: [grants] host_paths.",
            "kind = \"host\"\npath = \"/srv/media\"",
        ),
        key(
            "class",
            "The disk class that a `local` volume needs; nodes set theirs in node.toml: [capacity] disk_class. Default: any.",
            "kind = \"local\"\nclass = \"ssd\"",
        ),
        key(
            "fill",
            "A new `local` one begins with the files that the image has at its path, their owners and modes. false: it begins empty, as with `nocopy` in Compose. Default: true.",
            "kind = \"local\"\nfill = false",
        ),
        key(
            "retain",
            "How long files of a `local` one are kept once they are deleted, 0s to 8760h. Default: 168h.",
            "kind = \"local\"\nretain = \"720h\"",
        ),
        key(
            "copy",
            "Scheduled copies of a `local` volume: see `copy`.",
            "kind = \"local\"\ncopy = { every = \"24h\" }",
        ),
    ],
    later: &["keep", "replicas", "snapshot"],
};

/// `copy` of a volume.
pub const COPY: Section = Section {
    name: "`copy`",
    what: "Copies of a volume, made while its pod runs. They are consistent: either of files that `run` has finished writing, or a snapshot where the disk can share blocks (btrfs, XFS).",
    place: Place::Table("[[volume]]", "name = \"data\"\nsize = \"1Gi\"\nkind = \"local\""),
    keys: &[
        key(
            "every",
            "From one copy to the next, 10s to 8760h. Required.",
            "copy = { every = \"6h\" }",
        ),
        key(
            "to",
            "A node, or a host directory that nodes grant (`host_paths`), such as a network file system. Default: the best other node.",
            "copy = { every = \"24h\", to = \"/mnt/backup\" }",
        ),
        key(
            "run",
            "A program and its arguments, run before each copy in the first container that has the volume; nothing is copied if it fails.",
            "copy = { every = \"24h\", run = [\"pg_dumpall\", \"-f\", \"/dump/all.sql\"] }",
        ),
        key("keep", "Copies kept, 1 to 100. Default: 3.", "copy = { every = \"24h\", keep = 14 }"),
    ],
    later: &[],
};
