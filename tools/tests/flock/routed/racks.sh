# shellcheck shell=bash
# Three racks, each with a machine below a leaf router. This host is the spine and the client. All routers run FRR.
frr=${QUELEA_UNPACKED:?FRR is not unpacked}/usr
export LD_LIBRARY_PATH=$frr/lib/x86_64-linux-gnu/frr:$frr/lib/aarch64-linux-gnu/frr
export XDG_CACHE_HOME=$CLONE/target/bird

# frr NAME AS-NUMBER NEIGHBOUR...: in the network namespace of the router NAME, or in this one.
frr() {
    local dir=$HOME/frr-$1 enter=() peer daemon
    # shellcheck disable=SC2154 # Of networks.sh.
    [ "$1" = spine ] || enter=(nsenter "--net=/proc/${routers[$1]}/ns/net")
    mkdir "$dir"
    touch "$dir/"{zebra,bfdd}.conf
    {
        printf 'router bgp %s\n bgp router-id 10.255.0.%s\n no bgp ebgp-requires-policy\n bgp bestpath as-path multipath-relax\n' "$2" "${2: -1}"
        for peer in "${@:3}"; do
            printf ' neighbor %s remote-as external\n neighbor %s bfd\n neighbor %s timers connect 1\n' "$peer" "$peer" "$peer"
        done
    } >"$dir/bgpd.conf"
    for daemon in zebra bfdd bgpd; do
        # FRR keeps sockets in fixed places, and wants root in its group for them.
        serve "${enter[@]}" unshare --mount sh -c 'mount -t tmpfs frr /run && mkdir /run/frr && mount -t tmpfs frr /var/tmp &&
            echo "root:x:0:
frrvty:x:999:root" >/run/group && mount --bind /run/group /etc/group && exec "$@"' sh \
            "$frr/lib/frr/$daemon" -u root -g root -P 0 -f "$dir/$daemon.conf" -z "$dir/zserv" --vty_socket "$dir" -i "$dir/$daemon.pid" --log stdout
        eventually test -e "$dir/$daemon.vty"
    done
}

three_racks() {
    local rack
    internet
    # By ports too, so that one client uses all racks.
    sysctl -qw net.ipv4.fib_multipath_hash_policy=1
    for rack in 1 2 3; do
        router "$rack" "10.2.$rack.2" "10.1.$rack.11"
        ip route add "10.1.$rack.0/24" via "10.2.$rack.2"
        frr "r$rack" "6500$rack" "10.2.$rack.1" "10.1.$rack.11"
    done
    ip address add 10.9.0.1/32 dev lo
    frr spine 65009 10.2.{1,2,3}.2
}

# Whether the spine reaches the address through so many racks.
has_paths() {
    [ "$(ip route show 10.5.0.1 | grep -c ' via ')" = "$1" ]
}

# Makes requests, each on a new connection, until the file `stop` exists.
start_clients() {
    rm -f stop
    python3 "$CLONE/tools/tests/flock/routed/clients.py" 10.5.0.1 8000 stop >clients.json &
    clients=$!
    servers+=("$clients")
    sleep 2
}

# stop_clients CONDITION
stop_clients() {
    sleep 3
    touch stop
    wait "$clients"
    unset 'servers[-1]'
    cat clients.json
    jq -e ".answered > 100 and $1" clients.json
}
