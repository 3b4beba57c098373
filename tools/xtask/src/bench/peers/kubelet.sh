# PID 1 of a Kubernetes node. The variables come from kubernetes.rs.
hostname "$NODE"
for dir in /run /var/log /var/lib; do mount -t tmpfs tmpfs $dir; done
# The kubelet sets these for the whole host, so it gets copies.
for sysctl in kernel/panic kernel/panic_on_oops kernel/keys/root_maxkeys kernel/keys/root_maxbytes \
    vm/panic_on_oom vm/overcommit_memory; do
    cat /proc/sys/$sysctl >"/run/${sysctl##*/}"
    mount --bind "/run/${sysctl##*/}" /proc/sys/$sysctl || exit
done
for other in 1 2 3; do
    [ "n$other" = "$NODE" ] || ip route add 10.80.$other.0/24 via 10.78.0.$other
done
mkdir cni
cat >cni/pods.conflist <<END
{ "cniVersion": "0.4.0", "name": "pods", "plugins": [{ "type": "bridge", "isGateway": true,
  "ipam": { "type": "host-local", "subnet": "10.80.${NODE#n}.0/24", "routes": [{ "dst": "0.0.0.0/0" }] } }] }
END
cat >containerd.toml <<END
version = 2
root = "$PWD/containerd"
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "docker.io/library/pause:latest"
restrict_oom_score_adj = true
cni = { bin_dir = "$CNI", conf_dir = "$PWD/cni" }
END
containerd --config containerd.toml &
for image in pause hello; do
    until ctr -n k8s.io images import ../$image.tar; do sleep 0.1; done
done
kubelet --config=../kubelet.json --kubeconfig=../kubeconfig --node-ip="$ADDRESS" --root-dir="$PWD/kubelet" &
wait
