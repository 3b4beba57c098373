# PID 1 of Kubernetes' control plane. The variables come from kubernetes.rs.
etcd --data-dir=etcd &
kube-apiserver --etcd-servers=http://127.0.0.1:2379 --advertise-address="$ADDRESS" --cert-dir=api \
    --token-auth-file=../tokens.csv --service-cluster-ip-range=10.96.0.0/12 \
    --service-account-issuer=https://kubernetes.default.svc \
    --service-account-key-file=../accounts.key --service-account-signing-key-file=../accounts.key \
    ${TUNED:+--default-unreachable-toleration-seconds=0 --default-not-ready-toleration-seconds=0} &
kube-scheduler --kubeconfig=../kubeconfig \
    ${TUNED:+--kube-api-qps=500 --kube-api-burst=1000} &
kube-controller-manager --kubeconfig=../kubeconfig --cert-dir=manager \
    --service-account-private-key-file=../accounts.key \
    ${TUNED:+--node-monitor-period=1s --node-monitor-grace-period=4s --kube-api-qps=500 --kube-api-burst=1000} &
if [ -n "$COREDNS" ]; then
    for node in 1 2 3; do ip route add 10.80.$node.0/24 via 10.78.0.$node; done
    printf '. {\n kubernetes cluster.local {\n kubeconfig ../kubeconfig rack\n }\n}\n' >Corefile
    # It exits while the API server does not answer.
    until "$COREDNS"; do sleep 1; done &
fi
wait
