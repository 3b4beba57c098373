# Builds greeter.c into the directory $1, for `boot build --add`; the device greets with that name.
# $2, $3 and $4 are the unpacked packages linux-headers, linux-headers-common and linux-kbuild.
out=$1
if [ ! -d headers ]; then
    mkdir headers
    for package in "$2" "$3" "$4"; do cp -a "$package/usr" headers; done
    # Debian's Makefile names the place where the package would be installed.
    sed -i "s| /usr/src/| $PWD/headers/usr/src/|" headers/usr/src/*[46]/Makefile
fi
mkdir -p "$out-source" "$out/etc/cdi"
cp greeter.c "$out-source"
printf 'obj-m := greeter.o\nccflags-y := -DGREETING=\\"%s\\"\n' "$out" >"$out-source/Kbuild"
make -s -C headers/usr/src/*[46] M="$PWD/$out-source" CONFIG_DEBUG_INFO_BTF_MODULES= modules
cp "$out-source/greeter.ko" "$out"
cat >"$out/etc/cdi/greeter.yaml" <<END
cdiVersion: 0.6.0
kind: example.com/greeter
devices:
  - name: first
    containerEdits:
      deviceNodes:
        - path: /dev/greeter
END
