//! The fields of Kubernetes objects that no reader consumes.

use super::{Effect, Rules};

pub(crate) const RULES: Rules = &[
    // Descriptions, and data that no pod uses.
    (
        "apiVersion kind metadata status spec.selector PriorityClass ConfigMap.data \
         ConfigMap.binaryData Secret.data Secret.stringData Secret.type ports.name \
         ports.containerPort ports.appProtocol",
        Effect::None,
    ),
    // Defaults, and what holds for every pod.
    (
        "protocol=TCP container.ports.protocol ingress.ports.protocol egress.ports.protocol \
         allowPrivilegeEscalation=false procMount=Default seccompProfile.type=RuntimeDefault \
         supplementalGroupsPolicy=Merge mountPropagation=None recursiveReadOnly optional=false \
         readOnly=false volumeMode=Filesystem type=RollingUpdate partition=0 suspend=false \
         paused=false externalTrafficPolicy=Cluster \
         internalTrafficPolicy=Cluster ipFamilies=IPv4 ipFamilyPolicy=SingleStack clusterIPs=None \
         completionMode tolerations.effect \
         tolerations.operator=Exists tolerations.operator=Equal \
         whenDeleted=Retain whenScaled=Retain persistentVolumeReclaimPolicy=Retain accessModes \
         metrics.type target.type minReadySeconds=0 immutable=false",
        Effect::None,
    ),
    (
        "revisionHistoryLimit successfulJobsHistoryLimit failedJobsHistoryLimit \
         ttlSecondsAfterFinished fsGroupChangePolicy seLinuxChangePolicy windowsOptions \
         appArmorProfile.type=RuntimeDefault appArmorProfile.type=Unconfined \
         seLinuxOptions.type=spc_t tolerationSeconds allocateLoadBalancerNodePorts \
         healthCheckNodePort requests.memory requests.ephemeral-storage capacity.storage \
         PersistentVolume.spec.storageClassName claimRef ingressClassName",
        Effect::Needless,
    ),
    ("seccompProfile.localhostProfile appArmorProfile.localhostProfile", Effect::None),
    ("seccompProfile.type=Unconfined", Effect::Differs(crate::host_access::UNCONFINED)),
    ("seccompProfile.type", Effect::Restriction(crate::note::SECCOMP)),
    ("appArmorProfile.type", Effect::Restriction(crate::note::SECURITY_MODULES)),
    (
        "seLinuxOptions.type seLinuxOptions.level seLinuxOptions.role seLinuxOptions.user",
        Effect::Restriction(crate::note::SECURITY_MODULES),
    ),
    ("supplementalGroupsPolicy", Effect::Restriction("a user keeps its groups from the image")),
    ("bindMountOptions=nosuid bindMountOptions=nodev", Effect::None),
    ("bindMountOptions=noexec", Effect::Restriction("programs in a volume can be executed")),
    (
        "allowPrivilegeEscalation",
        Effect::Differs("a process never gains privileges, so `sudo` and the like do not work"),
    ),
    (
        "loadBalancerIP loadBalancerClass",
        Effect::Differs(
            "ignored; a Service gets an address of its own only from `quelea ingress set --pool`",
        ),
    ),
    ("externalIPs", Effect::Lacking("no port is opened for these; use `type: LoadBalancer`")),
    ("ports.nodePort", Effect::Differs("only a Service of the type NodePort opens this port")),
    (
        "externalTrafficPolicy internalTrafficPolicy trafficDistribution",
        Effect::Differs("connections go to pods on any node; see `quelea app spec --help near`"),
    ),
    ("ipFamilyPolicy ipFamilies=IPv6", Effect::Differs("a Service has only an IPv4 address")),
    ("sessionAffinityConfig", Effect::Differs("a client keeps its pod while that is ready")),
    (
        "minReadySeconds progressDeadlineSeconds DaemonSet.spec.updateStrategy.rollingUpdate",
        Effect::Differs("the default applies; see `quelea app spec --help update`"),
    ),
    ("Middleware.spec", Effect::Differs("no published route uses this Middleware")),
    (
        "Gateway.spec",
        Effect::Differs("the built-in ingress serves its routes, on ports 80 and 443"),
    ),
    ("spec.behavior", Effect::Differs("only the window for scaling down is converted")),
    (
        "whenDeleted whenScaled persistentVolumeReclaimPolicy",
        Effect::Differs("data is kept until `quelea volume rm` deletes it"),
    ),
    ("hostPath.type", Effect::Differs("the type of a host path is not checked")),
    ("immutable", Effect::Differs("the next deployment can replace the values")),
    (
        "mountPropagation",
        Effect::Lacking(
            "later mounts on the node are not visible in the container, nor vice versa",
        ),
    ),
    (
        "httpGet.host tcpSocket.host",
        Effect::Lacking("a probe connects to the pod's address; for another, use an `exec` probe"),
    ),
    (
        "lifecycle.postStart lifecycle.preStop",
        Effect::Lacking(
            "a hook needs `exec`, `sleep`, or `httpGet` with a number or a name from the \
             container's `ports`",
        ),
    ),
];
