# shellcheck shell=bash
# The surroundings of the manual's pages. $HOME is the test's directory, and $CLONE the clone.
set -eE -o pipefail
exec 2>&1
export no_proxy='*'
images=()
servers=()
trap 'echo "failed: $BASH_COMMAND" >&2' ERR
trap '[ ${#servers[@]} = 0 ] || kill "${servers[@]}"' EXIT

# shellcheck source=tools/tests/flock/routed/networks.sh
. "$CLONE/tools/tests/flock/routed/networks.sh"

# Runs a command until the test ends.
serve() {
    "$@" >>"$HOME/servers.log" 2>&1 &
    servers+=($!)
}

eventually() {
    local end=$((SECONDS + 120))
    until "$@"; do
        [ "$SECONDS" -lt "$end" ] || return 1
        sleep 1
    done
}

# No registry is reachable. `hello` stands in for web servers, and Debian's PostgreSQL and Redis for the official images.
pack() {
    local tag=$1 root=$HOME/${1%%[:/]*} options
    case $tag in
    restic/*) options=(--env PATH=/bin) ;;
    redis:*)
        mkdir -p "$root/bin"
        type -P sh cat cut grep head sha1sum sleep timeout redis-cli | xargs cp -L -t "$root/bin"
        # The program's name decides what it does.
        cp "$(type -P redis-check-rdb)" "$root/bin/redis-server"
        ldd "$root"/bin/* | grep -o '/[^ ]* (' | cut -d ' ' -f 1 | sort -u | xargs cp -L --parents -t "$root"
        options=(--env PATH=/bin)
        ;;
    postgres:*)
        sh "$CLONE/images/examples/postgres-root.sh" "$root"
        install -d -m 1777 "$root/dump" "$root/var/run/postgresql"
        install -d -m 700 -o 999 -g 999 "$root/var/lib/postgresql/data"
        cat >"$root/entrypoint" <<'EOF'
#!/bin/sh
set -e
[ -s "$PGDATA/PG_VERSION" ] || initdb --locale=C ${POSTGRES_PASSWORD_FILE:+--pwfile="$POSTGRES_PASSWORD_FILE"}
exec postgres -c listen_addresses='*'
EOF
        chmod +x "$root/entrypoint"
        options=(--entrypoint /entrypoint --user postgres --env PATH=/pg:/bin --env PGDATA=/var/lib/postgresql/data)
        ;;
    *)
        install -D "$(type -P hello)" "$root/hello"
        options=(--entrypoint /hello --env "TAG=$tag")
        [[ $tag != nginx* ]] || options+=(--env PORT=80)
        ;;
    esac
    images+=("$HOME/${tag//[:\/]/-}.oci")
    command quelea image pack "$root" --out "${images[-1]}" --tag "$tag" "${options[@]}"
}

# Gives each new flock the packed images, and notes the pods after an upgrade.
quelea() {
    local flock=() image
    # No command has made the flock of a rack.
    if [ "$1" = run ] && [ -n "${QUELEA_NODE:-}" ]; then command quelea image import "${images[0]}" >/dev/null; fi
    command quelea "$@" || return
    case "$*" in
    'up --name '*) flock=(--flock "$3") ;;
    'up '* | 'dev --detach'*) ;;
    'node upgrade --all')
        pods_after=$(pods)
        return
        ;;
    *) return 0 ;;
    esac
    for image in "${images[@]}"; do command quelea "${flock[@]}" image import "$image" >/dev/null; done
}

three_nodes() {
    quelea up root@10.0.0.11 root@10.0.0.12 root@10.0.0.13
}

# Deploys the file of the guide for Compose as this project, with a row in its database.
shop() {
    mkdir "$HOME/shop"
    sed -n '/^# compose.yaml/,/^  data:/p' "$CLONE/docs/guides/from-compose.md" >"$HOME/shop/compose.yaml"
    DB_PASSWORD=secret quelea run "$HOME/shop/compose.yaml" --project "$1"
    quelea exec "$1/db.0" -- psql -U postgres -c "CREATE TABLE orders AS SELECT 'teapot' AS item"
}

pods() {
    quelea ps -o json | jq -ce '[.pods[] | [.node, .ip, .claim, .restarts]] | sort | select(length > 0)'
}

agent_ends_with() {
    [ "$(ssh "$1" 'tail -c 3 /proc/$(systemctl show -P MainPID quelea)/exe')" = "$2" ]
}

scrapes_three_nodes() {
    curl -sS 'http://127.0.0.1:9090/api/v1/query?query=sum(up)' | jq -e '.data.result[0].value[1] == "3"'
}

# Installs `quelea serve` on the first machine, and sets $URL and $TOKEN.
service_as_unit() {
    local dir=$HOME/team
    quelea flock operator add shop --verb deploy,secret --namespace shop --out "$dir/shop"
    openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=test -addext subjectAltName=IP:10.0.0.11 \
        -keyout "$dir/key.pem" -out "$dir/certificate.pem"
    printf 'certificate = "certificate.pem"\nkey = "key.pem"\n' >"$dir/serve.toml"
    ssh root@10.0.0.11 'install /dev/stdin /usr/local/bin/quelea' <"$(type -P quelea)"
    # A unit's credentials need this. systemd does it at boot, but not in a container.
    ssh root@10.0.0.11 mount --make-shared /run
    tar -C "$HOME" -c team | ssh root@10.0.0.11 'tar -x && quelea --flock team/shop serve install team && rm -r team'
    TOKEN=$(quelea serve token add ci --role shop)
    export TOKEN URL=https://10.0.0.11:7443 SSL_CERT_FILE=$dir/certificate.pem CURL_CA_BUNDLE=$dir/certificate.pem
}

# Machine $1 is off, has two used disks and a port on eth1, and its BMC is at 10.0.1.1$1.
used_machine() {
    local dir=$HOME/machine$1 disk
    mkdir "$dir"
    ip tuntap add "tap$1" mode tap
    ip link set "tap$1" master eth1 up
    ip address add "10.0.1.1$1/32" dev lo
    for disk in system data; do mkfs.ext4 -q -L photos "$dir/$disk" 2G; done
    cp /usr/share/OVMF/OVMF_VARS_4M.fd "$dir/variables"
    ln -s "$CLONE/tools/tests/flock/manual/chassis.sh" "$dir/chassis"
    printf '%s\n' 'name "bmc"' 'set_working_mc 0x20' 'startlan 1' "addr 10.0.1.1$1 623" 'priv_limit admin' \
        'guid a123456789abcdefa123456789abcdef' endlan "chassis_control \"./chassis $1\"" \
        'user 2 true "admin" "change-me" admin 10' >"$dir/lan.conf"
    printf '%s\n' 'mc_setbmc 0x20' 'mc_add 0x20 0 no-device-sdrs 0x23 9 8 0x9f 0x1291 0xf02' 'mc_enable 0x20' >"$dir/commands"
    serve env -C "$dir" ipmi_sim -c lan.conf -f commands -s . -n
}

before() {
    case $1 in
    guides/postgres)
        pack postgres:17
        printf '10.77.0.1%s n%s\n' 0 1 1 2 2 3 >"$HOME/hosts"
        mount --bind "$HOME/hosts" /etc/hosts
        quelea up root@10.77.0.10 root@10.77.0.11 root@10.77.0.12
        ;;
    guides/rack)
        pack nginx
        ip link add eth1 up address 52:54:00:71:01:01 type bridge
        ip address add 10.0.0.1/24 dev eth1
        ip link set lo up
        for number in 1 2 3; do used_machine "$number"; done
        ;;
    guides/rack-maintenance)
        pack nginx
        ;;
    guides/providers)
        pack nginx
        internet
        public 1 192.0.2.11
        forwarded 2 198.51.100.12
        forwarded 3 203.0.113.13
        masqueraded 4 192.168.1.14
        ;;
    start/tutorial)
        for tag in nginx adminer postgres:17 restic/restic:0.18.1; do pack "$tag"; done
        ;;
    guides/from-compose)
        for tag in adminer postgres:17; do pack "$tag"; done
        three_nodes
        # What Docker leaves on a host after `docker compose stop`.
        shop old
        quelea stop old/
        quelea volume export old/data "$HOME/data.tar"
        quelea rm --namespace old --yes
        ssh root@10.0.0.11 'd=/var/lib/docker/volumes/shop_data/_data; mkdir -p $d; tar -C $d --numeric-owner -x' <"$HOME/data.tar"
        ;;
    guides/from-kubernetes)
        for tag in nginx:1.27 nginx:1.28; do pack "$tag"; done
        three_nodes
        ;;
    guides/clustered-database)
        pack redis:7
        three_nodes
        PATH=$PATH:$CLONE/target/helm/bin
        ;;
    guides/recovery)
        for tag in adminer postgres:17 restic/restic:0.18.1; do pack "$tag"; done
        three_nodes
        shop shop
        ;;
    guides/git-and-ci)
        for tag in nginx:1.27 nginx:1.28; do pack "$tag"; done
        three_nodes
        git config --global user.name test
        git config --global user.email test@example.com
        ;;
    guides/team)
        three_nodes
        echo secret >"$HOME/client-secret"
        echo 'resolve = quelea.internal:443:10.0.0.13' >"$HOME/.curlrc"
        ;;
    guides/http-api)
        for tag in nginx:1.27 nginx:1.28; do pack "$tag"; done
        three_nodes
        service_as_unit
        PATH=$CLONE/target/api-tools/bin:$PATH
        ;;
    guides/alerts-and-metrics)
        three_nodes
        serve python3 -u "$CLONE/tools/tests/flock/manual/webhook.py"
        ;;
    guides/upgrade)
        pack nginx
        three_nodes
        quelea run nginx --name web --replicas 3 --port 80
        pods_before=$(pods)
        install -Dt "$HOME/new" "$(type -P quelea)" "$(type -P quelead)"
        printf two >>"$HOME/new/quelead"
        PATH=$HOME/new:$PATH
        ;;
    esac
}

after() {
    case $1 in
    guides/alerts-and-metrics)
        for received in '"firing"' '"resolved"' 'GET /ping'; do eventually grep "$received" "$HOME/servers.log"; done
        serve prometheus --config.file prometheus.yml --storage.tsdb.path data --web.listen-address 127.0.0.1:9090
        eventually scrapes_three_nodes
        ;;
    guides/clustered-database)
        redis info replication | grep connected_slaves:2
        ;;
    guides/postgres)
        # shellcheck disable=SC2154 # The page sets it.
        quelea node ls | grep -E "^$node +dead"
        ;;
    guides/rack)
        quelea node ls -o json | jq -e '[.nodes[].boot_state] == ["disk", "disk", "disk"]'
        quelea status -o json | jq -e .cold_start.starts
        quelea node pool ls -o json | jq -e '[.[].state] == ["online", "online", "online"]'
        quelea node disk ls -o json | jq -e 'all(.[]; .role != "" and (.contents | contains("photos") | not))'
        [ "$(cat "$HOME"/machine?/boot)" = $'pxe\npxe\npxe' ]
        # A second wipe finds only disks in use.
        quelea node disk wipe -l rack --yes -o json | jq -e '. == []'
        # Replicas that stay with their volumes cannot all be spared.
        printf '%s\n' 'app = "db"' 'replicas = 3' 'disruption = { max_unavailable = 1 }' \
            'volume = [{ name = "data", kind = "local", size = "16Mi" }]' \
            'container = [{ name = "db", image = "nginx", memory = "32Mi", mounts = [{ volume = "data", path = "/data" }] }]' >db.toml
        quelea run db.toml
        { quelea node power off --all --timeout 20 2>&1 || true; } | grep 'no power was cut.*cannot go down'
        quelea node power status --all -o json | jq -e 'all(.[]; .power == "on")'
        quelea node power off a2-01 --force -o json | jq -e '.[0].power == "off"'
        # The dead node starts again from its disk.
        until quelea node inspect a2-01 -o json | jq -e '.state == "dead"'; do sleep 5; done
        quelea node power cycle -l rack=a2 --boot-from disk
        until quelea node inspect a2-01 -o json | jq -e '.state == "alive" and .slot != ""'; do sleep 5; done
        ;;
    guides/rack-maintenance)
        # Node N is in the rack N modulo 3.
        quelea ps db -o json | jq -e '[.pods[] | select(.ready) | .node[1:] | tonumber % 3] | sort == [0, 1, 2]'
        ;;
    guides/providers)
        quelea ps -o json | jq -e '[.pods[].node] | sort == ["n1", "n2", "n3", "n4"]'
        ;;
    guides/team)
        # Only the chosen nodes run the service and can read its keys.
        quelea ps quelea-system/serve -o json | jq -e '[.pods[].node] | sort == ["n1", "n2"]'
        quelea secret ls -n quelea-system -o json | jq -e '.[0].readers == ["n1", "n2"]'
        ;;
    guides/upgrade)
        for number in 1 2 3; do agent_ends_with "root@10.0.0.1$number" two; done
        [ "$pods_after" = "$pods_before" ]
        ;;
    esac
}
