//! `hostname` and `domainname`, and `aliases` and `ports` of `[service]`.

use crate::spec::fields::{Cx, Table, integer};
use crate::spec::template;

/// The kernel's limit on a host name.
const HOSTNAME_BYTES_MAX: usize = 64;

/// Whether a text is a DNS name. Underscores pass, as they do in Docker.
pub(in crate::spec) fn is_dns_name(name: &str) -> bool {
    let is_label = |label: &str| {
        (1..=63).contains(&label.len())
            && label.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c))
    };
    name.len() <= 253 && name.split('.').all(is_label)
}

pub(super) fn host_name(cx: &mut Cx<'_>, top: &Table<'_, '_>, key: &str) -> Option<Box<str>> {
    let at = top.string(cx, key)?;
    let is_known = |name: &str| template::NAMES.contains(&name).then(|| "0".to_owned());
    let message = match template::render(&at.value, is_known) {
        Ok(name) if key == "hostname" && name.len() > HOSTNAME_BYTES_MAX => format!(
            "`hostname` has more than {HOSTNAME_BYTES_MAX} bytes; move its end to `domainname`"
        ),
        Ok(name) if is_dns_name(&name) => return Some(at.value.into()),
        Ok(_) => format!("`{}` is not a valid `{key}`: use letters, digits and `-_.`", at.value),
        Err(error) => error.to_string(),
    };
    cx.error(at.span, message);
    None
}

pub(super) fn aliases(cx: &mut Cx<'_>, service: &Table<'_, '_>) -> Box<[String]> {
    let mut names = service.strings(cx, "aliases").unwrap_or_default();
    for at in names.extract_if(.., |at| !is_dns_name(&at.value)) {
        cx.error(
            at.span,
            format!("`{}` is not a valid alias: use letters, digits and `-_.`", at.value),
        );
    }
    names.iter().map(|at| at.value.to_ascii_lowercase()).collect()
}

pub(super) fn ports(cx: &mut Cx<'_>, service: &Table<'_, '_>) -> Box<[(u16, u16)]> {
    let pairs = service.map(cx, "ports", |cx, port, target| {
        let to = integer(target.get_ref()).and_then(|number| u16::try_from(number).ok());
        let pair = port.parse().ok().zip(to).filter(|(port, to)| *port > 0 && *to > 0);
        if pair.is_none() {
            let help = "write the service's port, then the replicas': ports = { 80 = 8080 }";
            cx.error_help(
                target.span(),
                "`ports` in [service] expects ports from 1 to 65535",
                help,
            );
        }
        pair
    });
    pairs.into_values().collect()
}

#[cfg(test)]
mod tests {
    use crate::Spec;
    use crate::spec::Demand;

    fn parse(top: &str, container: &str) -> Result<Spec, String> {
        let text =
            format!("app = \"a\"\n{top}\n[[container]]\nname = \"c\"\nimage = \"i\"\n{container}");
        Spec::parse(&text, "a").map_err(|errors| errors[0].message.clone())
    }

    #[test]
    fn each_new_key_keeps_older_nodes_out_and_only_some_replace_pods() {
        let plain = parse("", "").unwrap();
        for (top, container, replaces_pods) in [
            ("hostname = \"db-{{ pod.slot }}\"", "", true),
            ("domainname = \"example.com\"", "", true),
            ("service = { aliases = [\"Mail.example.com\"] }", "", false),
            ("service = { ports = { 80 = 8080 } }", "", false),
            ("service = { headless = true }", "", false),
            ("", "standby = true", true),
            ("", "live = { https = \":443\" }", true),
            ("", "ready = { http = \":80\", headers = { Host = \"a\" } }", true),
            ("", "args = [\"{{ pod.env.A }}\"]\nsecrets = [{ name = \"a\", env = \"A\" }]", true),
        ] {
            let spec = parse(top, container).unwrap();
            assert_eq!(spec.demands(), [Demand::Pods(1)], "{top}{container}");
            assert_eq!(spec.template() != plain.template(), replaces_pods, "{top}{container}");
        }
    }

    #[test]
    fn invalid_names_ports_headers_and_variables_are_refused() {
        let long = format!("hostname = \"{}.example.com\"", "a".repeat(60));
        for (top, container, cause) in [
            ("hostname = \"a b\"", "", "not a valid `hostname`"),
            (&long, "", "move its end to `domainname`"),
            ("hostname = \"{{ pod.env.A }}\"", "", "unknown placeholder"),
            ("service = { aliases = [\"a..b\"] }", "", "not a valid alias"),
            ("service = { ports = { http = 80 } }", "", "from 1 to 65535"),
            ("service = { ports = { 80 = 0 } }", "", "from 1 to 65535"),
            ("", "ready = { http = \":80\", headers = { A = \"b\\r\\nC: d\" } }", "header `A`"),
            ("", "ready = { tcp = \":80\", headers = { A = \"b\" } }", "needs `http` or `https`"),
            ("", "env = { URL = \"db://{{ pod.env.PW }}\" }", "variable `PW`"),
        ] {
            let error = parse(top, container).unwrap_err();
            assert!(error.contains(cause), "{error}");
        }
    }
}
