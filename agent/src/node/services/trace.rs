//! `quelea flock net trace`: whether network policy lets a connection pass, and by which rule.

use std::net::Ipv4Addr;

use client::types::{Step, Trace};
use netshim::policy::{Party, PolicyDenial};
use records::Grants;
use sched::spec::Allow;

use super::Services;
use super::policy::{EffectiveRules, effective};
use crate::node::cluster::AppKey;
use crate::node::{Cluster, Error, Network};

/// A name and an address; for a replica also its node and app.
type Endpoint = (String, Ipv4Addr, Option<(String, AppKey)>);

impl Services {
    /// Resolves a pod's name, an app's name (any replica) or an address.
    fn endpoint(
        &self,
        text: &str,
        cluster: &Cluster,
        network: &Network,
    ) -> Result<Endpoint, Error> {
        let directory = self.directory();
        let label = |app: &AppKey, pod| directory.apps[app].label_of(pod);
        let pods = directory
            .apps
            .iter()
            .filter(|(_, entry)| !entry.borrowed)
            .flat_map(|(app, entry)| entry.pods.iter().map(move |pod| (app, pod)));
        let found = if let Ok(ip) = text.parse::<Ipv4Addr>() {
            match pods.clone().find(|(_, pod)| pod.ip == ip) {
                None if network.ipam().range().contains(ip) => {
                    return Err(Error::AddressNotFound { ip });
                }
                None => return Ok((text.to_owned(), ip, None)),
                found => found,
            }
        } else {
            let (namespace, name) = text.split_once('/').unwrap_or(("default", text));
            let (app, slot) =
                name.split_once('.').map_or((name, None), |(app, slot)| (app, Some(slot)));
            let mut of_app =
                pods.clone().filter(|((n, a), _)| n.as_str() == namespace && a.as_str() == app);
            of_app.find(|(key, pod)| slot.is_none_or(|slot| label(key, pod) == slot))
        };
        let (key @ (namespace, app), pod) =
            found.ok_or_else(|| Error::EndpointNotFound { name: text.into() })?;
        let owners = network.address_owners(key, cluster);
        let node = owners.get(&pod.ip).map(|owner| owner.record.node.clone());
        let name = format!("{namespace}/{app}.{}", label(key, pod));
        Ok((name, pod.ip, Some((node.unwrap_or_default(), key.clone()))))
    }

    /// Traces a connection. For an app that the grants do not show, only the verdict is given.
    ///
    /// # Errors
    /// An endpoint does not exist, or the caller may read neither.
    pub(crate) fn trace(
        &self,
        from: &str,
        to: &str,
        grants: &Grants,
        cluster: &Cluster,
        network: &Network,
    ) -> Result<Trace, Error> {
        let (to, port) = match to.rsplit_once(':').map(|(to, port)| (to, port.parse::<u16>())) {
            Some((to, Ok(port))) => (to, Some(port)),
            Some((_, Err(_))) => return Err(Error::InvalidPort { endpoint: to.into() }),
            None => (to, None),
        };
        let ((from, from_ip, sender), (to, to_ip, receiver)) =
            (self.endpoint(from, cluster, network)?, self.endpoint(to, cluster, network)?);
        let shown = |app: &AppKey| grants.reads(Some(&app.0));
        let apps = [&sender, &receiver].into_iter().flatten().map(|(_, app)| app);
        if !grants.reads(None) && !apps.into_iter().any(shown) {
            return Err(Error::TraceForbidden { from, to });
        }
        let party =
            |ip, of: &Option<_>| if of.is_some() { Party::Pod(ip) } else { Party::Outside(ip) };
        let verdict = self.rules.judge(party(from_ip, &sender), party(to_ip, &receiver), port);
        let mut steps = Vec::new();
        let same = sender.as_ref().map(|(_, app)| app) == receiver.as_ref().map(|(_, app)| app);
        let sides = [
            (&sender, &to, 1, PolicyDenial::Sender),
            (&receiver, &from, 0, PolicyDenial::Receiver),
        ];
        for (side, other, at, against) in sides {
            let Some((node, app)) = side else { continue };
            let (namespace, name) = app;
            let EffectiveRules { allow, by_default } = effective(app, cluster);
            let (word, named) = [("from", &allow.from), ("to", &allow.to)][at];
            let whose = match by_default[at] {
                true => format!("`{word}` of the config object {namespace}/{}", Allow::DEFAULTS),
                false => format!("`{word}` in [allow] of {namespace}/{name}"),
            };
            let passes = verdict != Err(against);
            let rule = match named {
                _ if !shown(app) && passes => format!("{namespace}/{name} allows the connection"),
                _ if !shown(app) => format!("{namespace}/{name} denies the connection"),
                _ if same => "replicas of one app may always connect".to_owned(),
                None => {
                    format!("{namespace}/{name} has no `{word}` in [allow] and no default: allowed")
                }
                Some(_) if passes => format!("{whose} allows {other}"),
                Some(named) if named.is_empty() => {
                    format!("{whose} is empty and denies all traffic")
                }
                Some(named) => {
                    let named: Vec<String> = named.iter().map(ToString::to_string).collect();
                    format!("{whose} does not match {other}: it allows {}", named.join(", "))
                }
            };
            steps.push(Step { node: node.clone(), passes, rule });
            // The packet never reaches the other side.
            if !passes {
                break;
            }
        }
        Ok(Trace { from, to, passes: verdict.is_ok(), steps })
    }
}
