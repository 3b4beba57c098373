#!/bin/sh
# Makes the root of an image with Debian's PostgreSQL of this machine, what its programs are linked with, and a shell:
#   sh images/examples/postgres-root.sh ROOT && quelea image pack ROOT --out pg.oci --tag pg && quelea image import pg.oci
set -e
# If it is not installed, QUELEA_UNPACKED is the directory in which its packages are unpacked.
[ -d /usr/lib/postgresql ] && pg_from= || pg_from=${QUELEA_UNPACKED:?PostgreSQL is not installed}
pg=/usr/lib/postgresql/$(ls "$pg_from/usr/lib/postgresql" | sort -V | tail -1)
mkdir -p "$1/bin" "$1/etc" "$1/tmp" "$1/data" "$1$pg" "$1/usr/share/postgresql" "$1/usr/share/zoneinfo"
cp -a "$pg_from$pg/bin" "$pg_from$pg/lib" "$1$pg/"
# Without the JIT compiler, whose LLVM would triple the size.
rm -rf "$1$pg"/lib/bitcode "$1$pg"/lib/llvmjit*
cp -a "$pg_from/usr/share/postgresql/${pg##*/}" "$1/usr/share/postgresql/"
cp -a /usr/share/zoneinfo/Etc "$1/usr/share/zoneinfo/"
cp /bin/dash "$1/bin/sh"; cp /bin/cat /bin/sleep "$1/bin/"; ln -s "$pg/bin" "$1/pg"
for file in /bin/dash /bin/cat /bin/sleep "$1$pg"/bin/* "$1$pg"/lib/*.so; do ldd "$file" 2>/dev/null | grep -o '/[^ ]*' || :; done |
  sort -u | while read -r lib; do mkdir -p "$1${lib%/*}"; cp -L "$lib" "$1$lib"; done
printf 'root:x:0:0::/:/bin/sh\npostgres:x:999:999::/data:/bin/sh\n' > "$1/etc/passwd"
chmod 1777 "$1/tmp" "$1/data"
