# shellcheck shell=bash
# Signed releases on a local web server. Sourced after lab.sh, with the packages of two versions in $HOME.

# publish DIR KEY VERSION URL
publish() {
    mkdir "$1"
    cp "$HOME/quelea_$3_all.deb" "$1"
    dpkg-deb --fsys-tarfile "$1"/*.deb | gzip -1 >"$1/quelea_$3_$(dpkg --print-architecture).tar.gz"
    (cd "$1" && sha256sum quelea_* >SHA256SUMS)
    sh "$CLONE/tools/xtask/src/release/sign.sh" "$1" "$2" "$4"
}

# Serves `first`, `second`, `forged` or `altered`. The server answers If-Modified-Since by whole seconds.
offer() {
    sleep 1
    touch "$1"/*
    ln -sfn "$1" served
}

# Offers the first release at this address, and downloads its install.sh.
serve_releases() {
    local url=http://$1:8000 name file
    # The path of gpg-agent's socket has to be short.
    GNUPGHOME=$(mktemp -d)
    export GNUPGHOME
    for name in publisher stranger; do gpg --batch --passphrase '' --quick-generate-key "$name" ed25519 sign never; done
    publish first publisher 1 "$url"
    publish second publisher 2 "$url"
    publish forged stranger 2 "$url"
    gpgconf --kill all
    rm -rf "$GNUPGHOME"
    cp -r second altered
    for file in altered/quelea_*; do printf altered | dd of="$file" bs=1 seek=1000000 conv=notrunc status=none; done
    offer first
    serve python3 -m http.server --bind "$1" --directory served 8000
    eventually curl -fsSO "$url/install.sh"
}

# is_refused COMMAND PATTERN
is_refused() {
    if "$1" >output 2>&1; then return 1; fi
    cat output
    grep -qE "$2" output
}
