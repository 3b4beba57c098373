# shellcheck shell=bash
# What must work in a flock of n1, n2 and n3, whatever lies between them.

# invite NAME SSH-ADDRESS
invite() {
    local line
    line=$(quelea node invite "$1")
    ssh "root@$2" sh -s <<<"$line"
}

run_web() {
    cat >web.toml <<'END'
app = "web"
replicas = 3
update = { watch = "200ms" }
publish = [{ host = "shop.test", to = 8080 }, { port = 8000, to = 8080 }]
container = [{ name = "web", image = "hello", cpu = 0.01, ready = { http = ":8080/healthz", every = "200ms" } }]
END
    quelea run web.toml
}

# The replica of `web` on a node.
web_on() {
    quelea ps web -o json | jq -er --arg node "$1" 'first(.pods[] | select(.node == $node)) | .name'
}

all_replicas_meet() {
    local slot
    for slot in 0 1 2; do
        quelea exec "web.$slot" -- /hello get http://127.0.0.1:8080/peers | jq -e 'length >= 2 and all(.error == null)' || return 1
    done
}

answers_from() {
    curl -fsSk -m 5 --connect-to "::$1:" https://shop.test/info | jq -e --arg node "$2" '.node == $node' >/dev/null
}

# serves_https HOST: every replica answers through that node's ingress, which reuses its connections for a while.
serves_https() {
    local node
    for node in n1 n2 n3; do eventually answers_from "$1" "$node"; done
}

database_is_on() {
    quelea ps db -o json | jq -e --arg node "$1" '[.pods[] | select(.ready) | .node] == [$node]'
}

# The first operand is a node with a client.
has_row() {
    quelea exec "client.$1" -- psql -h db -U postgres -Atc 'SELECT item FROM orders' | grep -qx teapot
}

run_database() {
    cat >db.toml <<'END'
app = "db"
update = { watch = "200ms" }
volume = [{ name = "data", kind = "local", size = "200Mi" }]

[[container]]
name = "db"
image = "postgres:17"
command = ["sh", "-c", "initdb --locale=C && echo 'host all all all trust' >>$PGDATA/pg_hba.conf; exec postgres -c listen_addresses='*'"]
mounts = [{ volume = "data", path = "/var/lib/postgresql/data" }]
ready = { tcp = ":5432", every = "200ms" }
END
    printf 'app = "client"\nkind = "daemon"\nupdate = { watch = "200ms" }\n' >client.toml
    printf 'container = [{ name = "client", image = "postgres:17", command = ["sh", "-c", "while sleep 1; do :; done"], cpu = 0.01 }]\n' >>client.toml
    quelea run db.toml client.toml
    quelea exec client.n3 -- psql -h db -U postgres -c "CREATE TABLE orders AS SELECT 'teapot' AS item"
}

replicas_left() {
    quelea ps web -o json | jq -e --arg node "$1" '[.pods[] | select(.ready and .node != $node and .state != "lost")] | length == 3'
}

# A test may replace it.
before_failover() { :; }

# all_works INGRESS-HOST...: HTTPS, logs, exec, a database, moves in both directions, and a failover of n3.
all_works() {
    local host node image
    # shellcheck disable=SC2154 # Of lab.sh.
    for image in "${images[@]}"; do quelea image import "$image"; done
    run_web
    eventually all_replicas_meet
    for host; do serves_https "$host"; done
    for node in n1 n2 n3; do quelea logs "$(web_on "$node")" | grep -q /info; done
    run_database
    for node in n3 n1 n3 n2; do
        database_is_on "$node" || quelea volume move db.0 --to "$node"
        eventually database_is_on "$node"
        eventually has_row n1
        has_row n3
    done
    [ "$(quelea alert ls -o json | jq -c '[.[].alert]')" = '[]' ]
    before_failover
    power_off 3
    eventually replicas_left n3
    has_row n1
}

# refused WORDS COMMAND...
refused() {
    local output
    if output=$("${@:2}" 2>&1); then return 1; fi
    echo "$output"
    grep -qF -- "$1" <<<"$output"
}
