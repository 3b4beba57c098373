//! `post_start` and `pre_stop`.

use super::{DAY_MS, container, duration, probe, security};
use crate::spec::fields::{Cx, Table};
use crate::spec::{Check, HOOKS_MAX, Hook, keys};

const ACTIONS: [&str; 4] = ["exec", "http", "https", "sleep"];

pub(super) fn hooks(cx: &mut Cx<'_>, container: &Table<'_, '_>, key: &str) -> Vec<Hook> {
    let section = if key == "pre_stop" { &keys::PRE_STOP } else { &keys::POST_START };
    let tables = container.tables(cx, key, section).unwrap_or_default();
    if let Some(extra) = tables.get(HOOKS_MAX) {
        cx.error(extra.span.clone(), format!("`{key}` has at most {HOOKS_MAX} hooks"));
    }
    tables.iter().map(|table| hook(cx, table)).collect()
}

fn hook(cx: &mut Cx<'_>, table: &Table<'_, '_>) -> Hook {
    let mut actions = ACTIONS.into_iter().filter(|key| table.get(key).is_some());
    let action = match (actions.next(), actions.next()) {
        (Some("sleep"), None) => None,
        (Some(kind), None) => probe::check(cx, table, kind),
        _ => {
            let message = format!(
                "each hook in {} expects one of `exec = [\"/program\"]`, `http = \":80/path\"`, \
                 `https` or `sleep = \"10s\"`",
                table.name
            );
            cx.error(table.span.clone(), message);
            None
        }
    };
    let of_command = ["user", "workdir", "env"].into_iter().find(|key| table.get(key).is_some());
    if let Some(key) = of_command.filter(|_| !matches!(action, Some(Check::Exec { .. }))) {
        cx.error(table.span.clone(), format!("`{key}` in {} needs `exec`", table.name));
    }
    Hook {
        action,
        sleep_ms: duration(cx, table, "sleep", 0, DAY_MS).unwrap_or(0),
        user: security::user(cx, table).unwrap_or_default(),
        workdir: table.read(cx, "workdir", container::workdir).unwrap_or_default(),
        env: table.map(cx, "env", container::env_value),
    }
}

#[cfg(test)]
mod tests {
    use crate::spec::demand::LIFECYCLE_LEVEL;
    use crate::spec::{Check, Demand, HOOKS_MAX, Spec};

    fn parse(line: &str) -> Result<Spec, String> {
        let text = format!("app = 'a'\n[[container]]\nname = 'c'\nimage = 'i'\n{line}\n");
        Spec::parse(&text, "a.toml").map_err(|errors| errors[0].to_string())
    }

    #[test]
    fn hooks_are_part_of_the_pod_and_need_nodes_that_run_them() {
        let spec = parse("pre_stop = [{ http = ':80/quit' }, { sleep = '5s' }]").unwrap();
        let [request, sleep] = &spec.containers[0].pre_stop[..] else { panic!("{spec:?}") };
        assert_eq!(request.action, Some(Check::Http { port: 80, path: "/quit".into() }));
        assert_eq!((&sleep.action, sleep.sleep_ms), (&None, 5_000));
        assert_eq!(spec.demands(), [Demand::Pods(LIFECYCLE_LEVEL)]);
        let lines = ["", "pre_stop = [{ sleep = '1s' }]", "post_start = [{ sleep = '1s' }]"];
        let [plain, stop, start] = lines.map(|line| parse(line).unwrap().template());
        assert!(plain != stop && stop != start && start != plain);
    }

    #[test]
    fn a_hook_has_exactly_one_action() {
        let many = |count| format!("pre_stop = [{}]", "{ sleep = '1s' }, ".repeat(count));
        parse(&many(HOOKS_MAX)).unwrap();
        for (line, message) in [
            ("pre_stop = [{}]", "expects one of"),
            ("post_start = [{ sleep = '1s', exec = ['a'] }]", "expects one of"),
            ("post_start = [{ exec = [] }]", "is empty"),
            ("pre_stop = [{ http = ':80/', user = 'root' }]", "`user` in `pre_stop` needs `exec`"),
            (
                "[[container]]\nname = 'i'\nimage = 'i'\nrole = 'init'\npre_stop = [{ sleep = '1s' }]",
                "only runs to completion",
            ),
            (&many(HOOKS_MAX + 1), "at most 16 hooks"),
        ] {
            let error = parse(line).unwrap_err();
            assert!(error.contains(message), "{line}: {error}");
        }
    }
}
