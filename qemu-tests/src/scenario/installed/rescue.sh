# Makes the files of a rescue system here, from the unpacked dropbear ($1) and its libraries.
mkdir -p opt bin
cp "$1/usr/sbin/dropbear" opt
cp "$(command -v busybox)" bin/busybox
export LD_LIBRARY_PATH="$2/usr/lib/x86_64-linux-gnu:$3/usr/lib/x86_64-linux-gnu"
cp $(ldd opt/dropbear | grep -o '/[^ ]*') opt

cat > start <<'END'
busybox --install -s /bin
mkdir -p /root /dev/shm /etc/dropbear /lib64 /lib/x86_64-linux-gnu
ln -s /opt/ld-* /lib64
ln -s /opt/lib* /lib/x86_64-linux-gnu
echo root::0:0::/root:/bin/sh > /etc/passwd
/opt/dropbear -BR </dev/null >/dev/null 2>&1
END
