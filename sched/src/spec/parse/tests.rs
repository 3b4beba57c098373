//! Input in the style of other tools is either accepted as meant or refused with a hint.

use crate::spec::defaults::LEVEL;
use crate::spec::{Allow, Spec};

const BASE: &str = "app = \"a\"\n[[container]]\nname = \"c\"\nimage = \"i:1\"\n";

#[track_caller]
fn refused(text: &str, message: &str, help: &str) {
    let found = Spec::parse(text, "a.toml").expect_err(text);
    let shown = found[0].to_string();
    assert!(
        found.len() == 1 && shown.contains(message) && shown.contains(help),
        "{text}\n{found:#?}"
    );
}

#[track_caller]
fn with(lines: &str) -> Spec {
    let text = format!("{BASE}{lines}");
    let spec = Spec::parse(&text, "a.toml").unwrap_or_else(|found| panic!("{}", found[0]));
    assert_eq!(Spec::read_stored(&text).as_ref(), Ok(&spec));
    spec
}

/// The lines are refused in a file, but still read from a submission.
#[track_caller]
fn refused_in_files_only(lines: &str, message: &str, help: &str) {
    refused(&format!("{BASE}{lines}"), message, help);
    let text = format!("{BASE}{lines}");
    let stored = Spec::read_stored(&text);
    assert!(stored.is_ok(), "{lines}\n{stored:#?}");
    assert_eq!(Spec::read_submitted(&text, LEVEL), stored, "stopped and started as it is");
}

#[test]
fn lines_below_a_header_are_not_swallowed_as_variables() {
    let help = "move the line above [container.env]";
    refused_in_files_only(
        "[container.env]\nA = \"1\"\nmemory = \"1Gi\"",
        "`memory` is below [container.env]",
        help,
    );
    refused_in_files_only(
        "[container.env]\nrestart = \"never\"",
        "the `restart` key of [[container]]",
        help,
    );
    refused_in_files_only(
        "[container.env]\nreplicas = 3",
        "the `replicas` key of the spec",
        "above all tables",
    );
    refused_in_files_only(
        "[container.ports]\nhttp = 80\npids = 300",
        "`pids` is below",
        "\"pids\"",
    );
    refused_in_files_only(
        "[labels]\ntier = \"x\"\ndrain = \"5s\"",
        "`drain` is below [labels]",
        "above all",
    );
    let env = &with("[container.env]\n\"memory\" = \"1Gi\"\nhttp_proxy = \"x\"\nname = \"n\"\nlog = \"info\"\nzone = \"eu\"").containers[0].env;
    assert_eq!(env.len(), 5);
    assert_eq!(with("env = { memory = \"1Gi\" }").containers[0].env["memory"], "1Gi");
}

#[test]
fn misplaced_keys_get_a_hint_to_their_table() {
    refused(&format!("{BASE}replicas = 3"), "unknown key `replicas`", "above all tables");
    refused(
        &format!("memory = \"1Gi\"\n{BASE}"),
        "unknown key `memory`",
        "belongs in [[container]]",
    );
}

#[test]
fn conditions_that_no_app_can_meet_are_refused() {
    for (entry, help) in [
        ("shop/web", "`app == web and namespace == shop`"),
        ("app == shop/web", "`app == web and namespace == shop`"),
        ("app == Web", "`app == web`"),
        ("all", "leave the list out"),
        ("nobody", "[]"),
        ("api.example.com", "write the host's address"),
        ("localhost on 80", "write the host's address"),
        ("10.0.0.0-10.0.0.9", "\"10.0.0.0/29\", \"10.0.0.8/31\""),
        ("0.0.0.0", "0.0.0.0/0"),
        ("10.0.0", "192.0.2.0/24"),
    ] {
        refused_in_files_only(&format!("[allow]\nfrom = [\"{entry}\"]"), "", help);
        refused_in_files_only(&format!("[allow]\nto = [\"{entry}\"]"), "", help);
        let rules = format!("from = [\"{entry}\"]");
        assert!(Allow::parse(&rules).is_err() && Allow::read(&rules).is_ok(), "{entry}");
    }
    for entry in [
        "web",
        "app",
        "namespace",
        "example.com/tier",
        "com.example.team",
        "traefik.enable",
        "app in [a, b]",
        "10.0.0.9",
    ] {
        with(&format!("[allow]\nfrom = [\"{entry}\"]"));
    }
    let own = BASE.replace("\"a\"\n", "\"a\"\nlabels = { \"shop/web\" = \"1\" }\n");
    assert!(Spec::parse(&format!("{own}[allow]\nfrom = [\"shop/web\"]"), "a").is_ok());
    refused(
        "app = \"a\"\n[service]\napps = [\"shop/db\"]",
        "",
        "`app == db and namespace == shop`",
    );
}

#[test]
fn conditions_that_no_node_can_meet_are_refused() {
    for (entry, help) in
        [("n1.example.com", "node == n1.example.com"), ("10.0.0.1", "node == n1"), ("all", "leave")]
    {
        refused_in_files_only(&format!("[[publish]]\nport = 80\nnodes = [\"{entry}\"]"), "", help);
        refused_in_files_only(&format!("[place]\nrequire = [\"{entry}\"]"), "", help);
    }
    with("[place]\nrequire = [\"gpu\", \"topology.example.com/zone\"]");
}

#[test]
fn numbers_in_variables_stay_as_written() {
    refused_in_files_only("env = { MODE = 0o644 }", "decimal number 420", "MODE = \"0644\"");
    refused_in_files_only("env = { MASK = 0xff }", "decimal number 255", "MASK = \"0xff\"");
    refused(&format!("{BASE}env = {{ VERSION = 1.10 }}"), "expects a string", "VERSION = \"1.10\"");
    let digits = "115792089237316195423570985008687907853269984665640564039457584007913129639935";
    let env = &with(&format!("env = {{ WEI = {digits}, N = 1_000 }}")).containers[0].env;
    assert_eq!((&*env["WEI"], &*env["N"]), (digits, "1000"));
}

#[test]
fn labels_that_are_overwritten_are_refused() {
    for label in ["app = \"front\"", "namespace = \"shop\""] {
        let text = format!("labels = {{ {label} }}\n{BASE}");
        refused(&text, "cannot be changed", "use another label name");
        assert!(Spec::read_stored(&text).is_ok());
    }
    assert!(Spec::parse(&format!("labels = {{ app = \"a\" }}\n{BASE}"), "a").is_ok());
}

#[test]
fn text_without_quotes_is_named() {
    for (line, message, help) in [
        ("image = nginx", "`nginx` has no quotes", "image = \"nginx\""),
        ("image = traefik # web", "`traefik` has no quotes", "image = \"traefik\""),
        ("image = influxdb:2.7", "`influxdb:2.7` has no quotes", "image = \"influxdb:2.7\""),
        ("memory = 512Mi", "`512Mi` has no quotes", "memory = \"512Mi\""),
        ("env = { MODE = 0644 }", "`0644` has no quotes", "\"0644\""),
        ("args = [web, db]", "`web` has no quotes", "\"web\""),
        ("init = True", "`True` has no quotes", "init = true"),
        ("image = `nginx`", "has no quotes", "image = \"nginx\""),
        ("image = \"nginx\"\n```", "Markdown", "delete the line"),
        ("image = \"nginx\"\rinit = false", "carriage return", "Unix (LF) or Windows"),
        ("image: nginx", "not `:`", "image = \"nginx\""),
        ("image = \"nginx\";", "must not end with `;`", "delete that character"),
        ("workdir = \"C:\\data\"", "backslash", "single quotes"),
        ("image = \u{201c}nginx\u{201d}", "U+201C: a typographic quotation mark", "write `\"`"),
        ("image = \"nginx\u{201d}", "U+201D: a typographic quotation mark", "write `\"`"),
        ("image =\u{a0}\"nginx\"", "U+00A0: a non-ASCII space", "a plain space"),
        ("\u{200b}image = \"nginx\"", "U+200B: an invisible character", "delete the"),
    ] {
        refused(&format!("app = \"a\"\n[[container]]\nname = \"c\"\n{line}\n"), message, help);
    }
    with("env = { SAY = \"\u{201c}hello\u{201d}\u{a0}world\" }");
}

#[test]
fn values_of_other_tools_get_a_rewritten_hint() {
    for (line, help) in [
        ("tmpfs = \"/tmp\"", "tmpfs = [{ path = \"/tmp\" }]"),
        ("tmpfs = [\"/run\"]", "tmpfs = [{ path = \"/run\" }]"),
        ("mounts = \"a:/b:ro\"", "mounts = [{ volume = \"a\", path = \"/b\", read_only = true }]"),
        ("secrets = [\"db\"]", "secrets = [{ name = \"db\" }]"),
        ("command = \"nginx -g\"", "command = [\"nginx\", \"-g\"]"),
        ("env = [\"A=b\"]", "env = { A = \"b\" }"),
        ("memory = 256", "memory = \"256Mi\""),
        ("memory = \"1,5Gi\"", "`1.5Gi`"),
        ("pids = \"3 hundred\"", "a whole number"),
        ("[[publish]]\nport = 80\n[update]\nwatch = \"1000h\"", "between 0ms and 24h"),
    ] {
        refused(&format!("{BASE}{line}"), "", help);
    }
    refused(
        &format!("publish = [\"8080:80/udp\"]\n{BASE}"),
        "",
        "{ port = 8080, to = 80, protocol = \"udp\" }",
    );
    refused(
        &format!("hosts = {{ \"10.0.0.9\" = \"db\" }}\n{BASE}"),
        "the name first",
        "hosts = { \"db\" = \"10.0.0.9\" }",
    );
    assert!(Spec::parse(&format!("kind = \"job\"\ndeadline = \"1d\"\n{BASE}"), "a").is_ok());
}

/// As Docker, Compose and Kubernetes write them.
#[test]
fn unambiguous_spellings_of_numbers_sizes_durations_and_booleans_parse() {
    for (spellings, key) in [
        (
            &["\"512Mi\"", "\"512m\"", "\"0.5g\"", "\"512 MiB\"", "536870912", "\"536870912\""][..],
            "memory",
        ),
        (&["0.5", "\"0.5\"", "\".5\"", "\"500m\""], "cpu"),
        (&["300", "\"300\""], "pids"),
        (&["true", "\"true\"", "\"yes\"", "\"On\""], "read_only"),
        (
            &["\"90s\"", "90", "\"90\"", "\"1m30s\"", "\"1.5m\"", "90.0", "\"90 seconds\""],
            "ready_after",
        ),
    ] {
        let all: Vec<Spec> =
            spellings.iter().map(|text| with(&format!("{key} = {text}"))).collect();
        assert!(all.iter().all(|spec| *spec == all[0]), "{key}: {all:#?}");
        assert_ne!(all[0], with(""), "{key} does something");
    }
}

#[test]
fn names_in_arguments_are_checked_and_templates_of_programs_stay() {
    for key in ["args", "command"] {
        refused_in_files_only(
            &format!("{key} = [\"a\", \"{{{{ pod.address }}}}\"]"),
            "invalid placeholder in",
            "pod.ip",
        );
        with(&format!("{key} = [\"a\", \"{{{{ pod.ip }}}}\", \"{{{{ .Names }}}}\", \"{{{{\"]"));
    }
    refused_in_files_only(
        "ready = { exec = [\"a\", \"{{ node.ip }}\"] }",
        "invalid placeholder in `exec`",
        "pod.ip",
    );
    let copy = "[[volume]]\nname = \"d\"\nkind = \"local\"\nsize = \"1Gi\"\ncopy = { every = \"1d\", run = ";
    refused_in_files_only(
        &format!("{copy}[\"a\", \"{{{{ pod.ip }}}}\"] }}"),
        "not in `run`",
        "$QUELEA_POD_IP",
    );
    refused_in_files_only(
        &format!("{copy}[\"pg_dumpall -f x\"] }}"),
        "looks like a whole command line",
        "\"pg_dumpall\", \"-f\"",
    );
}

#[test]
fn command_lines_in_place_of_programs_are_refused() {
    for (probe, help) in [
        ("[\"CMD-SHELL\", \"pg_isready -U x\"]", "exec = [\"sh\", \"-c\", \"pg_isready -U x\"]"),
        ("[\"CMD\", \"curl\", \"-f\"]", "exec = [\"curl\", \"-f\"]"),
        ("[\"NONE\"]", "to disable the probe, remove it"),
        ("[\"pg_isready -U x\"]", "exec = [\"pg_isready\", \"-U\", \"x\"]"),
        ("[\"/bin/check -q\"]", "exec = [\"/bin/check\", \"-q\"]"),
        ("[\"curl -f\", \"localhost\"]", "exec = [\"curl\", \"-f\", \"localhost\"]"),
        ("[\"a || exit 1\"]", "exec = [\"sh\", \"-c\", \"a || exit 1\"]"),
    ] {
        refused_in_files_only(&format!("ready = {{ exec = {probe} }}"), "", help);
    }
    refused_in_files_only(
        "command = [\"nginx -g\"]",
        "looks like a whole command line",
        "command = [\"nginx\", \"-g\"]",
    );
    with("ready = { exec = [\"/opt/my check\"] }\nargs = [\"one argument\"]");
}

#[test]
fn large_specs_parse_from_level_1() {
    // Jitsi's Compose file has 174 variables, GitLab's one long one; secrets of Compose files have
    // underscores.
    let many: String = (0..512).map(|n| format!("V{n} = \"{n}\"\n")).collect();
    let long = format!("args = [\"{}\"]", "x".repeat(60_000));
    for (lines, message) in [
        (format!("[container.env]\n{many}"), "512 entries; at most 128 are allowed"),
        (long, "the spec has 60"),
        (format!("env = {{ A = \"{}\" }}", "x".repeat(5_000)), "at most 4096 bytes"),
        ("secrets = [{ name = \"db_password\" }, { name = \"DB.pw\" }]".into(), "a-z, 0-9, -"),
    ] {
        with(&lines);
        let text = format!("{BASE}{lines}");
        let refused = Spec::read_submitted(&text, 0).unwrap_err()[0].to_string();
        assert!(refused.contains(message) && refused.contains("are upgraded"), "{refused}");
    }
    refused(
        &format!("{BASE}[container.env]\n{many}MORE = 1"),
        "513 entries; at most 512 are allowed",
        "",
    );
    refused(
        &format!("{BASE}configs = [{{ name = \"../x\" }}]"),
        "`../x` is not a valid secret or config name",
        "",
    );
}

#[test]
fn an_empty_command_leaves_the_arguments_alone() {
    let spec = with("command = []\nargs = [\"/bin/echo\", \"hi\"]");
    let container = &spec.containers[0];
    assert_eq!(container.command.as_deref(), Some(&[][..]));
    assert_eq!(container.args.as_ref().map(Vec::len), Some(2));
    refused(&format!("{BASE}command = []"), "no program to run", "name a program in `args`");
}

#[test]
fn explicit_init_is_kept() {
    let init = |line: &str| {
        let spec = with(line);
        (spec.containers[0].init, spec.containers[0].init_stays)
    };
    assert_eq!(
        [init(""), init("init = true"), init("init = false")],
        [(true, false), (true, true), (false, false)]
    );
}

#[test]
fn a_host_name_is_published_with_its_certificate() {
    let spec = with(
        "[[publish]]\nhost = [\"Shop.Example.com\", \"*.example.com\"]\npath = \"/api/\"\nto = 8080\ntls = \"secret:shop\"",
    );
    let web = spec.publish[0].web.clone().unwrap();
    assert_eq!(
        (web.hosts, &*web.path),
        (vec!["shop.example.com".into(), "*.example.com".into()], "/api")
    );
    assert!(web.redirect && spec.publish[0].to == 8080);
    let plain = with("[[publish]]\nhost = \"localhost\"\nto = 80\ntls = \"none\"");
    assert!(!plain.publish[0].web.as_ref().unwrap().redirect);
    for (host, help) in [
        ("https://shop.example.com/", "host = \"shop.example.com\""),
        ("shop.example.com:443", "leave the port out"),
        ("shop.example.com/api", "path ="),
        ("10.0.0.1", "port = 80"),
        ("a.*.com", "first label"),
        ("*.localhost", "list each host"),
        ("b\u{fc}cher.de", "xn--"),
        ("-a.com", "shop.example.com"),
        ("a..com", "shop.example.com"),
    ] {
        let line = format!("[[publish]]\nhost = \"{host}\"\nto = 80\ntls = \"internal\"");
        refused(&format!("{BASE}{line}"), "is not a valid host name", help);
    }
    for (lines, message, help) in [
        ("host = \"a.de\"\nto = 80\nclient_ca = \"ca.pem\"", "config:NAME", ""),
        ("host = \"a.de\"\nto = 80\ntls = \"yes\"", "cannot be `yes`", "secret:NAME"),
        ("host = \"a.de\"\ntls = \"none\"", "`to` is missing", "to = 8080"),
        (
            "host = \"a.de\"\nto = 80\ntls = \"none\"\nport = 80",
            "443 and 80",
            "use `to` for the port",
        ),
        ("port = 80\ntls = \"internal\"", "needs `host`", "host ="),
        ("host = \"a.de\"\nto = 80\ntls = \"none\"\npath = \"api\"", "\"/api\"", ""),
        ("host = \"a.de\"\nto = 80\ntls = \"none\"\npath = \"/a/../b\"", "`..`", ""),
        ("host = \"a.de\"\nto = 80\ntls = \"none\"\nredirect = true", "needs HTTPS", ""),
    ] {
        refused(&format!("{BASE}[[publish]]\n{lines}"), message, help);
    }
    let two = |second: &str| {
        let first = "[[publish]]\nhost = \"a.de\"\nto = 80\ntls = \"internal\"\n";
        Spec::parse(&format!("{BASE}{first}[[publish]]\n{second}"), "a")
    };
    assert!(two("host = \"a.de\"\npath = \"/api\"\nto = 81\ntls = \"internal\"").is_ok());
    assert!(two("host = \"a.de\"\nto = 81\ntls = \"internal\"").is_err(), "the same twice");
    assert!(two("port = 443").is_err(), "the ingress has that port");
    assert!(two("port = 443\nprotocol = \"udp\"").is_ok());
}
