#!/bin/bash
# shellcheck disable=SC2317
# Upgrades a flock with a node behind NAT, and the other site of that flock, from 76089eb node by node, and takes both back.
# Pods make requests across each kind of path meanwhile, on new connections and on established ones. None may fail.
#
#   ./upgrade-network.sh BIN_DIR AGENT CLIENT  BIN_DIR holds quelea and quelead; AGENT and CLIENT are those of 76089eb
#
# Prints a line for each loss and ends with 0 if there is none, 1 if there is one, 2 if it could not look.
here=$(cd "$(dirname "$0")" && pwd)
# shellcheck source=lab.sh
. "$here/lab.sh"
[ $# = 3 ] || { sed -n '3,/^here/s/^# \{0,1\}//p' "$0" | sed '$d'; exit 2; }
released=$(realpath -e "$2") && released_client=$(realpath -e "$3") || exit 2
bin_dir "$1"
alone "$BIN" "$released" "$released_client"

zstd -dc --long=27 "$here/../05b8720/data/stored.tar.zst" | tar --warning=no-timestamp -xf - ./root/tool || exit 2
surroundings
cp "$released" old && cp "$BIN/quelead" new || exit 2

installs() { mkdir -p "bin/$2" && ln "$1" "bin/$2/next" && mv "bin/$2/next" "bin/$2/quelead"; } # installs BUILD NODE
agent_of() { pgrep -of "quelead agent --config .*/$1.toml"; }
has_build() { [ "/proc/$(agent_of "$2")/exe" -ef "$1" ]; } # has_build BUILD NODE
start() { installs old "$1" && BIN=$WORK/bin/$1 node_start "$1" "$2" "$WORK/nodes/$1/$1.toml"; }

# This namespace is the router of n3. It chooses random ports, and the other nodes have no route to n3.
start_behind_nat() {
    sed -i 's/^address = .*/address = "192.168.0.3"/' nodes/n3/n3.toml
    start n3 $'3/16 dev eth0\naddr flush dev eth0\naddr add 192.168.0.3'
    ip link set c-n3 nomaster
    ip addr add 192.168.0.1/16 dev c-n3
    sysctl -qw net.ipv4.ip_forward=1
    nft 'add table ip nat; add chain ip nat post { type nat hook postrouting priority 100; }
        add rule ip nat post ip saddr 192.168.0.3 masquerade random'
    nsenter -t "$(cat n3.pid)" -n ip route add default via 192.168.0.1
}
app() { # app NAME LINE
    printf 'app = "shop/%s"\n%s\nupdate.watch = "200ms"\n' "$1" "$2"
    printf 'allow.from = ["site in [berlin, oslo] and namespace == shop"]\n'
    printf 'container = [{ name = "c", image = "tool:1", cpu = 0.01 }]\n'
}
set_up() {
    local name
    "$released_client" image pack root --out tool.oci --tag tool:1 --entrypoint /tool --cmd wait
    for name in berlin oslo; do "$released_client" flock init $name --name $name --operator owner && flock_id $name; done
    for name in n1 n2 n3; do "$released_client" node init $name --out nodes/$name/credentials; done
    oslo "$released_client" node init o1 --out nodes/o1/credentials
    node_toml n1 1 'join = ["10.77.0.2"]'
    node_toml n2 2 'join = ["10.77.0.1"]'
    node_toml n3 3 'join = ["10.77.0.1"]'
    node_toml o1 11 ''
    start n1 1 && start n2 2 && start o1 11 && start_behind_nat && berlin_is_up && within "$PATIENCE" sees o1 1 || return
    quelea image import tool.oci && oslo quelea image import tool.oci || return
    quelea site init berlin >berlin.token && oslo quelea site init oslo >oslo.token || return
    quelea site join "$(cat oslo.token)" && oslo quelea site join "$(cat berlin.token)" || return
    for name in n1 n2 n3; do app "on-$name" "place.require = ['node == $name']" | quelea run - || return; done
    # A gateway of the release refuses other sites while the agents of all of an app's replicas restart.
    app on-all 'kind = "daemon"' | quelea run - && app on-o1 '' | oslo quelea run -
}
set_up >>said 2>&1 || { lost "the release does not start: $(tail -n 1 said)"; verdict; exit; }
soon json '.behind_nat' "n3 is behind NAT" q node inspect n3

# path FROM TO [SITE]: makes requests for as long as the file `serving` exists.
paths=()
path() {
    local name=on-$2.shop${3:+.$3} ask=
    [ "$1" != o1 ] || ask=oslo
    address() { $ask q flock net lookup "shop/on-$1.0" "$name" | found 'first(.addresses[] | select(test(":") | not))'; }
    soon does "$name has an address on $1" address "$1"
    from_pod "shop/on-$1.0" python3 "$here/echo.py" ask "$(address "$1" 2>>said)" "$1-$2" >"said.$1-$2" 2>&1 &
    paths+=("$1-$2:$!")
}
all_have_asked() { local one; for one in "${paths[@]}"; do [ -e "answered.${one%:*}" ] || return; done; }
switch() { # switch BUILD NODE
    local since
    since=$(date +%T)
    installs "$1" "$2"
    kill "$(agent_of "$2")"
    soon does "$2 runs the $1 build" has_build "$1" "$2"
    does "the flock is whole with the $1 build on $2" berlin_is_up
    # Longer than the probes that choose the UDP flows.
    sleep 5
    rm -f answered.*
    soon does "each path carries requests with the $1 build on $2" all_have_asked
    part "$2 runs the $1 build, since $since"
}

touch serving
for name in n1.0 n2.0 n3.0 o1.0 all.n{1..3}; do from_pod "shop/on-$name" python3 "$here/echo.py" serve & done
path n1 n2
path n2 n3
path n3 n1
path n2 o1 oslo
path n3 o1 oslo
path o1 all berlin
soon does "each path carries requests" all_have_asked
for name in n3 n1 o1 n2; do switch new $name; done
for name in n1 n3 n2 o1; do switch old $name; done
rm serving
for one in "${paths[@]}"; do
    wait "${one#*:}"
    json '.lost == 0 and .requests > 100' "the requests of ${one%:*}" cat "said.${one%:*}"
    part "${one%:*}: $(cat "said.${one%:*}")"
done
verdict
