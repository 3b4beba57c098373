//! The forms of the fields of Kubernetes objects, as the API server validates them.

use sched::spec::units;

use super::Form::{
    self, Any, AnyOf, Boolean, Content, Encoded, Integer, Lenient, List, Map, Measure, OrEmpty,
    Pattern, Restriction, Text, Word,
};
use super::{always, is_address, is_range, rules};
use crate::kube::quantity;
use crate::scalar::{decode_base64, truth};

/// The form of a whole object.
pub(crate) fn of_kind(kind: &str) -> &'static Form {
    match kind {
        "Pod" => &POD,
        "Deployment" | "ReplicaSet" => &Map(&[("spec", DEPLOYMENT)]),
        "StatefulSet" => &Map(&[("spec", STATEFUL_SET)]),
        "DaemonSet" => &Map(&[("spec", DAEMON_SET)]),
        "Job" => &Map(&[("spec", JOB)]),
        "CronJob" => &Map(&[("spec", CRON_JOB)]),
        "Service" => &const { Map(&[("spec", rules::service(&SERVICE))]) },
        "ConfigMap" => &Map(&[("data", STRINGS), ("binaryData", BASE64), ("immutable", Boolean)]),
        "Secret" => &Map(&[
            ("stringData", Restriction(&STRINGS)),
            ("data", Restriction(&BASE64)),
            ("immutable", Boolean),
        ]),
        "PersistentVolumeClaim" => &Map(&[("spec", CLAIM)]),
        "PersistentVolume" => &Map(&[("spec", PERSISTENT_VOLUME)]),
        "HorizontalPodAutoscaler" => &Map(&[("spec", AUTOSCALER)]),
        "PodDisruptionBudget" => &Map(&[("spec", BUDGET)]),
        "PriorityClass" => &PRIORITY_CLASS,
        "NetworkPolicy" => &Map(&[("spec", Restriction(&POLICY))]),
        "Ingress" => &Map(&[("spec", INGRESS)]),
        "HTTPRoute" => &Map(&[("spec", HTTP_ROUTE)]),
        "IngressRoute" => &Map(&[("spec", INGRESS_ROUTE)]),
        // Its reader refuses the route for any setting that it does not understand.
        "Middleware" => &Map(&[("spec", Any)]),
        "Gateway" => &Map(&[("spec", GATEWAY)]),
        "ServiceAccount" => &Map(&[("automountServiceAccountToken", Boolean)]),
        "Role" | "ClusterRole" => &Map(&[("rules", List(&Map(&[("verbs", TEXTS)])))]),
        "RoleBinding" | "ClusterRoleBinding" => {
            &Map(&[("roleRef", REFERENCE), ("subjects", List(&REFERENCE))])
        }
        _ => &Any,
    }
}

/// The fields that all objects have, where the kind allows any name.
pub(crate) const OBJECT: Form = Map(&[
    ("apiVersion kind", Text),
    (
        "metadata",
        Map(&[
            ("name", Text),
            ("namespace", OrEmpty(&LABEL)),
            ("labels", LABELS),
            ("annotations", ANNOTATIONS),
        ]),
    ),
]);
/// The name of a workload, a Service or another object that leaves its name in the flock.
pub(crate) const NAMED: Form = Map(&[("metadata", Map(&[("name", NAME)]))]);

const INT32_MAX: i64 = i32::MAX as i64;
const COUNT: Form = Integer(0, INT32_MAX);
const POSITIVE: Form = Integer(1, INT32_MAX);
const SECONDS: Form = Integer(0, i64::MAX);
const PORT: Form = Integer(1, 65_535);
/// Where 0 selects a default.
const OPTIONAL_PORT: Form = Integer(0, 65_535);
const MODE: Form = Integer(0, 0o777);
const TEXTS: Form = List(&Text);
const STRINGS: Form = Map(&[("*", Content)]);
const BASE64: Form = Map(&[("*", Encoded("base64", |text| decode_base64(text).is_some()))]);
const PROTOCOL: Form = OrEmpty(&Word("TCP UDP SCTP"));
const ADDRESS: Form = Pattern("an IP address", is_address);
const RANGE: Form = Lenient(&Pattern("an address range such as 10.0.0.0/8", is_range), is_address);
const AMOUNT: Form = AnyOf(&[COUNT, Pattern("a percentage such as 25%", is_percentage)]);
const QUANTITY: Form = Measure("a quantity such as 2, 0.5 or 500m", quantity::is_valid);
const SIZE: Form =
    Lenient(&Measure("a size such as 512Mi, 1Gi or 500M", quantity::is_size), |text| {
        units::size(text).is_ok()
    });
const ABSOLUTE_PATH: Form = Pattern("an absolute path", |text| text.starts_with('/'));
const RELATIVE_PATH: Form = Pattern("a relative path without `..`", |text| {
    !text.starts_with('/') && text.split('/').all(|part| part != "..")
});

const NAME: Form = Lenient(
    &Pattern("a name of at most 253 lower-case letters, digits, `-` and `.`", is_subdomain),
    is_word,
);
const LABEL: Form =
    Lenient(&Pattern("a name of at most 63 lower-case letters, digits and `-`", is_label), is_word);
const PORT_NAME: Form = Lenient(
    &Pattern("a port name of at most 15 lower-case letters, digits and `-`", is_port_name),
    |text| is_word(text) && text.starts_with(char::is_alphabetic),
);
const NAMED_PORT: Form = AnyOf(&[PORT, PORT_NAME]);
const HOST: Form = Lenient(
    &Pattern("a host name in lower case", |text| is_subdomain(text.trim_start_matches("*."))),
    |text| is_word(text.trim_start_matches("*.")),
);
const KEY: Form = Pattern("a key of letters, digits, `-`, `_` and `.`", is_word);
const LABEL_KEY: Form = Pattern("a label key such as app or example.com/role", |text| {
    let (prefix, name) = text.split_once('/').unwrap_or(("a", text));
    is_subdomain(prefix) && is_label_value(name)
});
const LABEL_VALUE: Form = OrEmpty(&Lenient(
    &Pattern("a label value of at most 63 letters, digits, `-`, `_` and `.`", is_label_value),
    |text| !text.contains(['$', '{', '<']),
));
const LABELS: Form = Map(&[("*", LABEL_VALUE)]);

fn is_word(text: &str) -> bool {
    (1..=253).contains(&text.len())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
}

fn is_label_value(text: &str) -> bool {
    let is_edge = |c: char| c.is_ascii_alphanumeric();
    text.len() <= 63 && is_word(text) && text.starts_with(is_edge) && text.ends_with(is_edge)
}

fn is_subdomain(text: &str) -> bool {
    let is_part = |part: &[u8]| {
        part.iter().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'))
            && [part.first(), part.last()].iter().all(|edge| edge.is_some_and(|it| *it != b'-'))
    };
    text.len() <= 253 && text.as_bytes().split(|byte| *byte == b'.').all(is_part)
}

fn is_label(text: &str) -> bool {
    text.len() <= 63 && !text.contains('.') && is_subdomain(text)
}

/// RFC 6335, section 5.1.
fn is_port_name(text: &str) -> bool {
    text.len() <= 15 && is_label(text) && text.contains(char::is_alphabetic) && !text.contains("--")
}

/// Each part of a name is capitalised, and only the region `US` is all in capitals.
fn has_zone_case(text: &str) -> bool {
    let region = text.split_once('/').map_or("", |(region, _)| region);
    text.split('/').all(|part| part.starts_with(char::is_uppercase))
        && (region.len() <= "US".len() || region.contains(char::is_lowercase))
}

fn is_percentage(text: &str) -> bool {
    text.strip_suffix('%').is_some_and(|number| number.parse::<u32>().is_ok())
}

/// The API server checks only the first of these. Their controllers ignore an invalid value.
const ANNOTATIONS: Form = Map(&[
    (
        "service.beta.kubernetes.io/load-balancer-source-ranges",
        Restriction(&Pattern("address ranges such as 10.0.0.0/8, separated by commas", |text| {
            crate::routes::list(text).iter().all(|it| is_range(it) || is_address(it))
        })),
    ),
    (
        "helm.sh/hook-weight nginx.ingress.kubernetes.io/*-redirect-code \
         nginx.ingress.kubernetes.io/limit-burst-multiplier",
        Lenient(&Pattern("a whole number", |text| text.trim().parse::<i64>().is_ok()), always),
    ),
    (
        "traefik.ingress.kubernetes.io/router.tls",
        Lenient(&Pattern("true or false", |text| truth(text).is_some()), always),
    ),
    ("*", Content),
]);
const METADATA: Form = Map(&[("labels", LABELS), ("annotations", ANNOTATIONS)]);
const REFERENCE: Form = Map(&[("kind name namespace", Text)]);
const SELECTOR: Form = Map(&[
    ("matchLabels", LABELS),
    (
        "matchExpressions",
        List(&Map(&[
            ("key", LABEL_KEY),
            ("operator", Word("In NotIn Exists DoesNotExist")),
            ("values", List(&LABEL_VALUE)),
        ])),
    ),
]);

const POD: Form = Map(&[("spec", POD_SPEC)]);
const TEMPLATE: Form = Map(&[("metadata", METADATA), ("spec", POD_SPEC)]);
const ROLLING_UPDATE: Form = Map(&[("maxSurge maxUnavailable", AMOUNT), ("partition", COUNT)]);
const DEPLOYMENT: Form = Map(&[
    ("template", TEMPLATE),
    ("replicas minReadySeconds progressDeadlineSeconds revisionHistoryLimit", COUNT),
    ("paused", Boolean),
    (
        "strategy updateStrategy",
        Map(&[
            ("type", OrEmpty(&Word("RollingUpdate Recreate"))),
            ("rollingUpdate", ROLLING_UPDATE),
        ]),
    ),
    ("selector", SELECTOR),
    ("volumeClaimTemplates", CLAIM_TEMPLATES),
]);
const UPDATE_STRATEGY: Form =
    Map(&[("type", OrEmpty(&Word("RollingUpdate OnDelete"))), ("rollingUpdate", ROLLING_UPDATE)]);
const CLAIM_TEMPLATES: Form = List(&Map(&[("metadata", Map(&[("name", LABEL)])), ("spec", CLAIM)]));
const STATEFUL_SET: Form = Map(&[
    ("template", TEMPLATE),
    ("replicas minReadySeconds revisionHistoryLimit", COUNT),
    ("serviceName", OrEmpty(&LABEL)),
    ("podManagementPolicy", OrEmpty(&Word("OrderedReady Parallel"))),
    ("updateStrategy strategy", UPDATE_STRATEGY),
    ("selector", SELECTOR),
    ("volumeClaimTemplates", CLAIM_TEMPLATES),
    ("persistentVolumeClaimRetentionPolicy", Map(&[("*", OrEmpty(&Word("Retain Delete")))])),
]);
const DAEMON_SET: Form = Map(&[
    ("template", TEMPLATE),
    ("minReadySeconds revisionHistoryLimit", COUNT),
    ("updateStrategy", UPDATE_STRATEGY),
    ("selector", SELECTOR),
    ("volumeClaimTemplates", CLAIM_TEMPLATES),
]);
const JOB: Form = Map(&[
    ("template", TEMPLATE),
    ("completions parallelism backoffLimit ttlSecondsAfterFinished", COUNT),
    ("activeDeadlineSeconds", SECONDS),
    ("completionMode", Word("NonIndexed Indexed")),
    ("suspend", Boolean),
    ("volumeClaimTemplates", CLAIM_TEMPLATES),
]);
const CRON_JOB: Form = Map(&[
    ("jobTemplate", Map(&[("spec", JOB)])),
    ("schedule", Text),
    ("timeZone", Lenient(&Pattern("a time zone such as Europe/Berlin", has_zone_case), always)),
    ("startingDeadlineSeconds", SECONDS),
    ("concurrencyPolicy", OrEmpty(&Word("Allow Forbid Replace"))),
    ("suspend", Boolean),
    ("successfulJobsHistoryLimit failedJobsHistoryLimit", COUNT),
    ("volumeClaimTemplates", CLAIM_TEMPLATES),
]);

const PREEMPTION: Form = Word("PreemptLowerPriority Never");
const PRIORITY: Form = Integer(i32::MIN as i64, INT32_MAX);
const PRIORITY_CLASS: Form =
    Map(&[("value", PRIORITY), ("globalDefault", Boolean), ("preemptionPolicy", PREEMPTION)]);
const POD_SPEC: Form = Map(&[
    ("containers initContainers", List(&CONTAINER)),
    ("volumes", List(&VOLUME)),
    ("securityContext", SECURITY),
    ("restartPolicy", OrEmpty(&Word("Always OnFailure Never"))),
    ("terminationGracePeriodSeconds", SECONDS),
    ("activeDeadlineSeconds", POSITIVE),
    ("hostname subdomain", OrEmpty(&LABEL)),
    (
        "hostNetwork hostPID hostIPC hostUsers shareProcessNamespace setHostnameAsFQDN \
         automountServiceAccountToken enableServiceLinks",
        Boolean,
    ),
    ("serviceAccountName serviceAccount nodeName priorityClassName", OrEmpty(&NAME)),
    ("runtimeClassName", Restriction(&OrEmpty(&NAME))),
    ("dnsPolicy", OrEmpty(&Word("ClusterFirst ClusterFirstWithHostNet Default None"))),
    ("hostAliases", List(&Map(&[("ip", ADDRESS), ("hostnames", List(&HOST))]))),
    ("nodeSelector", LABELS),
    ("priority", PRIORITY),
    ("preemptionPolicy", PREEMPTION),
    ("tolerations", List(&rules::toleration(&TOLERATION))),
    ("affinity", Map(&[("podAffinity podAntiAffinity", POD_AFFINITY), ("*", NODE_AFFINITY)])),
]);
const TOLERATION: Form = Map(&[
    ("key", OrEmpty(&LABEL_KEY)),
    ("value", LABEL_VALUE),
    ("operator", OrEmpty(&Word("Equal Exists Gt Lt"))),
    ("effect", OrEmpty(&Word("NoSchedule PreferNoSchedule NoExecute"))),
    ("tolerationSeconds", Integer(i64::MIN, i64::MAX)),
]);
const NODE_SELECTOR: Form = Map(&[(
    "nodeSelectorTerms",
    List(&Map(&[(
        "matchExpressions",
        List(&Map(&[
            ("key", LABEL_KEY),
            ("operator", Word("In NotIn Exists DoesNotExist Gt Lt")),
            ("values", List(&LABEL_VALUE)),
        ])),
    )])),
)]);
const NODE_AFFINITY: Form =
    Map(&[("requiredDuringSchedulingIgnoredDuringExecution", NODE_SELECTOR)]);
const POD_AFFINITY: Form = Map(&[(
    "requiredDuringSchedulingIgnoredDuringExecution",
    List(&Map(&[
        ("labelSelector namespaceSelector", SELECTOR),
        ("namespaces", List(&LABEL)),
        ("topologyKey", LABEL_KEY),
    ])),
)]);
const PROFILE: Form = Map(&[("type", Word("RuntimeDefault Localhost Unconfined"))]);
/// Of a pod or a container.
const SECURITY: Form = Restriction(&Map(&[
    ("runAsUser runAsGroup fsGroup", COUNT),
    ("supplementalGroups", List(&COUNT)),
    ("runAsNonRoot readOnlyRootFilesystem privileged allowPrivilegeEscalation", Boolean),
    ("capabilities", Map(&[("add", List(&CAPABILITY)), ("drop", DROPPED)])),
    ("seccompProfile appArmorProfile", PROFILE),
    ("sysctls", List(&Map(&[("name value", Text)]))),
]));
/// The API server accepts any text.
pub(super) const CAPABILITY: Form = Lenient(&KNOWN_CAPABILITY, always);
/// A misspelt entry would drop nothing.
pub(super) const DROPPED: Form = Restriction(&List(&KNOWN_CAPABILITY));
const KNOWN_CAPABILITY: Form = Pattern("a capability such as NET_ADMIN", |text| {
    let name = text.to_ascii_uppercase();
    name == "ALL" || sched::spec::is_capability(name.trim_start_matches("CAP_"))
});

const CONTAINER: Form = Map(&[
    ("name", LABEL),
    ("image workingDir", Text),
    ("env", List(&VARIABLE)),
    ("ports", List(&CONTAINER_PORT)),
    ("resources", Map(&[("limits", Restriction(&RESOURCES)), ("requests", RESOURCES)])),
    ("volumeMounts", List(&MOUNT)),
    ("command args", List(&Content)),
    ("readinessProbe livenessProbe startupProbe", PROBE),
    ("securityContext", SECURITY),
    ("envFrom", List(&Map(&[("prefix", Text), ("configMapRef secretRef", MAP_REFERENCE)]))),
    ("imagePullPolicy", OrEmpty(&Word("Always IfNotPresent Never"))),
    ("restartPolicy", Word("Always OnFailure Never")),
    ("stdin stdinOnce tty", Boolean),
    ("lifecycle", Map(&[("postStart preStop", PROBE), ("stopSignal", Text)])),
]);
const RESOURCES: Form = Map(&[("memory ephemeral-storage storage", SIZE), ("*", QUANTITY)]);
const CONTAINER_PORT: Form = Map(&[
    ("containerPort", PORT),
    ("name", OrEmpty(&PORT_NAME)),
    ("protocol", PROTOCOL),
    ("hostPort", OPTIONAL_PORT),
    ("hostIP", Restriction(&OrEmpty(&Lenient(&ADDRESS, |text| text == "localhost")))),
]);
const MAP_REFERENCE: Form = Map(&[("name", NAME), ("key", KEY), ("optional", Boolean)]);
const RESOURCE_FIELD: Form = Map(&[("containerName resource", Text), ("divisor", QUANTITY)]);
const VARIABLE: Form = Map(&[
    ("name", Pattern("a name without `=`", |text| !text.is_empty() && !text.contains('='))),
    ("value", Content),
    (
        "valueFrom",
        Map(&[
            ("configMapKeyRef secretKeyRef", MAP_REFERENCE),
            ("fieldRef", Map(&[("fieldPath", Text)])),
            ("resourceFieldRef", rules::divisor(&RESOURCE_FIELD)),
        ]),
    ),
]);
const MOUNT: Form = Map(&[
    ("name", LABEL),
    ("mountPath", Pattern("a path", |text| !text.is_empty())),
    ("readOnly", Restriction(&Boolean)),
    ("subPath subPathExpr", Restriction(&RELATIVE_PATH)),
    ("mountPropagation", Word("None HostToContainer Bidirectional")),
]);
/// Also a lifecycle hook.
const PROBE: Form = Map(&[
    ("initialDelaySeconds periodSeconds timeoutSeconds failureThreshold successThreshold", COUNT),
    (
        "httpGet",
        Map(&[
            ("port", NAMED_PORT),
            ("path host", Text),
            ("scheme", OrEmpty(&Word("HTTP HTTPS"))),
            ("httpHeaders", List(&Map(&[("name", KEY), ("value", Text)]))),
        ]),
    ),
    ("exec", Map(&[("command", List(&Content))])),
    ("tcpSocket", Map(&[("port", NAMED_PORT)])),
    ("grpc", Map(&[("port", PORT), ("service", Text)])),
    ("sleep", Map(&[("seconds", SECONDS)])),
]);

const FILES: Form = Map(&[
    ("name secretName", OrEmpty(&NAME)),
    ("defaultMode", Restriction(&MODE)),
    ("optional", Boolean),
    ("items", List(&Map(&[("key", KEY), ("path", RELATIVE_PATH), ("mode", Restriction(&MODE))]))),
    ("sources", List(&Map(&[("configMap secret", PROJECTION)]))),
]);
const PROJECTION: Form = Map(&[
    ("name secretName", OrEmpty(&NAME)),
    ("optional", Boolean),
    ("items", List(&Map(&[("key", KEY), ("path", RELATIVE_PATH), ("mode", Restriction(&MODE))]))),
]);
const HOST_PATH: Form = Map(&[
    ("path", ABSOLUTE_PATH),
    (
        "type",
        OrEmpty(&Word(
            "Directory DirectoryOrCreate File FileOrCreate Socket CharDevice BlockDevice",
        )),
    ),
]);
const SERVER: Form = Map(&[
    ("server path image pool user iqn targetPortal", Text),
    ("monitors", TEXTS),
    ("lun", Integer(0, 255)),
    ("readOnly", Restriction(&Boolean)),
    ("chapAuthSession", Boolean),
    ("secretRef", REFERENCE),
]);
const VOLUME: Form = Map(&[
    ("name", LABEL),
    ("configMap secret projected", FILES),
    ("persistentVolumeClaim", Map(&[("claimName", NAME), ("readOnly", Restriction(&Boolean))])),
    ("emptyDir", Map(&[("medium", MEDIUM), ("sizeLimit", Restriction(&SIZE))])),
    ("hostPath", HOST_PATH),
    ("nfs", rules::nfs(&SERVER)),
    ("rbd iscsi", SERVER),
    ("mountOptions", TEXTS),
]);
/// The kubelet refuses another one.
const MEDIUM: Form = OrEmpty(&Pattern("Memory or HugePages", |text| {
    text == "Memory" || text.starts_with("HugePages")
}));
const ACCESS_MODES: Form =
    Restriction(&List(&Word("ReadWriteOnce ReadOnlyMany ReadWriteMany ReadWriteOncePod")));
const VOLUME_MODE: Form = Word("Filesystem Block");
const CLAIM: Form = Map(&[
    ("accessModes", ACCESS_MODES),
    ("resources", Map(&[("requests limits", RESOURCES)])),
    ("storageClassName", OrEmpty(&NAME)),
    ("volumeName", Text),
    ("volumeMode", VOLUME_MODE),
    ("selector", SELECTOR),
    ("dataSource dataSourceRef", REFERENCE),
]);
const PERSISTENT_VOLUME: Form = Map(&[
    ("accessModes", ACCESS_MODES),
    ("capacity", RESOURCES),
    ("storageClassName", OrEmpty(&NAME)),
    ("volumeMode", VOLUME_MODE),
    ("persistentVolumeReclaimPolicy", OrEmpty(&Word("Retain Delete Recycle"))),
    ("claimRef", REFERENCE),
    ("hostPath local", HOST_PATH),
    ("nfs", rules::nfs(&SERVER)),
    ("rbd iscsi", SERVER),
    ("mountOptions", TEXTS),
    ("nodeAffinity", Map(&[("required", NODE_SELECTOR)])),
]);

const TRAFFIC_POLICY: Form = OrEmpty(&Word("Cluster Local"));
const SERVICE: Form = Map(&[
    ("selector", LABELS),
    (
        "ports",
        List(&Map(&[
            ("port", PORT),
            ("targetPort", OrEmpty(&AnyOf(&[OPTIONAL_PORT, PORT_NAME]))),
            ("name", OrEmpty(&LABEL)),
            ("protocol", PROTOCOL),
            ("nodePort", OPTIONAL_PORT),
        ])),
    ),
    ("type", OrEmpty(&Word("ClusterIP NodePort LoadBalancer ExternalName"))),
    ("clusterIP", OrEmpty(&AnyOf(&[Word("None"), ADDRESS]))),
    ("loadBalancerIP", OrEmpty(&Lenient(&ADDRESS, always))),
    ("loadBalancerSourceRanges", Restriction(&List(&RANGE))),
    ("sessionAffinity", OrEmpty(&Word("None ClientIP"))),
    ("publishNotReadyAddresses", Boolean),
    ("externalTrafficPolicy internalTrafficPolicy", TRAFFIC_POLICY),
]);
const POLICY_PORT: Form = Map(&[
    ("port", NAMED_PORT),
    ("endPort", PORT),
    ("protocol", Lenient(&Word("TCP UDP SCTP"), str::is_empty)),
]);
const PEERS: Form = List(&Map(&[
    ("podSelector namespaceSelector", SELECTOR),
    ("ipBlock", Map(&[("cidr", RANGE), ("except", List(&RANGE))])),
]));
const POLICY: Form = Map(&[
    ("podSelector", SELECTOR),
    ("policyTypes", List(&Word("Ingress Egress"))),
    (
        "ingress egress",
        List(&Map(&[("from to", PEERS), ("ports", List(&rules::port_range(&POLICY_PORT)))])),
    ),
]);
const BUDGET: Form = Map(&[("selector", SELECTOR), ("minAvailable maxUnavailable", AMOUNT)]);
const METRIC_TARGET: Form = Map(&[
    ("type", Word("Utilization AverageValue Value")),
    ("averageUtilization", POSITIVE),
    ("averageValue", QUANTITY),
]);
const METRIC: Form = Map(&[
    ("name", Text),
    ("metric", REFERENCE),
    ("target", METRIC_TARGET),
    ("targetAverageUtilization", POSITIVE),
]);
const AUTOSCALER: Form = Map(&[
    ("scaleTargetRef", REFERENCE),
    ("minReplicas", Lenient(&POSITIVE, |text| text == "0")),
    ("maxReplicas targetCPUUtilizationPercentage", POSITIVE),
    (
        "metrics",
        List(&Map(&[
            ("type", Word("Resource ContainerResource Pods Object External")),
            ("resource pods", rules::metric(&METRIC)),
        ])),
    ),
    ("behavior", Map(&[("scaleDown", Map(&[("stabilizationWindowSeconds", Integer(0, 3600))]))])),
]);

const INGRESS_PATH: Form = Map(&[
    ("path", OrEmpty(&ABSOLUTE_PATH)),
    ("pathType", Word("Prefix Exact ImplementationSpecific")),
    (
        "backend",
        Map(&[
            (
                "service",
                Map(&[
                    ("name", LABEL),
                    ("port", Map(&[("number", OPTIONAL_PORT), ("name", OrEmpty(&LABEL))])),
                ]),
            ),
            ("serviceName", LABEL),
            ("servicePort", NAMED_PORT),
        ]),
    ),
]);
const INGRESS_PATHS: Form = List(&rules::path(&INGRESS_PATH));
const INGRESS: Form = Map(&[
    ("rules", List(&Map(&[("host", OrEmpty(&HOST)), ("http", Map(&[("paths", INGRESS_PATHS)]))]))),
    ("tls", List(&Map(&[("hosts", List(&HOST)), ("secretName", OrEmpty(&NAME))]))),
    ("ingressClassName", Restriction(&Lenient(&NAME, str::is_empty))),
]);
const HEADERS: Form = List(&Map(&[("name value", Text)]));
const FILTERS: Form = List(&Map(&[
    ("type", Text),
    (
        "*",
        Map(&[
            ("set add", HEADERS),
            ("remove", TEXTS),
            ("hostname", HOST),
            ("scheme", Word("http https")),
            ("port", PORT),
            ("statusCode", Integer(301, 308)),
            ("path", Map(&[("replacePrefixMatch replaceFullPath", Text)])),
            ("kind name namespace", Text),
        ]),
    ),
]));
const HTTP_ROUTE: Form = Map(&[
    ("parentRefs", List(&Map(&[("kind name namespace sectionName", Text)]))),
    ("hostnames", List(&HOST)),
    (
        "rules",
        List(&Map(&[
            (
                "matches",
                List(&Map(&[(
                    "path",
                    Map(&[("type", Word("PathPrefix Exact RegularExpression")), ("value", Text)]),
                )])),
            ),
            ("filters", FILTERS),
            (
                "backendRefs",
                List(&Map(&[("kind name namespace", Text), ("port", PORT), ("filters", FILTERS)])),
            ),
            ("sessionPersistence", Map(&[("sessionName", Text)])),
        ])),
    ),
]);
const GATEWAY: Form = Map(&[
    ("gatewayClassName", Text),
    (
        "listeners",
        List(&Map(&[("name", Text), ("tls", Map(&[("certificateRefs", List(&REFERENCE))]))])),
    ),
]);
const INGRESS_ROUTE: Form = Map(&[
    ("entryPoints", TEXTS),
    ("tls", Map(&[("secretName", Text)])),
    (
        "routes",
        List(&Map(&[
            ("match", Text),
            ("priority", Integer(i64::MIN, i64::MAX)),
            ("middlewares", Restriction(&List(&REFERENCE))),
            (
                "services",
                List(&Map(&[
                    ("kind name namespace scheme", Text),
                    ("port", NAMED_PORT),
                    ("sticky", Map(&[("cookie", REFERENCE)])),
                ])),
            ),
        ])),
    ),
]);
