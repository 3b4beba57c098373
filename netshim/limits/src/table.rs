//! The table of limits. `docs/reference/limits.md` has their sizes.

/// A row reads `Variant = "name", "effect", "advice";`. The effect and the advice are parts of the
/// condition `LimitReached`. They contain no slash, which there marks the name of an app.
macro_rules! limits {
    ($($variant:ident = $name:literal, $effect:literal, $advice:literal;)*) => {
        /// Something of fixed size that the pods or the clients of a node share.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Limit {
            $($variant,)*
        }

        impl Limit {
            pub const ALL: &[Self] = &[$(Self::$variant),*];

            fn row(self) -> [&'static str; 3] {
                match self {
                    $(Self::$variant => [$name, $effect, $advice],)*
                }
            }
        }
    };
}

limits! {
    Connections = "connections", "its further connections on this node are dropped",
        "have it close some, or spread them over more nodes; `quelea flock net flows` lists them";
    Handshakes = "handshakes", "its oldest unanswered or unfinished connections are forgotten",
        "this is a SYN flood or a port scan; stop the pod, or filter the traffic before the node";
    Conntrack = "conntrack", "its further connections with the outside are dropped",
        "have it close some, or raise the node's sysctl net.netfilter.nf_conntrack_max";
    ReceiveQueue = "receive_queue", "it gets more than the node can carry, and loses packets",
        "filter a flood before the node, or spread the traffic over more nodes";
    SendQueue = "send_queue", "the link to other nodes is full, and it loses packets",
        "have it send less, or give the node a faster link";
    Fragments = "fragments", "its oldest incomplete datagrams are dropped",
        "have it send whole datagrams, or smaller ones";
    DnsRate = "dns_rate", "its further packets to the name server are dropped",
        "have the app cache names";
    DnsQueries = "dns_queries", "its further queries for outside names wait, and some fail",
        "check the node's resolvers, or have the app look up fewer names at once";
    DnsBacklog = "dns_backlog", "its further queries for outside names fail",
        "check the node's resolvers, or have the app look up fewer names at once";
    DnsConnections = "dns_connections", "its further TCP connections to the name server are closed",
        "have the app close or reuse them";
    DnsCache = "dns_cache", "", "";
    IngressConnections = "ingress_connections", "the ingress closes its oldest connections",
        "block the client, or serve the app on more nodes";
    IngressClientConnections = "ingress_client_connections",
        "the ingress closes its further connections",
        "block the client; if it is a load balancer, have it send the PROXY header";
    IngressStreams = "ingress_streams", "the ingress closes its connections with the oldest requests",
        "block the client, find out why the app is slow, or serve it on more nodes";
    IngressRateClients = "ingress_rate_clients", "its further clients share one rate limit",
        "filter the traffic before it reaches the node";
    IngressPasswordChecks = "ingress_password_checks", "its oldest logins get status 429",
        "block the client, or set `rate_limit` on the route";
    RelaySessions = "relay_sessions", "its oldest relayed connections are closed",
        "block the client, or serve the app on more nodes";
    LogSpace = "log_space", "its oldest log lines are deleted",
        "have it log less, or lower `log` in its spec";
    ApiHandshakes = "api_handshakes", "its oldest unfinished connections to the API are closed",
        "close the API's port to that address";
    ApiInviteConnections = "api_invite_connections",
        "its API connections without a certificate are closed or refused",
        "close the API's port to that address";
    ApiConnections = "api_connections", "its API connections are closed or refused",
        "have it close some, or use other nodes";
}

impl Limit {
    /// The value of the label `limit` in metrics.
    #[must_use]
    pub fn name(self) -> &'static str {
        self.row()[0]
    }

    /// What happens to the holder. It is empty for a limit that is full in normal use, such as a
    /// cache. Such a limit has only metrics.
    #[must_use]
    pub fn effect(self) -> &'static str {
        self.row()[1]
    }

    /// What an operator can do.
    #[must_use]
    pub fn advice(self) -> &'static str {
        self.row()[2]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_limit_is_in_the_manual_and_its_texts_name_no_app() {
        let page = include_str!("../../../docs/reference/limits.md");
        for limit in Limit::ALL {
            assert!(page.contains(&format!("\n| `{}` |", limit.name())), "{limit:?}");
            assert!(!limit.row().concat().contains('/'), "{limit:?}");
        }
    }
}
