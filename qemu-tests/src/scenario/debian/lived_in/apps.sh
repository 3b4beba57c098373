#!/bin/sh
# Writes the image `web`, for Quelea and for Docker, and the apps' specs into the operator's home.
set -eu

# `/cgi-bin/relay?SERVER` counts a visit on that server. Unlike `hello`, it waits for a slow one.
mkdir -p web/www/cgi-bin
cp /bin/busybox web
cat >web/www/cgi-bin/relay <<'END'
#!/busybox sh
printf 'Content-Type: text/plain\r\n\r\n'
while read -r began _ </proc/uptime; ! answer=$(wget -qO- "http://$QUERY_STRING/visits" 2>&1); do
    # libc's patience has a limit. A lookup that has failed sooner is a lost request.
    read -r now _ </proc/uptime
    case $answer in *'bad address'*) [ $((${now%.*} - ${began%.*})) -lt 20 ] || continue ;; esac
    break
done
echo "$answer"
END
chmod +x web/www/cgi-bin/relay
tar -C web -cf web.tar .
quelea image pack web --out web.oci --tag web --entrypoint /busybox

cat >web.toml <<'END'
app = "web"
publish = [{ port = 80, to = 80 }]
[[container]]
name = "web"
image = "web"
args = ["httpd", "-f", "-h", "/www"]
# An emulated machine takes many seconds to restart a service.
env = { RES_OPTIONS = "timeout:10 attempts:5" }
END

# The host's profile would fail both the server and its probe.
cat >db.toml <<'END'
app = "db"
volume = [{ name = "data", kind = "local", size = "1Mi" }]
[[container]]
name = "db"
image = "hello"
env = { DATA = "/data" }
mounts = [{ volume = "data", path = "/data" }]
ready = { exec = ["/busybox", "cat", "/etc/hostname"], every = "10s", timeout = "60s" }
END

cat >lun.toml <<'END'
app = "lun"
publish = [{ port = 81, to = 8080 }]
volume = [{ name = "lun", kind = "named", class = "san", size = "1Gi" }]
[[container]]
name = "db"
image = "hello"
env = { DATA = "/data" }
mounts = [{ volume = "lun", path = "/data" }]
END
echo open,sesame >password
