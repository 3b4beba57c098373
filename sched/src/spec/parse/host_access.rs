//! `host_access`, and what it means for the rest of a spec.

use compact::BTreeSet;

use crate::spec::fields::{Cx, Table};
use crate::spec::host_access::{CHOICES, GATEWAY, GATEWAY_PLACEHOLDER, NETWORK, ROOTFS, is_valid};
use crate::spec::{Amount, Spec};

pub(super) fn words(cx: &mut Cx<'_>, container: &Table<'_, '_>) -> Vec<String> {
    let mut words = BTreeSet::new();
    for at in container.strings(cx, "host_access").unwrap_or_default() {
        // No node of this build grants the word of a newer one.
        if !is_valid(&at.value) && !cx.stored {
            let message = format!("`{}` is not a kind of host access", at.value);
            cx.error_help(at.span, message, format!("use {CHOICES}"));
        }
        words.insert(at.value);
    }
    words.into_iter().collect()
}

/// Collects the access of a pod whose other keys are known.
pub(super) fn read(cx: &mut Cx<'_>, top: &Table<'_, '_>, spec: &mut Spec) {
    let mut words =
        BTreeSet::from_iter(spec.containers.peek().iter().flat_map(|it| it.host_access.clone()));
    if spec.hosts.values().any(|ip| *ip == GATEWAY_PLACEHOLDER) && !words.contains(NETWORK) {
        words.insert(GATEWAY.into());
    }
    if spec.volumes.iter().any(|volume| volume.path.as_deref() == Some("/")) {
        words.insert(ROOTFS.into());
    }
    spec.host_access = words.into_iter().collect();
    if !spec.has_host_access(NETWORK) {
        return;
    }
    if let Some(value) = top.get("lan") {
        cx.error(value.span(), "a pod on the node's network cannot have [lan]; remove one of them");
    }
    let sysctl = spec.sysctls.keys().find(|name| name.starts_with("net."));
    if let Some((name, value)) = sysctl.zip(top.get("sysctls")) {
        let help = format!("run `quelea node set NODE sysctl.{name}=VALUE` instead");
        cx.error_help(value.span(), format!("a pod on the node's network cannot set {name}"), help);
    }
    // The old pod has the ports that the new one needs.
    spec.update.max_surge = Amount::Count(0);
    // The program listens on these ports of the node itself, so forwarding them would be a loop.
    let own = spec.publish.extract_if(.., |it| it.web.is_none() && it.port == it.to && !it.pool);
    spec.serve.ports =
        spec.serve.ports.iter().copied().chain(own.map(|it| (it.to, it.to))).collect();
}

#[cfg(test)]
mod tests {
    use crate::Spec;
    use crate::spec::{built_in_features, scoped_feature};

    fn parse(top: &str, container: &str) -> Result<Spec, String> {
        let text =
            format!("app = 'shop/a'\n{top}\n[[container]]\nname = 'c'\nimage = 'i'\n{container}");
        Spec::parse(&text, "").map_err(|errors| errors[0].to_string())
    }

    #[test]
    fn each_access_needs_the_grant_of_its_namespace() {
        let root = "volume = [{ name = 'r', kind = 'host', path = '/' }]";
        for (top, container, word, is_root) in [
            ("", "host_access = ['network']", "network", true),
            ("", "host_access = ['api']", "api", false),
            ("", "host_access = ['userns']", "userns", false),
            ("", "host_access = ['SYS_TIME']", "SYS_TIME", true),
            ("hosts.h = 'host-gateway'", "", "gateway", false),
            (root, "mounts = [{ volume = 'r', path = '/host' }]", "rootfs", true),
            ("", "devices = ['a.io/gpu']\nhost_access = ['a.io/gpu']", "a.io/gpu", false),
        ] {
            let (spec, mut features) = (parse(top, container).unwrap(), built_in_features());
            assert_eq!((spec.has_host_users(), spec.devices().len()), (is_root, 0));
            assert_ne!(spec.template(), parse("", "").unwrap().template());
            features.insert("path./".into(), 1);
            features.insert(scoped_feature("blog", &format!("access.{word}")), 1);
            let fix = spec.lacking(&features).unwrap().1.fix(Some("shop"));
            assert!(fix.contains(&format!("grants.namespace.shop.host_access+={word}`")), "{fix}");
            features.insert(scoped_feature("shop", &format!("access.{word}")), 1);
            assert_eq!(spec.lacking(&features), None);
        }
    }

    #[test]
    fn the_network_of_the_node_is_left_as_it_is() {
        let on_host = |top| parse(top, "host_access = ['network']");
        let spec = on_host("publish = [{ port = 53 }, { port = 80, to = 81 }]").unwrap();
        assert_eq!((spec.publish.len(), &*spec.serve.ports, spec.surge()), (1, &[(53, 53)][..], 0));
        assert!(
            on_host("sysctls = { 'net.ipv4.ip_forward' = 0 }").unwrap_err().contains("node set")
        );
        assert!(parse("", "host_access = ['NET_ADMIN']").unwrap_err().contains("not a kind"));
    }
}
