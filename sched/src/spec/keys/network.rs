//! The keys of `[[publish]]`, `[lan]`, `[service]` and `[allow]`.

use super::{Place, Section, key};

/// `[[publish]]`.
pub const PUBLISH: Section = Section {
    name: "[[publish]]",
    what: "Exposes the app outside the cluster. An entry forwards a node port, or HTTP requests \
         for a host name, to the app's ready replicas on any node. See https.md.",
    place: Place::Table("[[publish]]", "port = 80"),
    keys: &[
        key("port", "The public port. Required without `host`.", "port = 443"),
        key(
            "end_port",
            "Publishes a range of ports, from the `port` key up to this port. An app can publish \
             at most 16,384 ports. Default: a single port.",
            "end_port = 499",
        ),
        key(
            "to",
            "The target port on the replicas; for a range, its first port. Default: `port`.",
            "to = 8443",
        ),
        key("protocol", "The protocol: `tcp` or `udp`. Default: `tcp`.", "protocol = \"udp\""),
        key(
            "nodes",
            "Open the port only on nodes whose labels match all of these conditions. Default: all \
             nodes.",
            "nodes = [\"ingress\"]",
        ),
        key(
            "address",
            "The IPv4 address on which the nodes listen. With `127.0.0.1`, the port is reachable \
             only from the node itself. Default: all addresses (`0.0.0.0`).",
            "address = \"203.0.113.7\"",
        ),
        key(
            "pool",
            "`address` is one of `quelea ingress set --pool`, and the app's namespace takes it. The \
             port may then be one that the ingress or another app has on the nodes. Default: false.",
            "address = \"203.0.113.8\"\npool = true",
        ),
        key(
            "host",
            "Up to 128 host names to serve on ports 443 and 80 of the nodes. `*.example.com` \
             matches one level of subdomains. Set the `to` key to the port that the containers \
             listen on.",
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
            "Where the host name's TLS certificate comes from. `acme` uses Let's Encrypt, or the \
             CA configured with `quelea ingress set`. `internal` uses the cluster's own CA. \
             `secret:NAME` reads PEM certificates and a key from a secret. `none` serves HTTP \
             only. The default is `acme`, but `internal` for private names such as `*.localhost` \
             and in `quelea dev`.",
            "host = \"shop.example.com\"\nto = 8080\ntls = \"secret:shop-tls\"",
        ),
        key(
            "redirect",
            "Redirect HTTP to HTTPS. false: serve the app on both. Default: true.",
            "host = \"shop.example.com\"\nto = 8080\nredirect = false",
        ),
        key(
            "client_ca",
            "Requires a client certificate (mutual TLS). Name the config object that holds the CA \
             certificate in PEM format. The app receives the client's certificate in the \
             `Client-Cert` header. Default: no client certificate is required.",
            "host = \"admin.example.com\"\nto = 8080\nclient_ca = \"config:staff-ca\"",
        ),
        key(
            "max_body",
            "The largest request body; larger ones get 413. Default: no limit.",
            "host = \"shop.example.com\"\nto = 8080\nmax_body = \"100Mi\"",
        ),
        key(
            "match",
            "How `path` is compared. `segments`: that path and everything below it. `exact`: only \
             that path. `text`: every path that begins with it, as in Traefik. Default: \
             `segments`.",
            "host = \"shop.example.com\"\nto = 8080\nmatch = \"exact\"",
        ),
        key(
            "rewrite",
            "Replaces the `path` prefix before the request is forwarded; `/` strips it. Default: \
             the path is not changed.",
            "host = \"shop.example.com\"\nto = 8080\npath = \"/api\"\nrewrite = \"/\"",
        ),
        key(
            "redirect_to",
            "Answers with a redirect to this URL or path instead of forwarding; `to` is then not \
             needed. A final `/*` stands for the rest of the path and the query.",
            "host = \"www.example.com\"\nredirect_to = \"https://example.com/*\"",
        ),
        key(
            "redirect_status",
            "The status of `redirect_to`: 301, 302, 303, 307 or 308. Default: 302.",
            "host = \"shop.example.com\"\nto = 8080\nredirect_to = \"/new\"\nredirect_status = 301",
        ),
        key(
            "request_headers",
            "Headers to set on requests. An empty value removes the header.",
            "host = \"shop.example.com\"\nto = 8080\nrequest_headers = { X-Env = \"production\" }",
        ),
        key(
            "response_headers",
            "Headers to set on responses. An empty value removes the header.",
            "host = \"shop.example.com\"\nto = 8080\nresponse_headers = { X-Frame-Options = \"DENY\" }",
        ),
        key(
            "from",
            "The IPv4 and IPv6 ranges of the allowed clients; others get 403. `from` in [allow] \
             applies too. Default: all.",
            "host = \"shop.example.com\"\nto = 8080\nfrom = [\"10.0.0.0/8\", \"fd00::/8\"]",
        ),
        key(
            "trusted_proxies",
            "The ranges of CDNs, tunnels or load balancers whose `X-Forwarded-For` and \
             `X-Forwarded-Proto` are believed, besides those of `quelea ingress set \
             --trusted-proxies`. Default: none.",
            "host = \"shop.example.com\"\nto = 8080\ntrusted_proxies = [\"192.0.2.0/24\"]",
        ),
        key(
            "basic_auth",
            "Requires a user and password. Name a secret that holds an htpasswd file.",
            "host = \"shop.example.com\"\nto = 8080\nbasic_auth = \"secret:staff\"",
        ),
        key(
            "forward_auth",
            "Asks this app, such as Authelia or oauth2-proxy, about each request. Only a 2xx \
             answer lets the request pass.",
            "host = \"shop.example.com\"\nto = 8080\nforward_auth = \"http://auth:9091/check\"",
        ),
        key(
            "auth_headers",
            "The headers of the `forward_auth` answer that the app receives. A client's own are \
             removed. Default: none.",
            "host = \"shop.example.com\"\nto = 8080\nforward_auth = \"http://auth\"\nauth_headers = [\"Remote-User\"]",
        ),
        key(
            "auth_signin",
            "Where a client is redirected when `forward_auth` answers 401. The parameter `rd` \
             with the requested URL is added. Default: the client gets the 401.",
            "host = \"shop.example.com\"\nto = 8080\nforward_auth = \"http://auth\"\nauth_signin = \"/login\"",
        ),
        key(
            "rate_limit",
            "The most requests of one client address through one node; further ones get 429. \
             Default: no limit.",
            "host = \"shop.example.com\"\nto = 8080\nrate_limit = \"100/s\"",
        ),
        key(
            "rate_burst",
            "How many requests may come at once. Default: the number in `rate_limit`.",
            "host = \"shop.example.com\"\nto = 8080\nrate_limit = \"10/s\"\nrate_burst = 50",
        ),
        key(
            "sticky_cookie",
            "Keeps a browser with its replica by a cookie of this name. Default: none.",
            "host = \"shop.example.com\"\nto = 8080\nsticky_cookie = \"route\"",
        ),
        key(
            "scheme",
            "The protocol that the replicas speak: `http`, `https` (with any certificate) or \
             `h2c`. Default: `http`, and `h2c` for gRPC.",
            "host = \"shop.example.com\"\nto = 8080\nscheme = \"https\"",
        ),
        key(
            "compress",
            "Compress text responses with gzip. Default: false.",
            "host = \"shop.example.com\"\nto = 8080\ncompress = true",
        ),
    ],
    later: &[],
};

/// `[lan]`.
pub const LAN: Section = Section {
    name: "[lan]",
    what: "Gives the app's only pod a second interface, `lan0`, with its own address on a network \
         of the node. It receives broadcasts and multicasts there. See network.md.",
    place: Place::Table("[lan]", "interface = \"home\"\naddress = \"192.168.1.50/24\""),
    keys: &[
        key(
            "interface",
            "The name of an entry of `interfaces` in the node's `[grants]`. Required.",
            "interface = \"home\"",
        ),
        key(
            "address",
            "The pod's IPv4 address with the length of its subnet. Required.",
            "address = \"192.168.1.53/24\"",
        ),
        key(
            "gateway",
            "The router through which the pod answers clients from other subnets. Default: none.",
            "gateway = \"192.168.1.1\"",
        ),
        key(
            "mode",
            "`macvlan`, or `ipvlan` where a port may have only one MAC address. Default: \
             `macvlan`.",
            "mode = \"ipvlan\"",
        ),
        key(
            "mac",
            "The MAC address of a macvlan link. Default: derived from `address`.",
            "mac = \"02:42:c0:a8:01:35\"",
        ),
    ],
    later: &[],
};

/// `[service]`.
pub const SERVICE: Section = Section {
    name: "[service]",
    what: "How connections to the app's service address are routed. If the `apps` or `external` \
         key is set, the app has no containers and only forwards connections to those backends.",
    place: Place::Table("[service]", ""),
    keys: &[
        key(
            "apps",
            "Send connections to the ready replicas of these apps; selectors as in [allow].",
            "apps = [\"app == db\", \"tier == cache and namespace == shop\"]",
        ),
        key(
            "external",
            "Sends connections to these IPv4 addresses outside the cluster. Add `:PORT` if the \
             backend's port differs from the one that clients connect to. These backends are not \
             health-checked.",
            "external = [\"10.0.0.5:3306\"]",
        ),
        key(
            "role",
            "Which replicas get connections. With `any`, all ready replicas do. With `primary`, \
             only the replica that passes its `primary` probe does; if none passes, connections \
             are refused. Default: `any`.",
            "role = \"any\"",
        ),
        key(
            "near",
            "Prefer replicas on the client's node, then those in its rack, then those with a \
             short round trip. Default: false.",
            "near = true",
        ),
        key(
            "sticky",
            "All connections from one client address go to the same replica while that is ready. \
             Default: false.",
            "sticky = true",
        ),
        key(
            "aliases",
            "Further DNS names of the app for the pods of its namespace. They may contain dots.",
            "aliases = [\"database\", \"mail.example.com\"]",
        ),
        key(
            "ports",
            "Maps ports for pods that connect to the service address: first the service's port, \
             then the replicas'. Other ports pass unchanged. `[allow]` and `[[publish]]` name the \
             replicas' ports.",
            "ports = { 80 = 8080 }",
        ),
        key(
            "headless",
            "The app's names resolve to the addresses of its replicas, not to its service address. \
             Default: false.",
            "headless = true",
        ),
        key(
            "unready",
            "The app's names and address also lead to replicas that are not ready, so that the \
             members of a cluster find each other. Default: false.",
            "unready = true",
        ),
        key(
            "replica",
            "Only the replica with this number gets connections. Default: all.",
            "replica = 0",
        ),
    ],
    later: &["host", "tls"],
};

/// `[allow]`.
pub const ALLOW: Section = Section {
    name: "[allow]",
    what: "The network policy of the app's pods, enforced on the sending and the receiving node. \
         To set a default for a namespace, put the same `from` and `to` keys in a config object \
         named `network`.",
    place: Place::Table("[allow]", ""),
    keys: &[
        key(
            "from",
            "The clients that may connect. Each entry selects apps by name (`app == web`) or \
             label, or gives addresses outside the cluster. Add `and namespace == NAME` for apps \
             of another namespace. `site == NAME` admits another cluster (see sites.md). End an \
             entry with ` on 80,443` to limit the ports. An empty list admits nobody. Default: \
             everyone except other clusters.",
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
