#!/bin/sh
# Makes, in the current directory, the files of a machine that stands in for the internet: a CA, a
# TLS registry with the OCI layout in ./layout as hello:1, Pebble, DNS and a web server.
# Usage: outside.sh PROGRAM...
set -eu
for program; do
    install -D "$program" "root/usr/bin/${program##*/}"
    for library in $(ldd "$program" 2>/dev/null | grep -o '/[^ ]*'); do
        install -D "$library" "root$library"
    done
done

mkdir -p root/srv/www
new="openssl req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256 -days 2"
$new -subj /CN=ca -keyout ca.key -out root/srv/ca.pem
$new -subj /CN=outside -CA root/srv/ca.pem -CAkey ca.key -addext basicConstraints=CA:FALSE \
    -addext subjectAltName=DNS:registry.example.com,DNS:acme.example.com \
    -keyout root/srv/tls.key -out root/srv/tls.pem
echo 'from outside' >root/srv/www/index.html

# The registry's storage format.
store=root/srv/registry/docker/registry/v2
link() {
    mkdir -p "$store/repositories/hello/$1"
    printf 'sha256:%s' "$2" >"$store/repositories/hello/$1/link"
}
for blob in layout/blobs/sha256/*; do
    digest=${blob##*/}
    install -D "$blob" "$store/blobs/sha256/$(echo "$digest" | cut -c1-2)/$digest/data"
    link "_layers/sha256/$digest" "$digest"
done
manifest=$(grep -o '[0-9a-f]\{64\}' layout/index.json | head -n 1)
link "_manifests/revisions/sha256/$manifest" "$manifest"
link _manifests/tags/1/current "$manifest"

cat >root/srv/registry.yml <<END
version: 0.1
storage: { filesystem: { rootdirectory: /srv/registry } }
http: { addr: ":443", tls: { certificate: /srv/tls.pem, key: /srv/tls.key } }
END
cat >root/srv/pebble.json <<END
{"pebble": {"listenAddress": ":14000", "managementListenAddress": ":15000",
  "certificate": "/srv/tls.pem", "privateKey": "/srv/tls.key", "httpPort": 80, "tlsPort": 443}}
END
