# Pushes an image to `quelea image registry serve` with each client, pulls it back, and runs it in the flock.
# bash clients.sh QUELEA DIR, in a network namespace of its own; DIR holds the layout hello.oci.
# Prints a line per client: its name, then `ok`, `failed` or `missing`. Output goes to DIR/NAME.log.
set -uo pipefail
quelea=$1
cd "$2" || exit
ip link set lo up
export HOME=$PWD DOCKER_CONFIG=$PWD/docker-config DOCKER_HOST=unix://$PWD/docker.sock
unset DOCKER_CONTEXT CONTAINER_HOST
# Podman 4 fails if the directory that DOCKER_CONFIG names lacks this file.
mkdir -p "$DOCKER_CONFIG" && echo '{}' >"$DOCKER_CONFIG/config.json"
trap 'kill $(jobs -p); wait' EXIT
"$quelea" registry serve --port 5000 >serve.log 2>&1 &
retry() { for _ in $(seq 150); do "$@" >/dev/null 2>&1 && return; sleep 0.2; done; false; }
retry curl -sf localhost:5000/v2/ || exit
printf 'FROM scratch\nCOPY hello /hello\nARG CLIENT\nLABEL client=$CLIENT\nENTRYPOINT ["/hello"]\n' >root/Dockerfile
skopeo --insecure-policy copy -q oci:hello.oci oci:source:1

same_program() { cmp root/hello "$1"; }
same_layout() { umoci unpack --image "$1" "bundle-$client" && same_program "bundle-$client/rootfs/hello"; }

with_crane() {
    crane push source "$image" && crane export "$image" - | tar -xO hello | same_program -
}
with_oras() {
    oras cp --from-oci-layout --to-plain-http source:1 "$image" &&
        oras cp --from-plain-http --to-oci-layout "$image" oras:1 && same_layout oras:1
}
with_skopeo() {
    skopeo --insecure-policy copy --dest-tls-verify=false oci:source:1 "docker://$image" &&
        skopeo --insecure-policy copy --src-tls-verify=false "docker://$image" oci:skopeo:1 &&
        same_layout skopeo:1
}
with_podman() {
    local podman=(podman --root "$PWD/podman" --runroot "$PWD/podman-run" --storage-driver vfs) id
    id=$("${podman[@]}" pull -q oci:source:1) &&
        "${podman[@]}" push --tls-verify=false "$id" "$image" && "${podman[@]}" rmi -af &&
        [ "$("${podman[@]}" pull -q --tls-verify=false "$image")" = "$id" ]
}
docker_pulls_back() {
    docker system prune -af && docker pull "$image" &&
        docker cp "$(docker create --network none "$image"):/hello" "$client.out" && same_program "$client.out"
}
with_docker() {
    DOCKER_BUILDKIT=1 docker build --build-arg CLIENT=docker -t "$image" root && docker push "$image" &&
        docker_pulls_back
}
with_buildx() {
    docker buildx build --build-arg CLIENT=buildx --push -t "$image" root && docker_pulls_back
}

is_installed() {
    case $1 in
    docker) command -v dockerd ;;
    buildx) command -v dockerd && docker buildx version ;;
    *) command -v "$1" ;;
    esac >/dev/null 2>&1
}
if is_installed docker; then
    echo '{}' >daemon.json
    dockerd --config-file daemon.json -H "$DOCKER_HOST" --data-root "$PWD/docker" --exec-root "$PWD/docker-run" \
        --pidfile "$PWD/docker.pid" --storage-driver vfs --bridge none --iptables=false >dockerd.log 2>&1 &
    retry docker info
fi

for client in crane oras skopeo podman docker buildx; do
    image=localhost:5000/$client:1
    if ! is_installed "$client"; then
        echo "$client missing"
    elif { "with_$client" && "$quelea" run "$client:1" --name "$client" --pull never; } >"$client.log" 2>&1; then
        echo "$client ok"
    else
        echo "$client failed"
        tail -n 20 "$client.log" >&2
    fi
done
