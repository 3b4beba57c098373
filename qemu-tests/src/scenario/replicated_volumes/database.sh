# Adds the server's and the client's script to the PostgreSQL image whose root is $1.
cd "$1"
cp "$(command -v busybox)" bin/busybox

# Debian's static shell runs its applets without links to them.
program() {
  { echo '#!/bin/busybox sh'; cat; } > "$1"
  chmod 755 "$1"
}

program bin/database <<'END'
set -e
export PGDATA=/data/db
printf 'local all all trust\nhost all all all trust\n' > /tmp/hba
if ! test -f /data/initialised; then
  rm -rf $PGDATA
  /pg/initdb --no-locale -E UTF8 -U postgres -A trust --data-checksums --no-sync --wal-segsize=4
  sync; touch /data/initialised; sync
fi
exec /pg/postgres -c hba_file=/tmp/hba -c shared_buffers=16MB -c 'listen_addresses=*' \
  -c unix_socket_directories=/tmp -c dynamic_shared_memory_type=mmap -c max_wal_size=16MB \
  -c min_wal_size=8MB -c recovery_init_sync_method=syncfs
END

# Appends the ID of each committed row to /tmp/rows, with the machine's uptime. No ID is sent twice.
program bin/writer <<'END'
db='host=db user=postgres sslmode=disable gssencmode=disable connect_timeout=3'
db="$db keepalives_idle=2 keepalives_interval=1 keepalives_count=2 tcp_user_timeout=4000"
touch /tmp/rows
while sleep 0.5; do
  first=$(($(date +%s) * 1000000))
  { echo 'create table if not exists orders (id bigint primary key, note text);'
    seq $first $((first + 999999)) |
      sed 's/.*/insert into orders select &, md5(&::text) from pg_sleep(0.05) returning id;/'
  } | /pg/psql "$db" -XqAt -v ON_ERROR_STOP=1 2>/dev/null |
    while read -r id; do read -r now rest < /proc/uptime; echo "$id $now"; done >> /tmp/rows
done
END
