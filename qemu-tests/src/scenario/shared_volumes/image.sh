# Adds the programs of compose.yaml and its clients to the PostgreSQL image whose root is $1.
cd "$1"
cp "$(command -v busybox)" bin/busybox
mkdir -p www/cgi-bin
mkdir -m 1777 socket uploads backups
mkdir -p small/seed
echo seeded > small/seed/file
echo 'www:x:33:33::/:/bin/sh' >> etc/passwd

# Debian's static shell runs its applets without links to them.
program() {
  { echo '#!/bin/busybox sh'; cat; } > "$1"
  chmod 755 "$1"
}

program bin/database <<'END'
set -e
export PGDATA=/data/db
printf 'local all all trust\nhost all all all trust\n' > /tmp/hba
test -f $PGDATA/PG_VERSION || /pg/initdb --no-locale -E UTF8 -U postgres -A trust
exec /pg/postgres -c hba_file=/tmp/hba -c shared_buffers=16MB -c 'listen_addresses=*' \
  -c unix_socket_directories=/socket -c dynamic_shared_memory_type=mmap -c max_wal_size=64MB \
  -c min_wal_size=32MB
END

# Answers only once the file is on disk and its row is committed, through the shared socket.
program www/cgi-bin/upload <<'END'
set -e
id=$QUERY_STRING
printf '%0200d\n' "$id" > "/uploads/$id"
sync "/uploads/$id" /uploads
/pg/psql -h /socket -U postgres -Xqc "insert into orders values ($id)"
printf 'Content-Type: text/plain\r\n\r\nstored %s\n' "$id"
END

program bin/backup <<'END'
set -e
/pg/pg_dump -h /socket -U postgres -f "/tmp/dump.$$"
tar -C / -cf "/backups/new.$$" "tmp/dump.$$" data/db/global/pg_control uploads
rm "/tmp/dump.$$"
mv "/backups/new.$$" /backups/latest.tar
END

# Appends the ID of each acknowledged write to /tmp/rows or /tmp/uploads. No ID is sent twice.
program bin/writer <<'END'
db='host=db user=postgres sslmode=disable gssencmode=disable connect_timeout=10'
db="$db keepalives_idle=5 keepalives_interval=2 keepalives_count=3 tcp_user_timeout=15000"
touch /tmp/rows /tmp/uploads
until /pg/psql "$db" -Xqc 'create table if not exists orders (id bigint primary key)'; do
  sleep 1
done
id=0
while id=$((id + 1)); do
  answer=$(timeout 20 wget -qO- "http://web:8080/cgi-bin/upload?$id")
  if [ "$answer" = "stored $id" ]; then echo $id >> /tmp/uploads; else sleep 1; fi
done &
first=0
while first=$((first + 1000000)); do
  seq $first $((first + 999999)) |
    sed 's/.*/insert into orders select & from pg_sleep(0.02) returning id;/' |
    /pg/psql "$db" -XqAt -v ON_ERROR_STOP=1 >> /tmp/rows
  sleep 1
done
END
