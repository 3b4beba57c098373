//! Arguments of the commands for the ingress and for sites.

use std::path::PathBuf;
use std::str::FromStr;

use clap::{Args, Subcommand};

/// `quelea ingress`.
#[derive(Subcommand, Debug)]
pub enum Ingress {
    /// List host names with their apps, certificates, traffic and errors
    Ls(super::Watch),
    /// List the floating addresses and the nodes that hold them
    Addresses(super::Watch),
    /// Print the CA certificate that clients must trust for `tls = "internal"`
    Ca,
    /// Change and print the ingress settings; an empty value restores the default
    Set(Box<IngressSet>),
    /// Order a new certificate for a host now, even after a failed attempt
    Renew {
        /// Host name
        host: String,
    },
    /// Let other namespaces publish paths of a host name, or names below a wildcard
    ///
    /// Their apps can then read the site's cookies. This needs `deploy` in the name's namespace.
    Share(HostShare),
    /// Stop serving the routes of other namespaces on a host name, and refuse new ones
    Unshare(HostShare),
}

/// `quelea ingress share` and `unshare`.
#[derive(Args, Debug)]
pub struct HostShare {
    /// Host name, as `quelea ingress ls` lists it, without a path
    pub host: String,
    /// The other namespaces
    #[arg(long, required = true, value_name = "NAMESPACE,...", value_delimiter = ',')]
    pub with: Vec<String>,
}

/// `quelea ingress set`.
#[derive(Args, Debug)]
pub struct IngressSet {
    /// Floating addresses, IPv4 or IPv6: one live node holds each. The list replaces the old one
    #[arg(long, value_name = "IP,...", value_delimiter = ',')]
    pub address: Option<Vec<String>>,
    /// Further floating IPv4 addresses, of which each LoadBalancer Service gets its own
    #[arg(long, value_name = "IP,...", value_delimiter = ',')]
    pub pool: Option<Vec<String>>,
    /// Program on the nodes that moves a routed address, run as PROGRAM acquire ADDRESS NODE
    #[arg(long, value_name = "PROGRAM")]
    pub address_hook: Option<String>,
    /// Announce the floating addresses by BGP, from the nodes that have `bgp.peers` [default: off]
    #[arg(long, value_name = "on|off", value_parser = ["on", "off", ""], hide_possible_values = true)]
    pub bgp: Option<String>,
    /// Image with BIRD for --bgp [default: one made from Debian's package]
    #[arg(long, value_name = "IMAGE")]
    pub bgp_image: Option<String>,
    /// Open published ports to IPv6 clients, and let pods use IPv6 outside [default: off]
    #[arg(long, value_name = "on|off", value_parser = ["on", "off", ""], hide_possible_values = true)]
    pub ipv6: Option<String>,
    /// Addresses or ranges of proxies whose X-Forwarded-For and X-Forwarded-Proto are believed
    #[arg(long, value_name = "CIDR,...", value_delimiter = ',')]
    pub trusted_proxies: Option<Vec<String>>,
    /// URL of the ACME directory, or `staging` for Let's Encrypt's test CA [default: Let's Encrypt]
    #[arg(long, value_name = "URL")]
    pub acme_directory: Option<String>,
    /// CA certificate (PEM) that verifies a private ACME directory
    #[arg(long, value_name = "FILE", value_parser = PathBuf::from_str)]
    pub acme_ca: Option<PathBuf>,
    /// Contact address for a new ACME account
    #[arg(long)]
    pub email: Option<String>,
    /// Key id for external account binding
    #[arg(long, value_name = "ID", requires = "eab_secret")]
    pub eab_kid: Option<String>,
    /// Name of the secret with the HMAC key for external account binding
    #[arg(long, value_name = "NAME", requires = "eab_kid")]
    pub eab_secret: Option<String>,
    /// DNS-01 hook on the ingress nodes, run as PROGRAM present|cleanup FQDN VALUE
    #[arg(long, value_name = "PROGRAM")]
    pub dns_hook: Option<String>,
    /// Addresses or ranges of load balancers that send the PROXY protocol
    #[arg(long, value_name = "CIDR,...", value_delimiter = ',')]
    pub proxy_protocol: Option<Vec<String>>,
    /// Idle timeout of client connections [default: 60s]
    #[arg(long, value_name = "TIME")]
    pub client_timeout: Option<String>,
}

/// `quelea site`.
#[derive(Subcommand, Debug)]
pub enum SiteAction {
    /// List the other sites that this flock has joined
    Ls,
    /// Name this flock as a site and print its token
    Init {
        /// Site name, as in db.shop.berlin
        name: String,
    },
    /// Print this site's token
    ///
    /// The token holds public keys and the gateways' addresses, and no secret.
    Token,
    /// Link this site to others
    ///
    /// A link comes up when both sites have joined each other. No app is reachable until its
    /// `[allow] from` names the other site. Joining again refreshes the gateways' addresses.
    Join {
        /// Output of `quelea site token` at the other site
        #[arg(required = true, value_name = "TOKEN")]
        tokens: Vec<String>,
    },
    /// Remove the link to a site
    Leave {
        /// Site name
        name: String,
    },
    /// Show a site's links, and the apps that are open in each direction
    Inspect {
        /// Site name
        name: String,
    },
}
