//! The keys of `[[publish]]`, `[service]` and `[allow]`.

use super::{Place, Section, key};

/// `[[publish]]`.
pub const PUBLISH: Section = Section {
    name: "[[publish]]",
    what: "Forwards a port of the nodes or, with `host`, HTTP requests for a host name to the app's \
         ready replicas, wherever they run: see https.md.",
    place: Place::Table("[[publish]]", "port = 80"),
    keys: &[
        key("port", "The public port. Required without `host`.", "port = 443"),
        key(
            "end_port",
            "The last port of a range that begins with `port`. An app publishes at most 16,384 \
             ports. Default: `port` alone.",
            "end_port = 499",
        ),
        key(
            "to",
            "The target port on the replicas; for a range, its first port. Default: `port`.",
            "to = 8443",
        ),
        key("protocol", "`tcp` or `udp`. Default: `tcp`.", "protocol = \"udp\""),
        key(
            "nodes",
            "Open the port only on nodes whose labels match all of these conditions. Default: all \
             nodes.",
            "nodes = [\"ingress\"]",
        ),
        key(
            "address",
            "Open the port only at this IPv4 address of those nodes. With `127.0.0.1`, only each \
             node itself reaches the port. Default: all, as with `0.0.0.0`.",
            "address = \"203.0.113.7\"",
        ),
        key(
            "host",
            "One or more host names, served at ports 443 and 80 of the nodes. `*.example.com` \
             matches one more label. `to` is the replicas' port.",
            "host = [\"shop.example.com\", \"www.example.com\"]\nto = 8080",
        ),
        key(
            "path",
            "Serve only this path prefix of `host`. Among several apps the longest matching \
             prefix wins. Default: `/`.",
            "host = \"shop.example.com\"\npath = \"/api\"\nto = 8080",
        ),
        key(
            "tls",
            "Where the certificate of `host` comes from. `acme`: Let's Encrypt, or the CA of \
             `quelea ingress set`. `internal`: the flock's own CA. `secret:NAME`: a secret that \
             holds certificates and key in PEM. `none`: HTTP only. Default: `acme`; `internal` for \
             private names such as `*.localhost`, and in `quelea dev`.",
            "host = \"shop.example.com\"\nto = 8080\ntls = \"secret:shop-tls\"",
        ),
        key(
            "redirect",
            "Redirect HTTP to HTTPS. false: serve the app on both. Default: true.",
            "host = \"shop.example.com\"\nto = 8080\nredirect = false",
        ),
        key(
            "client_ca",
            "Clients need a certificate of the CA in this config object (PEM); the app gets it in \
             the header `Client-Cert`. Default: none.",
            "host = \"admin.example.com\"\nto = 8080\nclient_ca = \"config:staff-ca\"",
        ),
        key(
            "max_body",
            "The largest request body; larger ones get 413. Default: no limit.",
            "host = \"shop.example.com\"\nto = 8080\nmax_body = \"100Mi\"",
        ),
    ],
    later: &[],
};

/// `[service]`.
pub const SERVICE: Section = Section {
    name: "[service]",
    what: "The backends of the app's address. An app with `apps` or `external` has no containers: \
         it is only a name and an address for those backends.",
    place: Place::Table("[service]", ""),
    keys: &[
        key(
            "apps",
            "Send connections to the ready replicas of these apps; selectors as in [allow].",
            "apps = [\"app == db\", \"tier == cache and namespace == shop\"]",
        ),
        key(
            "external",
            "IPv4 addresses outside of the flock, each with a port if it differs from the one \
             that the client uses. They are not health-checked.",
            "external = [\"10.0.0.5:3306\"]",
        ),
        key(
            "role",
            "Which replicas get connections. `primary`: only the replica whose probe `primary` \
             passes; without one, connections are refused. `any`: all that are ready. Default: \
             `any`.",
            "role = \"any\"",
        ),
        key(
            "near",
            "Prefer replicas on the client's node, then those in its rack. Default: false.",
            "near = true",
        ),
        key(
            "sticky",
            "All connections from one client address go to the same replica while that is ready. \
             Default: false.",
            "sticky = true",
        ),
    ],
    later: &["host", "tls"],
};

/// `[allow]`.
pub const ALLOW: Section = Section {
    name: "[allow]",
    what: "Network policy of the app's pods, enforced on both nodes. The same two keys in a \
         namespace's config object `network` are the default for its apps.",
    place: Place::Table("[allow]", ""),
    keys: &[
        key(
            "from",
            "Allowed clients: apps of the namespace by label or by `app`, apps of another \
             namespace with `and namespace == NAME`, or addresses outside of the flock. `site == \
             NAME` opens the app to another site: see sites.md. A final ` on 80,443` limits the \
             ports. `[]`: none. Default: all but other sites.",
            "from = [\"app == web on 5432\", \"tier == front and namespace == shop\"]",
        ),
        key(
            "to",
            "Allowed destinations, in the same syntax as `from`. Default: all.",
            "to = [\"app == db\", \"192.0.2.0/24\"]",
        ),
    ],
    later: &[],
};
