# shellcheck shell=bash
# Nodes of a flock on this machine, each in namespaces of its own. Sourced by the scripts beside it.
#
# `alone` starts the calling script again in namespaces that nothing of it outlives: no process, mount, address or file remains, however it
# ends. Inside, $WORK is a directory of its own on the disk, always at /run/promise, and the nodes are at 10.77.0.1 and on.

set -u
# Seconds until something that has to happen counts as lost: a slow machine runs other things beside this.
PATIENCE=90

# The binaries that are asked to keep the promise, absolute.
bin_dir() {
    if ! [ -x "$1/quelea" ] || ! [ -x "$1/quelead" ]; then
        echo "$1 holds no quelea and quelead" >&2
        exit 2
    fi
    BIN=$(cd "$1" && pwd)
    export PATH="$BIN:$PATH"
}

# alone ARGUMENTS-OF-THE-SCRIPT
alone() {
    if [ -n "${PROMISE_WORK:-}" ]; then
        inside
        return
    fi
    [ "$(id -u)" = 0 ] || { echo "this makes namespaces and mounts: it needs root" >&2; exit 2; }
    local program missing=
    for program in ip unshare nsenter python3 jq curl tar zstd; do
        command -v "$program" >/dev/null || missing="$missing $program"
    done
    [ -z "$missing" ] || { echo "these programs are missing:$missing" >&2; exit 2; }
    local work code=0
    work=$(mktemp -d "${TMPDIR:-/tmp}/promise.XXXXXX")
    # It waits for its child and heeds no milder signal.
    trap 'kill -9 "$alone_pid" 2>/dev/null' INT TERM HUP
    PROMISE_WORK=$work unshare --net --mount --uts --ipc --pid --fork --kill-child --mount-proc --propagation private \
        bash "$0" "$@" &
    alone_pid=$!
    # A build that lets a command hang must not hang who asks.
    while kill -0 "$alone_pid" 2>/dev/null; do
        [ $SECONDS -lt "${PROMISE_LIMIT:-1800}" ] || { echo "given up after $SECONDS s: a command hangs" >&2; kill -9 "$alone_pid"; break; }
        sleep 0.2
    done
    wait "$alone_pid" 2>/dev/null || code=$?
    [ "$code" -lt 128 ] || code=2
    remove_cgroups "$work"
    rm -rf "$work"
    exit "$code"
}

# Cgroups have no namespace that takes them along. A node names its own after the flock.
remove_cgroups() {
    local root id dir
    root=$(awk '{ for (i = 7; i < NF; i++) if ($i == "-" && $(i + 1) == "cgroup2") { print $5; exit } }' /proc/self/mountinfo)
    [ -s "$1/cgroups" ] || return 0
    while read -r id; do
        for dir in "$root/quelea-$id-"*; do
            [ -d "$dir" ] || continue
            # What is killed goes when the kernel has time.
            for _ in 1 2 3 4 5 6 7 8 9 10; do
                find "$dir" -depth -type d -exec rmdir {} + 2>/dev/null
                [ -d "$dir" ] || break
                sleep 0.2
            done
        done
    done <"$1/cgroups"
}

# A certificate authority that vouches for nobody.
authority() {
    quelea init flock "$WORK/nobody" --name nobody >/dev/null && cat "$WORK/nobody/ca.pem"
}

inside() {
    mount -t tmpfs run /run
    mkdir -p /run/lock /run/promise
    # Always at one place: what is stored names paths.
    mount --bind "$PROMISE_WORK" /run/promise
    WORK=/run/promise
    # What is written to /etc is in $WORK. Nobody outside is asked anything; a registry wants some authority to be trusted.
    mkdir -p "$WORK/etc" "$WORK/etc.work"
    mount -t overlay overlay -o "lowerdir=/etc,upperdir=$WORK/etc,workdir=$WORK/etc.work" /etc
    rm -f /etc/resolv.conf
    echo "nameserver 127.0.0.1" >/etc/resolv.conf
    [ -s /etc/ssl/certs/ca-certificates.crt ] || { mkdir -p /etc/ssl/certs && authority >/etc/ssl/certs/ca-certificates.crt; }
    ip link set lo up
    # With an address of its own: else it takes the lowest of its ports', and changes with them.
    ip link add flock0 address 02:00:00:00:00:fe type bridge
    ip addr add 10.77.0.254/16 dev flock0
    ip link set flock0 up
    unset QUELEA_NODE QUELEA_FLOCK QUELEA_DEV QUELEA_PULL
    # Dev flocks keep their disks below /var/lib; what is killed may leave something in a home or a temporary directory.
    export HOME=$WORK/home TMPDIR=$WORK/tmp
    mkdir -p "$HOME" "$TMPDIR" "$WORK/var"
    mount --bind "$WORK/var" /var/lib
    cd "$WORK" || exit 2
}

# Notes whose cgroups are to be removed: flock_id BUNDLE
flock_id() {
    jq -r .id "$1/flock.json" | cut -c1-8 >>"$WORK/cgroups"
}

# Gives a node its power: node_start NAME NUMBER CONFIG. Its log is $WORK/NAME.log.
node_start() {
    local name=$1 number=$2 config=$3 gate=$WORK/$1.gate holder own
    rm -f "$gate"
    mkfifo "$gate"
    # shellcheck disable=SC2016 # It is for the other shell.
    unshare --net bash -c 'read -r _ <"$1"; exec unshare --mount --pid --ipc --uts --fork --kill-child --propagation private "$2" init --namespace --config "$3"' \
        _ "$gate" "$BIN/quelead" "$config" >>"$WORK/$name.log" 2>&1 </dev/null &
    holder=$!
    own=$(readlink /proc/self/ns/net)
    while [ "$(readlink "/proc/$holder/ns/net")" = "$own" ]; do sleep 0.01; done
    ip link del "c-$name" 2>/dev/null || :
    ip link add "c-$name" type veth peer name eth0 netns "$holder"
    ip link set "c-$name" master flock0 up
    printf 'link set lo up\naddr add 10.77.0.%s/16 dev eth0\nlink set eth0 up\n' "$number" | nsenter -t "$holder" -n ip -batch -
    echo "$holder" >"$WORK/$name.pid"
    echo >"$gate"
}

# Cuts a node's power: all that runs on it is killed.
node_kill() {
    local holder
    holder=$(cat "$WORK/$1.pid")
    # `unshare --kill-child` takes its PID 1 along, and that its namespace.
    kill -9 "$holder" 2>/dev/null || :
    wait "$holder" 2>/dev/null || :
    ip link del "c-$1" 2>/dev/null || :
    while pgrep -f "init --namespace --config .*/$1.toml" >/dev/null; do sleep 0.02; done
    rm -rf "/run/$1"
    return 0
}

# Waits until something is so: within SECONDS COMMAND...
within() {
    local end=$(($(date +%s) + $1))
    shift
    until "$@" >/dev/null 2>&1; do
        [ "$(date +%s)" -lt "$end" ] || return 1
        sleep 0.1
    done
}

# is_true FILTER: the input is JSON, and the filter has results, none of them false or null.
# The exit status of jq cannot tell: in version 1.6 it is 0 for an empty input, whatever the filter.
is_true() { [ "$(jq -s "[.[] | ($1)] | length > 0 and all")" = true ]; }

# flock_up COUNT: so many nodes know each other, and their pods have addresses.
flock_up() {
    local count=$1 n
    for n in $(seq "$count"); do
        within "$PATIENCE" flock_sees "$n" "$count" || { echo "n$n is not up after $PATIENCE s:" >&2; tail -20 "$WORK/n$n.log" >&2; return 1; }
    done
}
flock_sees() {
    quelea --node "unix:/run/n$1/api.sock" status -o json | is_true ".network_ready and .alive >= $2" &&
        quelea --node "unix:/run/n$1/api.sock" nodes -o json | is_true '.nodes[] | select(.state == "alive") | .prefix != ""'
}

# Whether each app that runs has all its replicas; else it says which have not.
all_ready() {
    local apps waiting
    apps=$(quelea ps -o json)
    is_true '.apps | length > 0' <<<"$apps" || { echo "no app is listed"; return 1; }
    waiting=$(jq -r '.apps[] | select((.stopped or .phase == "paused" | not) and (.kind == "service" or .kind == "daemon") and .ready < .desired) |
        "\(.namespace)/\(.app)"' <<<"$apps") && [ -z "$waiting" ] && return
    echo "$waiting"
    return 1
}
