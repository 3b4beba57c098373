//! Finds the data directories of database servers in a volume. Two servers on one destroy it.

use std::path::Path;

use compact::BTreeMap;
use containers::beneath;
use fstree::Cursor;
use rustix::fs::{AtFlags, statat};

/// Each server with the names of which one is in its data directory.
const MARKERS: [(&str, &str); 16] = [
    ("PostgreSQL", "PG_VERSION"),
    ("MySQL or MariaDB", "ibdata1 mysql.ibd aria_log_control"),
    ("MongoDB", "WiredTiger mongod.lock"),
    ("Redis or Valkey", "dump.rdb appendonly.aof appendonlydir"),
    ("SQL Server", "master.mdf"),
    ("CockroachDB", "COCKROACHDB_VERSION"),
    ("ClickHouse", "format_schemas"),
    ("Cassandra", "saved_caches"),
    ("CouchDB", "_dbs.couch"),
    ("Elasticsearch or OpenSearch", "node.lock"),
    ("etcd", "member/wal"),
    ("InfluxDB", "influxd.bolt"),
    ("Kafka", "recovery-point-offset-checkpoint"),
    ("Neo4j", "store_lock"),
    ("Prometheus", "chunks_head"),
    ("RabbitMQ", "msg_stores"),
];
/// The search goes level by level, and ends after this many directories.
const DIRECTORIES_MAX: usize = 200;
/// Further entries of a directory are not searched.
const ENTRIES_MAX: usize = 200;

/// Returns each data directory with its server. The volume's root is the empty path.
#[must_use]
pub fn find(volume: &Path) -> BTreeMap<String, String> {
    let (mut found, mut paths) = (BTreeMap::new(), vec![String::new()]);
    let Ok(root) = Cursor::open(volume) else { return found };
    for next in 0..DIRECTORIES_MAX {
        let Some(path) = paths.get(next).cloned() else { break };
        let Ok(dir) = root.open_dir(path.as_bytes()) else { continue };
        let has = |name: &str| match name.contains('/') {
            true => root.open_dir(format!("{path}/{name}").as_bytes()).is_ok(),
            false => statat(&dir, name, AtFlags::SYMLINK_NOFOLLOW).is_ok(),
        };
        if let Some((server, _)) = MARKERS.iter().find(|(_, names)| names.split(' ').any(has)) {
            found.insert(path.trim_start_matches('/').to_owned(), (*server).to_owned());
        } else if paths.len() < DIRECTORIES_MAX {
            let entries = beneath::path_of(&dir).read_dir().into_iter().flatten().take(ENTRIES_MAX);
            let inner = entries.flatten().filter(|it| it.file_type().is_ok_and(|it| it.is_dir()));
            paths.extend(inner.map(|it| format!("{path}/{}", it.file_name().display())));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    #[test]
    fn data_directories_are_found_below_the_root_but_not_through_links() {
        let dir = scratch::temp_dir("databases");
        for path in [
            "v/18/docker/base/PG_VERSION",
            "v/18/docker/PG_VERSION",
            "v/e/member/wal",
            "v/web/member",
            "other/ibdata1",
        ] {
            std::fs::create_dir_all(dir.join(path)).unwrap();
        }
        std::os::unix::fs::symlink("../other", dir.join("v/link")).unwrap();
        let found = |name| Vec::from_iter(super::find(&dir.join(name)).into_keys());
        assert_eq!(found("v"), ["18/docker", "e"]);
        assert_eq!(found("other"), [""]);
        fstree::remove(&dir).unwrap();
    }
}
