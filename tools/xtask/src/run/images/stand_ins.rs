//! Stand-ins for common images: Debian's programs, started as the official images start them. They
//! chown files, switch users, initialise on first run, insist on being PID 1, log to `/dev/stdout`
//! and have the same metadata as those images.

/// An image, described in Dockerfile terms.
#[derive(Clone, Copy)]
pub(crate) struct StandIn {
    pub(crate) name: &'static str,
    /// A script that runs first, on this machine, and fills `/images/NAME` from other registries.
    pub(crate) fetch: &'static str,
    /// `RUN`: the script that runs at build time.
    pub(crate) run: &'static str,
    /// A script at `/images/NAME/entrypoint` that gets `cmd`. If empty, `cmd` is the program
    /// itself.
    pub(crate) entrypoint: &'static str,
    pub(crate) cmd: &'static [&'static str],
    pub(crate) env: &'static [&'static str],
    pub(crate) user: &'static str,
    pub(crate) workdir: &'static str,
    pub(crate) volumes: &'static [&'static str],
    pub(crate) ports: &'static [&'static str],
    pub(crate) stop_signal: &'static str,
    pub(crate) healthcheck: &'static str,
    /// A command that succeeds in the container once the program serves. If empty, the program
    /// exits with 0 by itself.
    pub(crate) serves: &'static str,
}

pub(crate) const NONE: StandIn = StandIn {
    name: "",
    fetch: "",
    run: "",
    entrypoint: "",
    cmd: &[],
    env: &[],
    user: "",
    workdir: "",
    volumes: &[],
    ports: &[],
    stop_signal: "",
    healthcheck: "",
    serves: "",
};

/// The Debian packages that provide the programs.
pub(crate) const PACKAGES: &[&str] = &[
    "apache2",
    "busybox-static",
    "ca-certificates",
    "caddy",
    "gosu",
    "gunicorn",
    "mariadb-server",
    "memcached",
    "mosquitto",
    "nginx-light",
    "nodejs",
    "openjdk-17-jre-headless",
    "php8.2-fpm",
    "postgresql-15",
    "prometheus",
    "rabbitmq-server",
    "redis-server",
    "s6",
    "tini",
    "tomcat10",
];

pub(crate) const ALL: &[StandIn] = &[
    StandIn {
        name: "hello-world",
        cmd: &["/bin/busybox", "echo", "Hello from an image that ends."],
        ..NONE
    },
    StandIn { name: "busybox", cmd: &["/bin/busybox", "sh"], ..NONE },
    StandIn {
        name: "nginx",
        // Its resolver uses Docker's name server address, ignoring /etc/resolv.conf.
        run: r#"
            ln -sf /dev/stdout /var/log/nginx/access.log
            ln -sf /dev/stderr /var/log/nginx/error.log
            cat >/images/nginx/nginx.conf <<'EOF'
user www-data;
worker_processes auto;
pid /run/nginx.pid;
error_log /var/log/nginx/error.log notice;
events { worker_connections 1024; }
http {
    access_log /var/log/nginx/access.log;
    server {
        listen 80;
        listen [::]:80;
        location / { return 200 "welcome\n"; }
        location /up {
            resolver 127.0.0.11 valid=10s;
            set $up nginx;
            proxy_pass http://$up/;
        }
    }
}
EOF"#,
        entrypoint: r#"#!/bin/sh
set -e
if [ "$1" = nginx ]; then
    nginx -t -q -c /images/nginx/nginx.conf
    echo "$0: configuration complete; ready for start up"
fi
exec "$@""#,
        cmd: &["nginx", "-c", "/images/nginx/nginx.conf", "-g", "daemon off;"],
        ports: &["80/tcp"],
        stop_signal: "SIGQUIT",
        serves: "busybox wget -qO- http://127.0.0.1/up | grep welcome",
        ..NONE
    },
    StandIn {
        name: "postgres",
        run: "install -d -o postgres -g postgres -m 1777 /var/lib/postgresql/data; install -d -o postgres -g postgres -m 3777 /var/run/postgresql",
        entrypoint: r#"#!/usr/bin/env bash
set -Eeo pipefail
if [ "$(id -u)" = 0 ]; then
    mkdir -p "$PGDATA"
    chmod 00700 "$PGDATA"
    find "$PGDATA" \! -user postgres -exec chown postgres '{}' +
    exec gosu postgres "$BASH_SOURCE" "$@"
fi
if [ ! -s "$PGDATA/PG_VERSION" ]; then
    initdb --username=postgres --auth=trust --encoding=UTF8 --locale=C
    echo 'host all all all trust' >>"$PGDATA/pg_hba.conf"
    pg_ctl -D "$PGDATA" -o "-c listen_addresses=''" -w start
    psql -U postgres -v ON_ERROR_STOP=1 -c 'CREATE TABLE first_run (at timestamptz DEFAULT now())'
    pg_ctl -D "$PGDATA" -m fast -w stop
fi
exec "$@" -c listen_addresses='*'"#,
        cmd: &["postgres"],
        env: &[
            "PGDATA=/var/lib/postgresql/data",
            "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin:/usr/lib/postgresql/15/bin",
        ],
        volumes: &["/var/lib/postgresql/data"],
        ports: &["5432/tcp"],
        stop_signal: "SIGINT",
        serves: "psql -h 127.0.0.1 -U postgres -c 'TABLE first_run'",
        ..NONE
    },
    StandIn {
        name: "mariadb",
        run: "rm -rf /var/lib/mysql; install -d -o mysql -g mysql -m 1777 /var/lib/mysql /run/mysqld",
        entrypoint: r#"#!/bin/bash
set -eo pipefail
if [ "$(id -u)" = 0 ]; then
    find /var/lib/mysql \! -user mysql -exec chown mysql: '{}' +
    exec gosu mysql "${BASH_SOURCE[0]}" "$@"
fi
if [ ! -d /var/lib/mysql/mysql ]; then
    mariadb-install-db --datadir=/var/lib/mysql --auth-root-authentication-method=normal --skip-test-db
    "$@" --skip-networking --socket=/run/mysqld/first.sock &
    first=$!
    until mariadb-admin --socket=/run/mysqld/first.sock -uroot ping; do sleep 1; done
    echo "CREATE DATABASE first_run" | mariadb --socket=/run/mysqld/first.sock -uroot
    if [ -n "$MARIADB_USER" ]; then
        password=${MARIADB_PASSWORD:-$(cat "$MARIADB_PASSWORD_FILE")}
        mariadb --socket=/run/mysqld/first.sock -uroot -e "CREATE DATABASE $MARIADB_DATABASE;
            GRANT ALL ON $MARIADB_DATABASE.* TO $MARIADB_USER IDENTIFIED BY '$password'"
    fi
    kill "$first"
    wait "$first"
fi
exec "$@""#,
        cmd: &["mariadbd", "--bind-address=0.0.0.0"],
        volumes: &["/var/lib/mysql"],
        ports: &["3306/tcp"],
        healthcheck: "mariadb-admin -uroot ping",
        serves: "mariadb -h 127.0.0.1 -uroot -e 'SHOW DATABASES' | grep first_run",
        ..NONE
    },
    StandIn {
        name: "redis",
        run: "install -d -o redis -g redis /data",
        entrypoint: r#"#!/bin/sh
set -e
if [ "$1" = redis-server ] && [ "$(id -u)" = 0 ]; then
    find . \! -user redis -exec chown redis '{}' +
    exec gosu redis "$0" "$@"
fi
[ "$(umask)" = 0022 ] && umask 0077
exec "$@""#,
        cmd: &["redis-server", "--protected-mode", "no"],
        workdir: "/data",
        volumes: &["/data"],
        ports: &["6379/tcp"],
        serves: "redis-cli set key value && redis-cli save",
        ..NONE
    },
    StandIn {
        name: "rabbitmq",
        run: "rm -rf /var/lib/rabbitmq; install -d -o rabbitmq -g rabbitmq -m 1777 /var/lib/rabbitmq /var/log/rabbitmq",
        entrypoint: r#"#!/bin/bash
set -euo pipefail
if [ "$1" = rabbitmq-server ] && [ "$(id -u)" = 0 ]; then
    find /var/lib/rabbitmq \! -user rabbitmq -exec chown rabbitmq '{}' +
    exec gosu rabbitmq "${BASH_SOURCE[0]}" "$@"
fi
exec /usr/lib/rabbitmq/bin/"$@""#,
        cmd: &["rabbitmq-server"],
        env: &["HOME=/var/lib/rabbitmq", "RABBITMQ_LOGS=-", "RABBITMQ_DATA_DIR=/var/lib/rabbitmq"],
        volumes: &["/var/lib/rabbitmq"],
        ports: &["4369/tcp", "5671/tcp", "5672/tcp", "25672/tcp"],
        serves: "bash -c '</dev/tcp/127.0.0.1/5672'",
        ..NONE
    },
    StandIn {
        name: "tomcat",
        run: "mkdir -p /srv/tomcat/logs /srv/tomcat/temp /srv/tomcat/work /srv/tomcat/webapps/ROOT; cp -rL /etc/tomcat10 /srv/tomcat/conf; echo welcome >/srv/tomcat/webapps/ROOT/index.html",
        cmd: &["/usr/share/tomcat10/bin/catalina.sh", "run"],
        // It touches its whole heap at startup.
        env: &[
            "JAVA_HOME=/usr/lib/jvm/java-17-openjdk-amd64",
            "CATALINA_HOME=/usr/share/tomcat10",
            "CATALINA_BASE=/srv/tomcat",
            "CATALINA_OPTS=-Xms400m -Xmx400m -XX:+AlwaysPreTouch",
        ],
        workdir: "/srv/tomcat",
        ports: &["8080/tcp"],
        serves: "busybox wget -qO- http://127.0.0.1:8080/ | grep welcome",
        ..NONE
    },
    StandIn {
        name: "memcached",
        entrypoint: r#"#!/bin/sh
set -e
if [ "${1#-}" != "$1" ]; then
    set -- memcached "$@"
fi
exec "$@""#,
        cmd: &["memcached"],
        user: "memcache",
        ports: &["11211/tcp"],
        serves: "printf 'version\\r\\nquit\\r\\n' | busybox nc 127.0.0.1 11211 | grep VERSION",
        ..NONE
    },
    StandIn {
        name: "httpd",
        run: "ln -sf /proc/self/fd/1 /var/log/apache2/access.log; ln -sf /proc/self/fd/2 /var/log/apache2/error.log; ln -sf /proc/self/fd/1 /var/log/apache2/other_vhosts_access.log",
        entrypoint: r#"#!/bin/sh
set -e
. /etc/apache2/envvars
mkdir -p "$APACHE_RUN_DIR" "$APACHE_LOCK_DIR"
rm -f "$APACHE_PID_FILE"
exec apache2 -DFOREGROUND "$@""#,
        ports: &["80/tcp"],
        stop_signal: "SIGWINCH",
        serves: "busybox wget -qO- http://127.0.0.1/ | grep -i apache",
        ..NONE
    },
    StandIn {
        name: "node",
        run: r#"id node || useradd -m node; cat >/home/node/server.js <<'EOF'
const server = require('http').createServer((_, answer) => answer.end('welcome\n'));
server.listen(3000, () => console.log('listening on 3000'));
process.on('SIGTERM', () => server.close(() => process.exit(0)));
EOF"#,
        entrypoint: r#"#!/bin/sh
set -e
if [ "${1#-}" != "$1" ] || [ -z "$(command -v "$1")" ] || { [ -f "$1" ] && ! [ -x "$1" ]; }; then
    set -- node "$@"
fi
exec "$@""#,
        cmd: &["server.js"],
        user: "node",
        workdir: "/home/node",
        ports: &["3000/tcp"],
        serves: "busybox wget -qO- http://127.0.0.1:3000/ | grep welcome",
        ..NONE
    },
    StandIn {
        name: "gunicorn",
        run: r#"id app || useradd -r app; mkdir -p /srv/gunicorn; cat >/srv/gunicorn/app.py <<'EOF'
def app(environ, start):
    start('200 OK', [('Content-Type', 'text/plain')])
    return [b'welcome\n']
EOF"#,
        cmd: &["gunicorn", "--bind", "0.0.0.0:8000", "--workers", "2", "app:app"],
        env: &["PYTHONUNBUFFERED=1"],
        user: "app",
        workdir: "/srv/gunicorn",
        ports: &["8000/tcp"],
        healthcheck: "busybox wget -qO- http://127.0.0.1:8000/",
        serves: "busybox wget -qO- http://127.0.0.1:8000/ | grep welcome",
        ..NONE
    },
    StandIn {
        name: "grafana",
        run: "install -d -o 472 -g 0 -m 0775 /var/lib/grafana /var/log/grafana",
        entrypoint: r#"#!/bin/bash -e
for dir in "$GF_PATHS_DATA" "$GF_PATHS_LOGS"; do
    if [ ! -w "$dir" ]; then
        echo "$dir is not writable." && exit 1
    fi
done
mkdir -p "$GF_PATHS_DATA/plugins"
echo welcome >"$GF_PATHS_DATA/index.html"
exec busybox httpd -f -p 3000 -h "$GF_PATHS_DATA" "$@""#,
        env: &["GF_PATHS_DATA=/var/lib/grafana", "GF_PATHS_LOGS=/var/log/grafana"],
        user: "472",
        ports: &["3000/tcp"],
        serves: "busybox wget -qO- http://127.0.0.1:3000/ | grep welcome",
        ..NONE
    },
    StandIn {
        name: "minio",
        entrypoint: r#"#!/bin/sh
if [ "${1}" = server ]; then shift; fi
# As MinIO does at its start: files that pass the page cache, renamed into their place.
mkdir -p "$1/.sys/tmp"
dd if=/dev/zero of="$1/.sys/tmp/new" bs=4096 count=1 oflag=direct 2>/dev/null || dd if=/dev/zero of="$1/.sys/tmp/new" bs=4096 count=1 || exit 1
mv "$1/.sys/tmp/new" "$1/.sys/format" || exit 1
echo welcome >"$1/index.html"
exec busybox httpd -f -p 9000 -h "$1""#,
        cmd: &["server", "/data"],
        volumes: &["/data"],
        ports: &["9000/tcp"],
        serves: "busybox wget -qO- http://127.0.0.1:9000/ | grep welcome",
        ..NONE
    },
    StandIn {
        name: "caddy",
        // The official image gives its binary the capability to bind low ports.
        run: r#"python3 - <<'EOF'
import os
os.setxattr('/usr/bin/caddy', 'security.capability', bytes([1, 0, 0, 2, 0, 4] + [0] * 14))
EOF
mkdir -p /config/caddy /data/caddy /images/caddy/site
echo welcome >/images/caddy/site/index.html
printf ':80 {\n\troot * /images/caddy/site\n\tfile_server\n}\n' >/images/caddy/Caddyfile"#,
        cmd: &["caddy", "run", "--config", "/images/caddy/Caddyfile", "--adapter", "caddyfile"],
        env: &["XDG_CONFIG_HOME=/config", "XDG_DATA_HOME=/data"],
        workdir: "/srv",
        ports: &["80/tcp", "443/tcp", "443/udp", "2019/tcp"],
        serves: "busybox wget -qO- http://127.0.0.1/ | grep welcome",
        ..NONE
    },
    StandIn {
        name: "prometheus",
        run: r#"install -d -o nobody -g nogroup /prometheus
printf 'scrape_configs:\n  - job_name: prometheus\n    static_configs:\n      - targets: ["localhost:9090"]\n' >/images/prometheus/prometheus.yml"#,
        cmd: &[
            "prometheus",
            "--config.file=/images/prometheus/prometheus.yml",
            "--storage.tsdb.path=/prometheus",
        ],
        user: "nobody",
        workdir: "/prometheus",
        volumes: &["/prometheus"],
        ports: &["9090/tcp"],
        serves: "busybox wget -qO- http://127.0.0.1:9090/-/ready",
        ..NONE
    },
    StandIn {
        name: "traefik",
        entrypoint: r#"#!/bin/sh
set -e
if [ "${1#-}" != "$1" ] || caddy help "$1" >/dev/null 2>&1; then
    set -- caddy "$@"
fi
exec "$@""#,
        cmd: &["respond", "--listen", ":80", "--body", "welcome"],
        ports: &["80/tcp"],
        serves: "busybox wget -qO- http://127.0.0.1/ | grep welcome",
        ..NONE
    },
    StandIn {
        name: "mosquitto",
        run: r#"mkdir -p /mosquitto/config /mosquitto/data /mosquitto/log
printf 'listener 1883\nallow_anonymous true\npersistence true\npersistence_location /mosquitto/data/\n' >/mosquitto/config/mosquitto.conf
chown -R mosquitto:mosquitto /mosquitto"#,
        entrypoint: r#"#!/bin/sh
set -e
user="$(id -u)"
if [ "$user" = 0 ]; then
    [ -d /mosquitto ] && chown -R mosquitto:mosquitto /mosquitto || true
fi
exec "$@""#,
        cmd: &["mosquitto", "-c", "/mosquitto/config/mosquitto.conf"],
        volumes: &["/mosquitto/data", "/mosquitto/log"],
        ports: &["1883/tcp"],
        serves: "bash -c '</dev/tcp/127.0.0.1/1883'",
        ..NONE
    },
    StandIn {
        name: "php-fpm",
        run: r#"cat >/images/php-fpm/fpm.conf <<'EOF'
[global]
error_log = /proc/self/fd/2
daemonize = no
[www]
access.log = /proc/self/fd/2
clear_env = no
catch_workers_output = yes
user = www-data
group = www-data
listen = 9000
pm = dynamic
pm.max_children = 5
pm.start_servers = 2
pm.min_spare_servers = 1
pm.max_spare_servers = 3
EOF"#,
        entrypoint: r#"#!/bin/sh
set -e
if [ "${1#-}" != "$1" ]; then
    set -- php-fpm8.2 "$@"
fi
exec "$@""#,
        cmd: &["php-fpm8.2", "-y", "/images/php-fpm/fpm.conf"],
        workdir: "/var/www/html",
        ports: &["9000/tcp"],
        stop_signal: "SIGQUIT",
        serves: "bash -c '</dev/tcp/127.0.0.1/9000'",
        ..NONE
    },
    StandIn {
        name: "s6-overlay",
        run: r#"mkdir -p /images/s6-overlay/services/web
printf '#!/bin/sh\necho welcome >/tmp/index.html\nexec s6-setuidgid www-data busybox httpd -f -p 8080 -h /tmp\n' >/images/s6-overlay/services/web/run
chmod +x /images/s6-overlay/services/web/run"#,
        entrypoint: r#"#!/bin/sh -e
if [ $$ != 1 ]; then
    echo 's6-overlay-suexec: fatal: can only run as pid 1' >&2
    exit 100
fi
cp -r /images/s6-overlay/services /run/service
exec s6-svscan /run/service"#,
        ports: &["8080/tcp"],
        serves: "busybox wget -qO- http://127.0.0.1:8080/ | grep welcome",
        ..NONE
    },
    StandIn {
        name: "systemd",
        entrypoint: r#"#!/bin/bash
if [ $$ != 1 ]; then
    echo 'Trying to run as user instance, but the system has not been booted with systemd.' >&2
    exit 1
fi
trap 'echo "Received SIGRTMIN+3."; kill $(jobs -p); wait; exit 0' SIGRTMIN+3
mkdir -p /run/systemd/system || exit 1
echo welcome >/run/index.html
busybox httpd -f -p 8080 -h /run &
while :; do wait; sleep 0.1; done"#,
        env: &["container=oci"],
        stop_signal: "SIGRTMIN+3",
        serves: "busybox wget -qO- http://127.0.0.1:8080/ | grep welcome",
        ..NONE
    },
];
