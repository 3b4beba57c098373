case $1 in
  write) etcdctl --endpoints http://store.etcd.svc:80 put order first-order ;;
  read)
    # A serializable read shows that this very member has the data.
    for n in 0 1 2; do
      etcdctl --endpoints http://etcd-$n.etcd-headless:2379 get --consistency s order | grep first-order
    done ;;
  setting) curl -fsS http://store/metrics | grep ^etcd_server_quota_backend_bytes | tr -d . ;;
esac
