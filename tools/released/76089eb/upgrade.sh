#!/bin/bash
# shellcheck disable=SC2016,SC2119,SC2317
# Runs the stored flock on the agent of 76089eb, upgrades it node by node, and takes it back, while clients make requests.
# No pod may restart, and no request may fail.
#
#   ./upgrade.sh BIN_DIR AGENT CLIENT  BIN_DIR holds quelea and quelead; AGENT and CLIENT are those of 76089eb
#
# Prints a line for each loss and ends with 0 if there is none, 1 if there is one, 2 if it could not look.
here=$(cd "$(dirname "$0")" && pwd)
# shellcheck source=lab.sh
. "$here/lab.sh"
[ $# = 3 ] || { sed -n '3,/^here/s/^# \{0,1\}//p' "$0" | sed '$d'; exit 2; }
released=$(realpath -e "$2") && released_client=$(realpath -e "$3") || exit 2
bin_dir "$1"
alone "$BIN" "$released" "$released_client"

zstd -dc --long=27 "$here/data/stored.tar.zst" | tar --numeric-owner --xattrs --warning=no-timestamp -xf - || exit 2
surroundings
flock_id berlin
cp "$released" old && cp "$BIN/quelead" new || exit 2

# installs BUILD NODE: by rename, as a package manager does it, so that running programs keep their file.
installs() { mkdir -p "bin/$2" && ln "$1" "bin/$2/next" && mv "bin/$2/next" "bin/$2/quelead"; }
agent_of() { pgrep -of "quelead agent --config .*/$1.toml"; }
has_build() { [ "/proc/$(agent_of "$2")/exe" -ef "$1" ]; } # has_build BUILD NODE
# The stored releases of these namespaces are paused, with an app that keeps crashing.
healthy='select(.namespace != "halted" and .namespace != "dropped")'
is_steady() { q ps | is_true ".apps[] | $healthy"' | select(.kind == "service") | .phase == "stopped" or ((.phase == "steady" or .phase == "undone") and .ready == .desired)'; }
# A restart shows in a pod's claim or count, and in the process id of its program.
pods() {
    q ps | jq -r ".pods[] | $healthy"' | select(.ready and .namespace != "quelea-system") | "\(.namespace)/\(.name) is still \(.claim) on \(.node), after \(.restarts) restarts"'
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
https() { who https://front.localhost/x --max-time "$PATIENCE"; }
# The port is asked on n1, and its pod is on n2.
port() { get --max-time "$PATIENCE" http://10.77.0.1:7101/; }
both_have_asked() { [ -s requests.https ] && [ -s requests.port ]; }
switch() { # switch BUILD NODE
    installs "$1" "$2"
    kill "$(agent_of "$2")"
    soon does "$2 runs the $1 build" has_build "$1" "$2"
    does "the flock is whole with the $1 build on $2" berlin_is_up
    rm -f requests.*
    soon does "clients are served with the $1 build on $2" both_have_asked
    part "$2 runs the $1 build"
}
start_nodes() {
    BIN=$WORK/bin/n1 node_start n1 1 "$WORK/nodes/n1/n1.toml"
    BIN=$WORK/bin/n2 node_start n2 $'2/16 dev eth0\naddr add 10.78.0.2' "$WORK/nodes/n2/n2.toml"
    BIN=$WORK/bin/n3 node_start n3 3 "$WORK/nodes/n3/n3.toml"
    berlin_is_up
}
is_intact() { # is_intact WHEN
    soon does "the apps are steady$1" is_steady
    beside of_finished
    beside of_undone
    beside of_settings
    for facts in decided lived; do beside soon tells $facts $facts; done
    together
}

for name in n1 n2 n3; do installs old $name; done
start_nodes || { lost "the release does not start on what it stored"; verdict; exit; }
for name in n1 n2 n3; do does "$name runs the release" has_build old "$name"; done
# The stored releases that were under way replace pods, so they have to end first.
of_finished
of_undone
soon does "the CA of the ingress" eval 'quelea ingress ca >ingress-ca.pem'
# No stored app has a certificate, or a port on the nodes' own addresses.
does "an app for the clients" quelea run --detach - <<'END'
app = "front"
place = { require = ["node == n2"] }
publish = [{ host = "front.localhost", to = 8080 }, { port = 7101, to = 8080 }]
container = [{ name = "c", image = "tool:1", args = ["serve", "8080"] }]
END
soon does "the apps run" is_steady
soon prints 'front /x' "the release serves a host name" https
soon matches '^front.0 /' "the release serves a published port" port
pods >before
for line in 'finished/store.0 is still' 'site/web.0 is still' 'still running: .* serve'; do
    matches "$line" "what runs is known" cat before
done
[ ! -s losses ] || { verdict; exit; }
part "$(grep -c ' is still ' before) pods run on the release"

# The clients of both builds take turns at one project.
project() { # project CLIENT VERSION
    local keys='image: "tool:1", command: [serve, "8080"], deploy: { update_config: { monitor: 200ms, failure_action: rollback } }'
    echo "$2" >turns.conf
    cat >turns.yaml <<END
name: turns
volumes: { data: }
configs: { settings: { file: turns.conf } }
services:
  db: { $keys, volumes: [data:/data] }
  web: { $keys, depends_on: [db], environment: [V=$2], configs: [settings] }
  worker: { $keys, environment: [V=$2] }
END
    does "$1 deploys version $2 of a project" "$1" run turns.yaml --timeout "$PATIENCE"
}
claims() { q ps | jq -r --arg app "$1" '[.pods[] | select(.namespace == "turns" and (.app | test($app))) | .claim] | sort | join(" ")'; }
has_three_pods() { [ "$(claims . | wc -w)" = 3 ]; }
take_turns() { # take_turns CLIENT OTHER VERSION
    local before
    project "$1" "$3"
    soon does "the old pods of the project end" has_three_pods
    before=$(claims .)
    project "$2" "$3"
    prints "$before" "the same files from $2 replace no pod" claims .
    project "$1" "$3.1"
    does "$2 rolls back a revision of $1" "$2" rollback turns/ --timeout "$PATIENCE"
    for app in web worker; do soon prints "$3" "$app is back at version $3" in_pod "turns/$app.0" env V; done
    prints "$database" "the project's database has kept its pod" claims db
}
project "$released_client" 1
database=$(claims db)

touch serving
client https '^front /x$' https &
clients=($!)
client port '^front.0 /' port &
clients+=($!)
switch new n2

# Both builds take part in placing an app and in updating it.
mixed() {
    printf 'app = "mixed"\nkind = "daemon"\n[update]\nwatch = "200ms"\n' >mixed.toml
    printf '[[container]]\nname = "c"\nimage = "tool:1"\ncpu = 0.01\nenv = { V = "%s" }\n' "$2" >>mixed.toml
    does "version $2 of an app is submitted at $1" quelea --node "unix:/run/$1/api.sock" run mixed.toml --timeout "$PATIENCE"
    for name in n1 n2; do soon prints "$2" "version $2 runs on $name" in_pod "mixed.$name" env V; done
}
mixed n1 1
mixed n2 2
does "it is deleted" quelea rm mixed
take_turns "$released_client" quelea 2
take_turns quelea "$released_client" 3

for name in n1 n3; do switch new $name; done
take_turns "$released_client" quelea 4
take_turns quelea "$released_client" 5
does "the project is deleted" "$released_client" rm turns.yaml
is_intact ", after the upgrade"
# With a receipt that this build misread, the directories would be copied again and their apps restarted.
site 2
does "the project with bind mounts, unchanged" up site --detach

# The release has to read what this build writes.
mixed n1 3
soon does "a new volume" eval 'speak pack later | quelea volume import shop/later'
does "a new secret" quelea secret set shop/later --from-command 'echo later'
has_later() {
    soon prints 3 "an app of this build$1" in_pod mixed.n2 env V
    soon has_files shop/later later "a volume of this build$1"
    soon prints later "a secret of this build$1" quelea secret get shop/later
}
for name in n2 n1 n3; do switch old $name; done
is_intact ", after going back"
has_later ", after going back"
rm serving
wait "${clients[@]}"
soon tells before pods
power_off
start_nodes || lost "the release does not start on what this build stored"
is_intact ", after going back and a power cut"
has_later ", after going back and a power cut"
# This changes apps, so it comes last.
serving team
in_effect
verdict
