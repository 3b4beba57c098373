# Serves S3 on port 8333 with SeaweedFS, the program $weed, from the directory $data.
mkdir -p "$data"
AWS_ACCESS_KEY_ID=test AWS_SECRET_ACCESS_KEY=test-secret unshare -m sh -ec '
  exec 3<"$1" # It may be below /tmp.
  mount --bind "$2" /tmp && cd /tmp
  exec /proc/self/fd/3 server -dir=/tmp -ip=10.77.0.200 -s3 -s3.port.iceberg=0 -master.telemetry=false \
    -master.volumeSizeLimitMB=64 -volume.max=32' sh "$weed" "$data" >weed.log 2>&1 &
echo $! > weed.pid
# The filer stores a file only when the master has a leader and a volume server.
timeout 90 sh -c 'until curl -sfm 2 -F file=@/etc/os-release http://10.77.0.200:8888/probe/ &&
  curl -sm 2 http://10.77.0.200:8333; do sleep 0.5; done' >/dev/null || { tail -40 weed.log; false; }
