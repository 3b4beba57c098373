#!/bin/bash
# shellcheck disable=SC2016,SC2317
# Runs the stored sites on the agent of 5157855, and upgrades them node by node while clients make requests.
# No pod may restart, and no request may fail.
#
#   ./upgrade.sh BIN_DIR RELEASED  BIN_DIR holds quelea and quelead; RELEASED is the quelead of 5157855
#
# Prints a line for each loss and ends with 0 if there is none, 1 if there is one, 2 if it could not look.
here=$(cd "$(dirname "$0")" && pwd)
# shellcheck source=lab.sh
. "$here/lab.sh"
[ $# = 2 ] || { sed -n '3,/^here/s/^# \{0,1\}//p' "$0" | sed '$d'; exit 2; }
released=$(realpath -e "$2") || exit 2
bin_dir "$1"
alone "$BIN" "$released"

zstd -dc --long=27 "$here/data/stored.tar.zst" | tar --numeric-owner --xattrs --warning=no-timestamp -xf - || exit 2
surroundings
flock_id berlin
flock_id oslo
cp "$released" old && cp "$BIN/quelead" new || exit 2

# installs BUILD NODE: by rename, as a package manager does it, so that running programs keep their file.
installs() { mkdir -p "bin/$2" && ln "$1" "bin/$2/next" && mv "bin/$2/next" "bin/$2/quelead"; }
agent_of() { pgrep -of "quelead agent --config .*/$1.toml"; }
runs() { [ "/proc/$(agent_of "$2")/exe" -ef "$1" ]; } # runs BUILD NODE
is_up() { berlin_is_up && within "$PATIENCE" sees o1 1; }
# Every app but the one that waits for its quota has its replicas.
is_steady() { q ps | is_true '.apps[] | select(.app != "second" and .kind == "service") | .phase == "stopped" or (.phase == "steady" and .ready == .desired)'; }
# A restart shows in a pod's claim or count, and in the process id of its program.
pods() {
    { q ps; oslo q ps; } | jq -r '.pods[] | select(.ready) | "\(.namespace)/\(.name) is still \(.claim) on \(.node), after \(.restarts) restarts"'
    pgrep -af '^/tool (serve|wait)' | sed 's/^/still running: /'
}
# client NAME REGEX COMMAND...: repeats a request for as long as the file `serving` exists.
client() {
    while [ -e serving ]; do
        matches "$2" "$1, during the upgrade" "${@:3}"
        echo >>"requests.$1"
        sleep 0.2
    done
}
https() { who https://shop.localhost/x --max-time "$PATIENCE"; }
# The port is open on n1, and its pod is on n2.
port() { curl -sS --noproxy '*' --max-time "$PATIENCE" http://10.77.0.1:7101/; }
both_have_asked() { [ -s requests.https ] && [ -s requests.port ]; }
upgrade() {
    installs new "$1"
    kill "$(agent_of "$1")"
    soon does "$1 runs this build" runs new "$1"
    does "the flock is whole after the upgrade of $1" is_up
    rm -f requests.*
    soon does "clients are served after the upgrade of $1" both_have_asked
    part "$1 is upgraded"
}

for node in n1:1 n2:2 n3:3 o1:11; do
    name=${node%:*}
    installs old "$name"
    BIN=$WORK/bin/$name node_start "$name" "${node#*:}" "$WORK/nodes/$name/$name.toml"
done
is_up || { lost "the release does not start on what it stored"; verdict; exit; }
for name in n1 n2 n3 o1; do does "$name runs the release" runs old "$name"; done
soon does "the apps of berlin run" is_steady
soon does "the app of oslo runs" oslo is_steady
soon prints 'web /x' "the release serves a host name" https
soon matches '^all.0 /' "the release serves a published port" port
pods >before
for line in 'keys/all.0 is still' 'shop/far.0 is still' 'my-blog/main-db.0 is still' 'still running: .* serve 7001'; do
    matches "$line" "what runs is known" cat before
done
[ ! -s losses ] || { verdict; exit; }
part "$(grep -c ' is still ' before) pods run on the release"

touch serving
client https '^web /x$' https &
clients=($!)
client port '^all.0 /' port &
clients+=($!)
upgrade n2

# Both builds take part in placing an app and in updating it.
mixed() {
    printf 'app = "mixed"\nkind = "daemon"\n[update]\nwatch = "200ms"\n[place]\ntolerate = ["dedicated=keys"]\n' >mixed.toml
    printf '[[container]]\nname = "c"\nimage = "tool:1"\ncpu = 0.01\nenv = { V = "%s" }\n' "$2" >>mixed.toml
    does "version $2 of an app is submitted at $1" quelea --node "unix:/run/$1/api.sock" run mixed.toml --timeout "$PATIENCE"
    for name in n1 n2; do soon prints "$2" "version $2 runs on $name" in_pod "mixed.$name" env V; done
}
mixed n1 1
mixed n2 2
does "it is deleted" quelea rm mixed

for name in n1 n3 o1; do upgrade $name; done
soon does "the apps are steady" is_steady
in_effect
beside marks ", after the upgrade"
beside soon tells decided decided
beside soon tells lived lived
together
rm serving
wait "${clients[@]}"
soon tells before pods
verdict
