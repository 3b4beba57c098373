//! The keys of `[place]`, `[scale]`, `[update]`, `[disruption]` and `[partition]`.

use super::{Place, Section, key};

/// `[place]`.
pub const PLACE: Section = Section {
    name: "[place]",
    what: "Placement of the pods.",
    place: Place::Table("[place]", ""),
    keys: &[
        key(
            "require",
            "Conditions on a node's labels, all of which must hold.",
            "require = [\"arch == amd64\"]",
        ),
        key(
            "spread",
            "The node labels (topology keys) to spread pods over; `quelea app spec --help spread` \
             lists the keys. Default: row, then rack, both soft.",
            "spread = [{ by = \"rack\" }]",
        ),
        key(
            "unique",
            "Set to `host` to run at most one pod of the app on each node. Default: `none`.",
            "unique = \"host\"",
        ),
        key(
            "with",
            "Pod affinity: the pod runs only on a node that already runs a matching pod for every \
             entry. Each of up to 8 entries is an app name (`NAME` or `NAMESPACE/NAME`), a label \
             selector, or a table with the keys `apps` and `by`. Daemons cannot use this key.",
            "with = [\"cache\"]",
        ),
        key(
            "apart",
            "Pod anti-affinity: the pod avoids nodes that run a pod of these apps. Entries have \
             the same format as in `place.with`, and may select the app itself. Daemons cannot use \
             this key.",
            "apart = [\"tier == db\"]",
        ),
        key(
            "tolerate",
            "The taints that the pods tolerate: `KEY` (any value), `KEY=VALUE`, or `*` (all \
             taints). A taint is a node label `taint/KEY = VALUE`. Only pods that tolerate it are \
             placed on that node.",
            "tolerate = [\"gpu\", \"dedicated=db\"]",
        ),
        key(
            "priority",
            "The pods' scheduling priority, -1000 to 1000. A pod that fits nowhere may preempt \
             pods of a lower priority. Default: 0.",
            "priority = 100",
        ),
    ],
    later: &["prefer"],
};

/// An entry of `with` in `[place]`.
pub const WITH: Section = Section {
    name: "`with`",
    what: "The table form of a pod affinity (`place.with`) or anti-affinity (`place.apart`) rule. \
         Use it to apply the rule to a group of nodes, such as a rack.",
    place: Place::Table("[place]", ""),
    keys: &[
        key(
            "apps",
            "An app (`NAME`, `NAMESPACE/NAME`) or a selector as in [allow]. Required.",
            "with = [{ apps = \"shop/cache\" }]",
        ),
        key(
            "by",
            "A node label: nodes with the same value form one topology domain. Default: `host`, \
             the node itself.",
            "apart = [{ apps = \"tier == db\", by = \"rack\" }]",
        ),
    ],
    later: &[],
};
/// An entry of `apart` in `[place]`.
pub const APART: Section = Section { name: "`apart`", ..WITH };

/// `[scale]`.
pub const SCALE: Section = Section {
    name: "[scale]",
    what: "Autoscaling for a service that has no `local` volumes. If several targets are set, the \
         one that needs the most replicas wins.",
    place: Place::Table("[scale]", "max = 10"),
    keys: &[
        key(
            "min",
            "The minimum number of replicas. Scaling to 0 requires a published host name, because \
             an HTTP request is what wakes the app. Default: 1.",
            "min = 2",
        ),
        key("max", "Maximum number of replicas, 1 to 10000. Required.", "max = 10"),
        key(
            "cpu",
            "Target CPU use, as a percentage of the pod's CPU request. Default: 70% if no other \
             target is set.",
            "cpu = \"70%\"",
        ),
        key(
            "memory",
            "Target memory use, as a percentage of the pod's memory limit. The containers must \
             have memory limits.",
            "memory = \"80%\"",
        ),
        key(
            "requests",
            "Target requests per second and replica, counted at the ingress. Needs a published \
             `host`.",
            "requests = 50",
        ),
        key(
            "latency",
            "Target mean latency, measured at the ingress. Needs a published `host`.",
            "latency = \"200ms\"",
        ),
        key(
            "metric",
            "A target for a metric that the pods export. `quelea app spec --help metric` lists the \
             keys.",
            "metric = { http = \":9100/metrics\", name = \"queue_length\", target = 30 }",
        ),
        key(
            "down_after",
            "How long the load must stay low before replicas are removed, 1s to 24h. Default: 5m.",
            "down_after = \"10m\"",
        ),
        key(
            "spill_over",
            "Extra replicas for failover. Give a number for each site (another cluster). While a \
             site is unreachable, the minimum replica count here rises by that number. Setting \
             this key turns off the default CPU target. See sites.md.",
            "spill_over = { oslo = 2 }",
        ),
    ],
    later: &[],
};

/// `metric` in `[scale]`.
pub const METRIC: Section = Section {
    name: "`metric`",
    what: "A metric that each pod exports in the Prometheus text format.",
    place: Place::Table(
        "[scale]\nmax = 10\n[scale.metric]",
        "http = \":9100\"\nname = \"queue_length\"\ntarget = 30",
    ),
    keys: &[
        key(
            "http",
            "Where to scrape the metric, as `:PORT/PATH`; the path defaults to `/metrics`. \
             Required.",
            "http = \":9100/metrics\"",
        ),
        key("name", "The metric's name, without labels. Required.", "name = \"queue_length\""),
        key(
            "target",
            "The target average of the metric across the replicas, from 0.001. Required.",
            "target = 30",
        ),
    ],
    later: &[],
};

/// `spread` of `[place]`.
pub const SPREAD: Section = Section {
    name: "`spread`",
    what: "A topology spread constraint.",
    place: Place::Table("[place]", ""),
    keys: &[
        key("by", "The node label to spread over. Required.", "spread = [{ by = \"power\" }]"),
        key(
            "max_skew",
            "Largest difference in pods between the fullest and the emptiest domain, from 1. \
             Default: 1.",
            "spread = [{ by = \"rack\", max_skew = 2 }]",
        ),
        key(
            "mode",
            "`hard`: a pod stays pending rather than exceed `max_skew`. `soft`: spreading is only \
             preferred. Default: `soft`.",
            "spread = [{ by = \"rack\", mode = \"hard\" }]",
        ),
    ],
    later: &[],
};

/// `[update]`.
pub const UPDATE: Section = Section {
    name: "[update]",
    what: "How a new version replaces the old one, and when it is rolled back: see updates.md.",
    place: Place::Table("[update]", ""),
    keys: &[
        key(
            "max_unavailable",
            "Replicas that may be unavailable during an update: a number or a percentage. \
             Default: 10%.",
            "max_unavailable = 1",
        ),
        key(
            "max_surge",
            "Extra replicas allowed during the update. Default: 10%, but 0 if a container has a \
             device or writes to a host directory or a `named` volume: then the old pod stops \
             first. Above 0, an old and a new pod write to a `named` volume at the same time, \
             which can destroy a database.",
            "max_surge = \"25%\"",
        ),
        key(
            "watch",
            "How long an update observes new pods. The first new pods must serve this long before \
             the rest are updated. Then all pods must serve this long before the update is \
             complete. Default: 10s.",
            "watch = \"1m\"",
        ),
        key(
            "ready_within",
            "How long a new pod may take to become ready, including the image pull. The \
             `start_grace` of `ready` is added. Default: 5m.",
            "ready_within = \"30m\"",
        ),
        key(
            "on_failure",
            "What to do when an update fails. `undo`: roll back to the previous version. `pause`: \
             stop the rollout. Default: `undo`.",
            "on_failure = \"pause\"",
        ),
        key(
            "canary",
            "Updates a few canary pods first, and waits for `canary.bake` before updating the \
             rest. Default: one pod, observed for the time set in `update.watch`.",
            "canary = { replicas = 2, bake = \"5m\" }",
        ),
    ],
    later: &[],
};

/// `canary` in `[update]`.
pub const CANARY: Section = Section {
    name: "canary",
    what: "Canary pods: the first pods of a new version, observed before the rollout continues.",
    place: Place::Table("[update.canary]", ""),
    keys: &[
        key(
            "replicas",
            "Number of canary pods, from 1. A lower `max_surge` other than 0 is raised to it. Default: 1.",
            "replicas = 2",
        ),
        key(
            "bake",
            "How long the canary pods must serve before the rollout continues, up to a day. \
             Default: the value of `update.watch`.",
            "bake = \"5m\"",
        ),
    ],
    later: &[],
};

/// `[disruption]`.
pub const DISRUPTION: Section = Section {
    name: "[disruption]",
    what: "A service's disruption budget, which drains, reboots, upgrades and rebalancing respect. \
           Set exactly one key. Without this table the budget is `update.max_unavailable`, and at \
           least one replica. Changing it restarts no pod.",
    place: Place::Table("[disruption]", ""),
    keys: &[
        key(
            "max_unavailable",
            "Replicas that may be unavailable for any reason when maintenance stops one: a number, \
             or a percentage that is rounded up.",
            "max_unavailable = 1",
        ),
        key(
            "min_available",
            "Replicas that must stay ready: a number, or a percentage that is rounded up.",
            "min_available = \"51%\"",
        ),
    ],
    later: &[],
};

/// `[partition]`.
pub const PARTITION: Section = Section {
    name: "[partition]",
    what: "What happens when nodes cannot be reached.",
    place: Place::Table("[partition]", ""),
    keys: &[
        key(
            "replace_after",
            "How long after a node is declared dead its pods are replaced, up to a day. Default: \
             1m for jobs and cron runs; otherwise 0s, as soon as the scheduler can rule out a \
             partition.",
            "replace_after = \"1m\"",
        ),
        key(
            "reset_after",
            "How long after a node is declared dead the connections to its pods are reset, up to \
             a day. Those to a pod that has been replaced are reset sooner. Default: 1m.",
            "reset_after = \"10s\"",
        ),
        key(
            "duplicates",
            "Whether each half that reaches its tiebreaker replaces the other half's replicas when \
             the network splits the cluster into equal halves, so that they may run twice. A \
             majority replaces them in any case. Replicas with `local` or `named` volumes never \
             run twice. Default: true.",
            "duplicates = false",
        ),
        key(
            "minority",
            "What happens to pods on the smaller side of a network partition. With `keep`, they \
             keep running.",
            "minority = \"keep\"",
        ),
        key(
            "reconcile",
            "Which pod is kept if a replica is running twice after a network partition heals. The \
             only value is `oldest`: the original is kept, unless its replacement has been ready \
             for 20 s or has a newer version.",
            "reconcile = \"oldest\"",
        ),
    ],
    later: &[],
};
