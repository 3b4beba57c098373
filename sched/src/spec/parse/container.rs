//! `[[container]]`.

use toml::Spanned;
use toml::de::DeValue;

use super::{
    DAY_MS, arguments, argv, devices, duration, hook, limits, name, path, plain, probe,
    refuse_command_line, required, security, size, values,
};
use crate::spec::fields::{At, Cx, Table, integer};
use crate::spec::{
    Backoff, CONTAINERS_MAX, Container, Kind, Log, MOUNTS_MAX, Mount, Restart, Role, Stdin, Stop,
    Tmpfs, ValueError, Volume, keys, template,
};

pub(super) fn containers(
    cx: &mut Cx<'_>,
    top: &Table<'_, '_>,
    kind: Kind,
    volumes: &[Volume],
) -> Vec<Container> {
    if top.get("container").is_none() {
        cx.error_help(
            0..0,
            "the spec has no `[[container]]`",
            "add a [[container]] with `name` and `image`",
        );
        return Vec::new();
    }
    let tables = top.tables(cx, "container", &keys::CONTAINER).unwrap_or_default();
    if let Some(extra) = tables.get(CONTAINERS_MAX) {
        cx.error(extra.span.clone(), format!("a pod has at most {CONTAINERS_MAX} containers"));
    }
    let retries = top.number(cx, "retries", 0, 1000).unwrap_or(3);
    let no_retry = exit_codes(cx, top);
    let deadline_ms = super::duration(cx, top, "deadline", 1000, 30 * super::DAY_MS);
    let mut list: Vec<Container> = Vec::new();
    for table in &tables {
        let Some(mut container) = container(cx, table) else { continue };
        if kind.is_work() {
            apply_job_restart(cx, table, &mut container, retries);
            (container.no_retry, container.deadline_ms) = (no_retry.clone(), deadline_ms);
        }
        if list.iter().any(|c| c.name == container.name) {
            let span = table.get("name").map_or(table.span.clone(), Spanned::span);
            cx.error(span, format!("two containers are named `{}`", container.name));
        }
        for (port_name, port) in &container.ports {
            let clash = |c: &&Container| c.ports.iter().any(|(n, p)| n == port_name || p == port);
            if let Some(other) = list.iter().find(clash) {
                let span = table.get("ports").map_or(table.span.clone(), Spanned::span);
                let message = format!(
                    "port `{port_name} = {port}` conflicts with a port of container `{}`: the \
                     containers of a pod share one network",
                    other.name
                );
                cx.error(span, message);
            }
        }
        known_volumes(cx, table, &container, volumes);
        list.push(container);
    }
    if !list.is_empty() && !list.iter().any(|c| c.role == Role::Main) {
        let help = "remove `role` from the pod's main container";
        cx.error_help(top.span.clone(), "none of the containers has the role `main`", help);
    }
    list
}

fn known_volumes(cx: &mut Cx<'_>, table: &Table<'_, '_>, of: &Container, volumes: &[Volume]) {
    let known: Vec<&str> = volumes.iter().map(|v| v.name.as_str()).collect();
    let span = || table.get("mounts").map_or(table.span.clone(), Spanned::span);
    for mount in of.mounts.iter().filter(|m| !known.contains(&m.volume.as_str())) {
        let message = format!("there is no volume named `{}`", mount.volume);
        let help = match crate::spec::diag::nearest(&mount.volume, &known) {
            Some(near) => format!("did you mean `{near}`?"),
            None => format!("add [[volume]] with name = \"{}\"", mount.volume),
        };
        cx.error_help(span(), message, help);
    }
    let values = of.secrets.iter().chain(&of.configs).filter_map(|g| g.path.as_ref());
    let paths = of.mounts.iter().map(|m| &m.path).chain(of.tmpfs.iter().map(|t| &t.path));
    let paths = paths.chain(values);
    let mut seen: Vec<&str> = Vec::new();
    for path in paths.map(|p| p.trim_end_matches('/')) {
        if seen.contains(&path) {
            cx.error(span(), format!("container `{}` has two mounts at `{path}`", of.name));
        }
        seen.push(path);
    }
}

/// Checks that each `{{ pod.env.NAME }}` has a secret or config behind it.
fn known_variables(cx: &mut Cx<'_>, table: &Table<'_, '_>, of: &Container) {
    let is_given = |name: &String| {
        of.secrets.iter().chain(&of.configs).any(|it| it.env.as_ref() == Some(name))
    };
    for name in of.inserted_variables().filter(|name| !is_given(name)) {
        let message =
            format!("no secret or config of container `{}` sets the variable `{name}`", of.name);
        let help = format!("add secrets = [{{ name = \"NAME\", env = \"{name}\" }}]");
        cx.refuse(table.span.clone(), message, help);
    }
}

fn container(cx: &mut Cx<'_>, table: &Table<'_, '_>) -> Option<Container> {
    let named = required(cx, table, "name").filter(|at| {
        let fine = name(&at.value);
        if !fine {
            cx.error(
                at.span.clone(),
                format!("`{}` is not a valid container name: use a-z, 0-9 and -", at.value),
            );
        }
        fine
    });
    let exec = exec(cx, table);
    let image = if table.get("exec").is_some() { None } else { image(cx, table) };
    let command = argv(cx, table, "command");
    let args = arguments(cx, table, "args");
    if let (Some([]), Some(value)) = (command.as_deref(), table.get("command"))
        && args.as_ref().is_none_or(Vec::is_empty)
    {
        let message =
            "`command` and `args` in [[container]] are both empty: there is no program to run";
        let help = "remove `command` to use the image's entrypoint, or name a program in `args`";
        cx.error_help(value.span(), message, help);
    }
    let memory_bytes = limits::memory(cx, table).or((cx.level < 1).then_some(128 << 20));
    let cpu_milli = limits::cpu(cx, table, "cpu").unwrap_or(100);
    let init = table.boolean(cx, "init");
    let container = Container {
        name: named.as_ref().map(|at| at.value.clone()).unwrap_or_default(),
        image: image.unwrap_or_default(),
        command,
        args,
        cpu_milli,
        memory_bytes,
        pids: table.number(cx, "pids", 1, 4_194_304).unwrap_or(1024),
        env: table.map(cx, "env", env_value),
        ports: table.map(cx, "ports", port_value),
        ready: probe::probe(cx, table, "ready"),
        ready_after_ms: duration(cx, table, "ready_after", 0, DAY_MS),
        stop: stop(cx, table),
        caps: security::caps(cx, table),
        user: security::user(cx, table),
        groups: security::groups(cx, table),
        workdir: table.read(cx, "workdir", workdir),
        read_only: table.boolean(cx, "read_only").unwrap_or(false),
        restart: restart(cx, table),
        retries: None,
        no_retry: Vec::new(),
        deadline_ms: None,
        role: role(cx, table),
        backoff: backoff(cx, table),
        live: probe::probe(cx, table, "live"),
        start: probe::probe(cx, table, "start"),
        primary: probe::probe(cx, table, "primary"),
        cpu_max_milli: limits::cpu_max(cx, table, cpu_milli),
        memory_high_bytes: limits::memory_high(cx, table, memory_bytes),
        // Negative values would put a pod before the node's own processes.
        oom_score_adj: table.number(cx, "oom_score_adj", 0, 1000),
        disk_bytes: limits::disk(cx, table),
        io: limits::io(cx, table),
        cpuset: limits::cpuset(cx, table),
        hugepages: limits::hugepages(cx, table),
        rlimits: limits::rlimits(cx, table),
        tmpfs: tmpfs(cx, table),
        mounts: mounts(cx, table),
        secrets: values::value_mounts(cx, table, "secrets"),
        configs: values::value_mounts(cx, table, "configs"),
        devices: devices::devices(cx, table),
        profile: security::profile(cx, table),
        seccomp: security::seccomp(cx, table),
        init: init.unwrap_or(true),
        init_stays: init == Some(true),
        exec,
        log: log(cx, table),
        stdin: stdin(cx, table),
        host_access: super::host_access::words(cx, table),
        standby: table.boolean(cx, "standby").unwrap_or(false),
        post_start: hook::hooks(cx, table, "post_start"),
        pre_stop: hook::hooks(cx, table, "pre_stop"),
    };
    known_variables(cx, table, &container);
    probe::fits_role(cx, table, &container);
    devices::check_container(cx, table, &container);
    let runs = !container.image.is_empty() || container.exec.is_some();
    (named.is_some() && runs).then_some(container)
}

fn image(cx: &mut Cx<'_>, table: &Table<'_, '_>) -> Option<String> {
    let at = required(cx, table, "image")?;
    let fine =
        |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.' | '/' | ':' | '@');
    let dots = at.value.split('/').any(|part| part.is_empty() || part == "." || part == "..");
    let text = &at.value;
    if text.is_empty() || text.len() > 255 || !text.chars().all(fine) || dots {
        cx.error(at.span, format!("`{text}` is not a valid image reference"));
        return None;
    }
    Some(at.value)
}

/// A program of the host, absolute, and its arguments: instead of an image.
fn exec(cx: &mut Cx<'_>, table: &Table<'_, '_>) -> Option<Vec<String>> {
    let argv = arguments(cx, table, "exec")?;
    let span = table.get("exec").map_or(table.span.clone(), Spanned::span);
    let Some(program) = argv.first() else {
        cx.error(
            span,
            "`exec` in [[container]] is empty; write exec = [\"/usr/bin/rsync\", \"--daemon\"]",
        );
        return None;
    };
    if let Err(message) = path(program) {
        cx.error(span.clone(), format!("`exec` in [[container]]: {message}"));
    } else {
        refuse_command_line(cx, table, "exec", &argv);
    }
    for other in ["image", "command", "args", "init", "disk"] {
        if let Some(value) = table.get(other) {
            let message = format!(
                "`{other}` cannot be combined with `exec`, which runs a program of the host"
            );
            cx.error(value.span(), message);
        }
    }
    Some(argv)
}

fn role(cx: &mut Cx<'_>, table: &Table<'_, '_>) -> Role {
    let words = [("main", Role::Main), ("init", Role::Init), ("sidecar", Role::Sidecar)];
    table.word(cx, "role", &words, &[]).unwrap_or_default()
}

/// `no_retry`: exit codes that mean a retry would fail too.
fn exit_codes(cx: &mut Cx<'_>, top: &Table<'_, '_>) -> Vec<u8> {
    let Some(value) = top.get("no_retry") else { return Vec::new() };
    let items = value.get_ref().as_array();
    let code = |item: &Spanned<DeValue<'_>>| {
        crate::spec::fields::integer(item.get_ref())
            .and_then(|n| u8::try_from(n).ok())
            .filter(|n| *n > 0)
    };
    let codes = items.and_then(|list| list.iter().map(code).collect::<Option<Vec<u8>>>());
    codes.unwrap_or_else(|| {
        let help = "write no_retry = [2, 78]; for a container killed by signal N, list 128 + N";
        cx.error_help(value.span(), "`no_retry` expects a list of exit codes, 1 to 255", help);
        Vec::new()
    })
}

/// A job's containers restart only after a failure, at most `retries` times.
fn apply_job_restart(
    cx: &mut Cx<'_>,
    table: &Table<'_, '_>,
    container: &mut Container,
    retries: u32,
) {
    container.retries = Some(retries);
    match table.get("restart") {
        None => container.restart = Restart::OnFailure,
        Some(value) if container.restart == Restart::Always && container.role == Role::Main => {
            let help = "use restart = \"on-failure\" (up to `retries` times) or \"never\"";
            cx.error_help(
                value.span(),
                "a job cannot have `restart = \"always\"`: it would never complete",
                help,
            );
        }
        Some(_) => {}
    }
}

/// For an init container `always` acts as `on-failure`; otherwise the pod would never start.
fn restart(cx: &mut Cx<'_>, table: &Table<'_, '_>) -> Restart {
    let words = [
        ("always", Restart::Always),
        ("on-failure", Restart::OnFailure),
        ("never", Restart::Never),
        // Docker's names.
        ("unless-stopped", Restart::Always),
        ("no", Restart::Never),
    ];
    table.word(cx, "restart", &words, &[]).unwrap_or_default()
}

fn stdin(cx: &mut Cx<'_>, table: &Table<'_, '_>) -> Stdin {
    let words = [("none", Stdin::None), ("pipe", Stdin::Pipe), ("terminal", Stdin::Terminal)];
    table.word(cx, "stdin", &words, &[]).unwrap_or_default()
}

fn backoff(cx: &mut Cx<'_>, table: &Table<'_, '_>) -> Backoff {
    let default = Backoff::default();
    let Some(table) = table.table(cx, "backoff", &keys::BACKOFF) else { return default };
    let backoff = Backoff {
        first_ms: duration(cx, &table, "first", 10, 3_600_000).unwrap_or(default.first_ms),
        max_ms: duration(cx, &table, "max", 10, DAY_MS).unwrap_or(default.max_ms),
        reset_ms: duration(cx, &table, "reset", 0, DAY_MS).unwrap_or(default.reset_ms),
    };
    if backoff.first_ms > backoff.max_ms {
        let message = format!(
            "`backoff`: first ({}ms) is longer than max ({}ms)",
            backoff.first_ms, backoff.max_ms
        );
        cx.error(table.span.clone(), message);
    }
    backoff
}

fn stop(cx: &mut Cx<'_>, table: &Table<'_, '_>) -> Stop {
    let default = Stop { signal: None, grace_ms: 10_000 };
    let Some(stop) = table.table(cx, "stop", &keys::STOP) else {
        return default;
    };
    let signal = stop.read(cx, "signal", signal);
    let grace_ms = duration(cx, &stop, "grace", 0, DAY_MS).unwrap_or(default.grace_ms);
    Stop { signal, grace_ms }
}

/// A signal's name without `SIG`, or its number. Only capitals pass: the text is part of the
/// template, and older nodes accept no other spelling.
pub(super) fn signal(text: &str) -> Result<String, ValueError> {
    let upper = text.trim().to_uppercase();
    match abi::signal::number(text) {
        Some(_) if upper == text => Ok(text.strip_prefix("SIG").unwrap_or(text).to_owned()),
        Some(_) => Err(ValueError::SignalCase { text: text.to_owned(), upper }),
        None => Err(ValueError::Signal(text.to_owned())),
    }
}

pub(super) fn workdir(text: &str) -> Result<String, ValueError> {
    let fine = text.starts_with('/') && text.len() <= super::STRING_MAX && !text.contains('\0');
    fine.then(|| text.to_owned()).ok_or_else(|| ValueError::Workdir(text.to_owned()))
}

fn tmpfs(cx: &mut Cx<'_>, table: &Table<'_, '_>) -> Vec<Tmpfs> {
    let tables = table.tables(cx, "tmpfs", &keys::TMPFS).unwrap_or_default();
    too_many(cx, "tmpfs mounts", &tables, MOUNTS_MAX);
    let mut list = Vec::new();
    for at in &tables {
        let size_bytes = size(cx, at, "size", 4096..=1 << 46).unwrap_or(64 << 20);
        let mode = at.read(cx, "mode", |text| {
            let mode = u32::from_str_radix(text, 8).ok().filter(|m| *m <= 0o7777);
            mode.ok_or_else(|| ValueError::Mode {
                text: text.to_owned(),
                examples: "`1777` or `0755`",
            })
        });
        if required(cx, at, "path").is_some()
            && let Some(path) = at.read(cx, "path", path)
        {
            let noexec = at.boolean(cx, "noexec").unwrap_or(false);
            list.push(Tmpfs { path, size_bytes, mode: mode.unwrap_or(0o1777), noexec });
        }
    }
    list
}

fn mounts(cx: &mut Cx<'_>, table: &Table<'_, '_>) -> Vec<Mount> {
    let tables = table.tables(cx, "mounts", &keys::MOUNTS).unwrap_or_default();
    too_many(cx, "volume mounts", &tables, MOUNTS_MAX);
    let mut list = Vec::new();
    for at in &tables {
        let volume = required(cx, at, "volume");
        let read_only = at.boolean(cx, "read_only").unwrap_or(false);
        let path = match required(cx, at, "path") {
            Some(_) => at.read(cx, "path", path),
            None => None,
        };
        let subpath = at.read(cx, "subpath", subpath).flatten();
        if let (Some(volume), Some(path)) = (volume, path) {
            list.push(Mount { volume: volume.value, path, read_only, subpath });
        }
    }
    list
}

/// A path in a volume, without `.` and empty segments; `None` for the volume's root.
fn subpath(text: &str) -> Result<Option<String>, ValueError> {
    /// The kernel's `NAME_MAX`.
    const SEGMENT_MAX: usize = 255;
    let segments: Vec<&str> = text.split('/').filter(|part| !matches!(*part, "" | ".")).collect();
    let is_long = text.len() >= super::STRING_MAX || segments.iter().any(|s| s.len() > SEGMENT_MAX);
    if is_long || text.contains('\0') {
        Err(ValueError::SubpathBytes)
    } else if segments.contains(&"..") {
        Err(ValueError::SubpathParent(text.to_owned()))
    } else if text.starts_with('/') {
        Err(ValueError::SubpathAbsolute(text.to_owned()))
    } else {
        Ok((!segments.is_empty()).then(|| segments.join("/")))
    }
}

/// The message names no key, because a converted file has others.
pub(super) fn too_many(cx: &mut Cx<'_>, what: &str, tables: &[Table<'_, '_>], max: usize) {
    if let Some(extra) = tables.get(max) {
        let message = format!("a container can have at most {max} {what}, not {}", tables.len());
        cx.error(extra.span.clone(), message);
    }
}

fn log(cx: &mut Cx<'_>, table: &Table<'_, '_>) -> Log {
    let default = Log::default();
    let Some(table) = table.table(cx, "log", &keys::LOG) else {
        return default;
    };
    Log {
        size_bytes: size(cx, &table, "size", 64 << 10..=1 << 30).unwrap_or(default.size_bytes),
        files: table.number(cx, "files", 1, 100).unwrap_or(default.files),
        rate_bytes_per_s: size(cx, &table, "rate", 1024..=1 << 40),
    }
}

pub(super) fn env_value(
    cx: &mut Cx<'_>,
    key: &str,
    value: &Spanned<DeValue<'_>>,
) -> Option<String> {
    let fine_key = !key.is_empty() && !key.contains(['=', '\0']) && key.len() <= 255;
    if !fine_key {
        cx.error(value.span(), format!("`{key}` is not a valid environment variable name"));
    }
    // TOML booleans and integers are taken as written: people expect `DEBUG = 1` to work.
    let text = match value.get_ref() {
        DeValue::String(s) => s.to_string(),
        DeValue::Integer(n) if n.radix() == 10 => match integer(value.get_ref()) {
            Some(n) => n.to_string(),
            None => n.as_str().replace(['_', '+'], ""),
        },
        DeValue::Integer(_) => {
            let number = integer(value.get_ref()).unwrap_or_default();
            let written = cx.text.get(value.span()).unwrap_or_default();
            // 0o644 is TOML's way to write what programs read as 0644.
            let written =
                written.strip_prefix("0o").map_or(written.to_owned(), |n| format!("0{n}"));
            let message = format!(
                "environment variable `{key}` would be converted to the decimal number {number}"
            );
            let help = format!("quote the value to keep it as written: {key} = \"{written}\"");
            cx.refuse(value.span(), message, help);
            integer(value.get_ref())?.to_string()
        }
        DeValue::Boolean(b) => b.to_string(),
        _ => {
            let message = format!("environment variable `{key}` expects a string");
            match cx.text.get(value.span()).filter(|text| !text.starts_with(['[', '{'])) {
                Some(text) => {
                    let help = format!("{key} = \"{text}\"");
                    cx.error_help(value.span(), message, help);
                }
                None => cx.error(value.span(), message),
            }
            return None;
        }
    };
    if let Err(error) = template::check(&text) {
        let message = error.to_string();
        let secret = text.contains("{{ secret.") || text.contains("{{secret.");
        if secret {
            let help = "pass a secret as an environment variable with secrets = [{ name = \"db\", env = \
                 \"PASSWORD\" }]";
            cx.error_help(value.span(), message, help);
        } else {
            cx.error(value.span(), message);
        }
        return None;
    }
    let at = At { value: text, span: value.span() };
    plain(cx, "env", &at).then_some(at.value)
}

fn port_value(cx: &mut Cx<'_>, key: &str, value: &Spanned<DeValue<'_>>) -> Option<u16> {
    if !name(key) {
        cx.error(value.span(), format!("`{key}` is not a valid port name: use a-z, 0-9 and -"));
    }
    let port = integer(value.get_ref()).and_then(|n| u16::try_from(n).ok()).filter(|p| *p > 0);
    if port.is_none() {
        cx.error(value.span(), format!("port `{key}` expects a number from 1 to 65535"));
    }
    port
}
