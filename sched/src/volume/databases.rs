//! How nodes and the command line recognise the data directory of a database server.

/// Each server with the names of which one is in its data directory.
pub const MARKERS: [(&str, &str); 16] = [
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
pub const DIRECTORIES_MAX: usize = 200;
/// Further entries of a directory are not searched.
pub const ENTRIES_MAX: usize = 200;
