//! The `quelead` binary. Its first argument, or the name it is called by, selects the role.
//!
//! ```text
//! quelead agent [--config FILE]     the node's agent
//! quelead init [--config FILE]      PID 1: of a machine, or of a namespace of `quelea dev`
//! quelead join INVITE NODE...       makes this machine a node
//! quelead clean [--config FILE]     removes a stopped node's pods, mounts and links
//! quelead install DIR               installs a node on this machine's disks
//! quelead netboot                   boots other machines; started by the agent only
//! quelead shim ID                   one pod; started by the agent only
//! quelead hold                      keeps the pods' cgroup; started by quelea-pods.service only
//! quelead overlay                   carries the pods' packets; started by the agent only
//! quelead ingress                   the HTTPS proxy for apps; started by the agent only
//! quelead exchange                  the gossip with one other site; started by the agent only
//! quelead probe                     sends test packets; started by `quelea` only
//! ```
//!
//! As `/init` of a machine it is `quelead init`, whatever its arguments.

use std::ffi::OsString;
use std::path::PathBuf;
use std::process::ExitCode;

use agent::features::{BootServer, Gateway, Ingress, Storage, has};
use client::printable::printable;

/// Keeps glibc's resolver out of the program. A static one cannot load its plug-ins, so names go
/// to `quelea_http::dns`. Only chitchat refers to it, and is given no names.
#[allow(unsafe_code)]
mod no_libc_resolver {
    use std::ffi::{c_char, c_int};

    use nix::libc::{EAI_FAIL, addrinfo};

    // SAFETY: it has libc's signature, and touches none of the pointers.
    #[unsafe(no_mangle)]
    extern "C" fn getaddrinfo(
        _: *const c_char,
        _: *const c_char,
        _: *const addrinfo,
        _: *mut *mut addrinfo,
    ) -> c_int {
        EAI_FAIL
    }

    // SAFETY: it has libc's signature, and no list is ever returned.
    #[unsafe(no_mangle)]
    extern "C" fn freeaddrinfo(_: *mut addrinfo) {}
}

const USAGE: &str = "\
usage: quelead agent [--config FILE] [--maintenance] [--reason TEXT]
                                        run this node's agent (default FILE: /etc/quelea/node.toml);
                                        with --maintenance run no pods and wait for an operator
       quelead agent --stranger [--config FILE]
                                        without a configuration: wait to be adopted by an operator
       quelead init [--config FILE] [--namespace]
                                        run as PID 1 and keep the agent running
       quelead join INVITE KEY@ADDRESS...
                                        join this machine to a flock; `quelea node invite` prints the command
       quelead clean [--config FILE]    remove the pods, mounts and network interfaces of a stopped node
       quelead install DIR [--disk SERIAL]... [--wipe]
                                        install DIR/boot and DIR/node on blank disks, or erase the named
                                        ones; `quelea node install --ssh` runs this in a rescue system
       quelead --version | --help

SIGTERM stops the agent gracefully: its pods keep running, and the next agent takes them over.
`quelea up` installs the agent as a systemd service. A minimal unit of your own:

    [Unit]
    StartLimitIntervalSec=0
    [Service]
    ExecStart=/usr/local/bin/quelead agent
    Restart=always

Settings that give a unit a mount namespace (PrivateTmp=, ProtectHome=, ...) keep the agent from starting:
after a restart it would not see the mounts of running containers.
";

fn main() -> ExitCode {
    client::sys::forbid_backtraces();
    client::version::set_commit(commit::short!());
    // These roles come first: anything that runs before them costs memory in every pod.
    let all: Vec<OsString> = std::env::args_os().collect();
    if let Some(role) = all.get(1).and_then(|role| role.to_str()) {
        containers::crash::record_helper(role, client::version::text());
    }
    if all.get(1).is_some_and(|role| role == "shim") {
        return code(containers::shim::main());
    }
    if all.get(1).is_some_and(|role| role == containers::cgroup::holder::ROLE) {
        return code(containers::cgroup::holder::main());
    }
    if all.get(1).is_some_and(|role| role == agent::overlay::ROLE) {
        return code(agent::overlay::main(all.get(2).map(std::path::Path::new)));
    }
    if has(Ingress) && all.get(1).is_some_and(|role| role == "ingress") {
        return code(listeners::main());
    }
    if all.get(1).is_some_and(|role| role == agent::decompressor::ROLE) {
        return code(agent::decompressor::main());
    }
    if all.get(1).is_some_and(|role| role == agent::copier::ROLE) {
        return code(agent::copier::main());
    }
    if all.get(1).is_some_and(|role| role == agent::debugger::ROLE) {
        return code(agent::debugger::main());
    }
    if all.get(1).is_some_and(|role| role == agent::prober::ROLE) {
        return code(agent::prober::main());
    }
    if has(Storage) && all.get(1).is_some_and(|role| role == mounter::ROLE) {
        return code(mounter::main());
    }
    if has(Gateway) && all.get(1).is_some_and(|role| role == agent::gateway::process::ROLE) {
        return code(agent::gateway::process::main());
    }
    if has(BootServer) && all.get(1).is_some_and(|role| role == agent::machine::peer_server::ROLE) {
        return code(agent::machine::peer_server::main());
    }
    if all.first().is_some_and(|name| name == initd::machine::SHUTDOWN_HOOK) {
        let saved = installer::carry::run(&setup::config::NodeFile::default().state);
        return code(i32::from(saved.inspect_err(|error| eprintln!("quelead: {error}")).is_err()));
    }
    if all.first().is_some_and(|name| name == initd::machine::disk::encrypted::UNLOCKER) {
        return finish(agent::stranger::unlock::run().map(|()| String::new()));
    }
    // `modprobe`, `poweroff`, `reboot`: by the name it is called by.
    if let Some(status) = initd::machine::personality(all.iter().map(OsString::as_os_str)) {
        return code(status);
    }
    let mut args = all.into_iter().skip(1);
    let mut role = args.next();
    if std::process::id() == 1 && role.as_deref().is_none_or(|role| role != "init") {
        // The kernel passes PID 1 the words of its command line that it does not know.
        role = Some("init".into());
        args.by_ref().for_each(drop);
    }
    match parse(role, args) {
        Ok(role) => run(role),
        Err(error) => {
            eprintln!("quelead: {error}\n{USAGE}");
            ExitCode::from(2)
        }
    }
}

enum Role {
    Agent { config: PathBuf, maintenance: Option<String> },
    Stranger { config: PathBuf },
    Init { config: PathBuf, namespace: bool },
    Clean { config: PathBuf },
    Join { ticket: String, nodes: Vec<String> },
    Install { dir: PathBuf, disks: Vec<String>, wipe: bool },
    Help,
    Version,
}

fn parse(
    role: Option<OsString>,
    args: impl Iterator<Item = OsString>,
) -> Result<Role, lexopt::Error> {
    use lexopt::prelude::*;

    let mut config = PathBuf::from("/etc/quelea/node.toml");
    let mut namespace = false;
    let (mut maintenance, mut reason) = (false, String::from("started with --maintenance"));
    let mut stranger = false;
    let name = role.as_ref().map(|role| role.to_string_lossy().into_owned()).unwrap_or_default();
    match name.as_str() {
        "--help" | "-h" | "help" => return Ok(Role::Help),
        "--version" | "-V" => return Ok(Role::Version),
        "agent" | "init" | "clean" => {}
        "join" => return join(args),
        "install" => return install(args),
        "" => return Err("missing command".into()),
        other => return Err(format!("unknown command {other:?}").into()),
    }
    let mut parser = lexopt::Parser::from_args(args);
    while let Some(arg) = parser.next()? {
        match arg {
            Long("config") => config = parser.value()?.into(),
            Long("stranger") if name == "agent" => stranger = true,
            Long("maintenance") if name == "agent" => maintenance = true,
            Long("reason") if name == "agent" => {
                reason = parser.value()?.to_string_lossy().into_owned();
            }
            Long("namespace") if name == "init" => namespace = true,
            Long("help") | Short('h') => return Ok(Role::Help),
            other => return Err(other.unexpected()),
        }
    }
    if name == "clean" {
        return Ok(Role::Clean { config });
    }
    if name == "init" {
        return Ok(Role::Init { config, namespace });
    }
    if stranger {
        return Ok(Role::Stranger { config });
    }
    Ok(Role::Agent { config, maintenance: maintenance.then_some(reason) })
}

fn join(args: impl Iterator<Item = OsString>) -> Result<Role, lexopt::Error> {
    let words: Result<Vec<String>, OsString> = args.map(OsString::into_string).collect();
    let mut words = words.map_err(lexopt::Error::NonUnicodeValue)?.into_iter();
    let ticket = words.next().filter(|word| !word.starts_with('-'));
    let ticket =
        ticket.ok_or("missing invite; `quelea node invite NODE` prints the whole join command")?;
    let nodes: Vec<String> = words.collect();
    if nodes.is_empty() {
        return Err("missing KEY@ADDRESS of a node; copy the whole join command again".into());
    }
    Ok(Role::Join { ticket, nodes })
}

fn install(args: impl Iterator<Item = OsString>) -> Result<Role, lexopt::Error> {
    use lexopt::prelude::*;

    let (mut dir, mut disks, mut wipe) = (None, Vec::new(), false);
    let mut parser = lexopt::Parser::from_args(args);
    while let Some(arg) = parser.next()? {
        match arg {
            Value(path) if dir.is_none() => dir = Some(path.into()),
            Long("disk") => disks.push(parser.value()?.string()?),
            Long("wipe") => wipe = true,
            other => return Err(other.unexpected()),
        }
    }
    Ok(Role::Install { dir: dir.ok_or("missing DIR")?, disks, wipe })
}

/// Prints the result of a command.
fn finish(result: anyhow::Result<String>) -> ExitCode {
    match &result {
        Ok(message) => println!("{}", printable(message)),
        Err(error) => eprintln!("quelead: {}", printable(&format!("{error:#}"))),
    }
    ExitCode::from(u8::from(result.is_err()))
}

fn run(role: Role) -> ExitCode {
    match role {
        Role::Help => print!("{USAGE}"),
        Role::Version => println!("quelead {}", client::version::text()),
        Role::Init { config, namespace } => return init(config, namespace),
        Role::Clean { config } => {
            if let Err(error) = agent::clean::run(&config) {
                eprintln!("quelead: {}", printable(&format!("{error:#}")));
                return ExitCode::FAILURE;
            }
        }
        Role::Join { ticket, nodes } => return finish(agent::join::run(&ticket, &nodes)),
        Role::Install { dir, disks, wipe } => {
            return finish(agent::machine::rescue::run(&dir, &disks, wipe));
        }
        Role::Stranger { config } => {
            agent::logging::start();
            if let Err(error) = agent::stranger::run(&config, &setup::config::NodeFile::default()) {
                eprintln!("quelead: {}", printable(&format!("{error:#}")));
                return ExitCode::FAILURE;
            }
        }
        Role::Agent { config, maintenance } => {
            agent::logging::start();
            // Pods and connections soon use up the default of 1,024 descriptors.
            containers::shim::raise_open_files();
            // In maintenance the agent mounts nothing, and an operator has to reach it.
            let placed = if maintenance.is_none() { agent::namespace::check() } else { Ok(()) };
            let ended = placed.and_then(|()| agent::runtime::run(&config, maintenance.as_deref()));
            match ended {
                Ok(agent::node::Exit::Quit) => {}
                Ok(agent::node::Exit::Serve) => return reexec(&config),
                Err(error) => {
                    agent::logging::keep(&format!("quelead: {error:#}"));
                    eprintln!("quelead: {}", printable(&format!("{error:#}")));
                    return ExitCode::FAILURE;
                }
            }
        }
    }
    ExitCode::SUCCESS
}

/// Re-executes as a full agent after maintenance, where no supervisor starts one.
fn reexec(config: &std::path::Path) -> ExitCode {
    use std::os::unix::process::CommandExt as _;

    let exe = std::env::current_exe().unwrap_or_else(|_| "quelead".into());
    let error = std::process::Command::new(exe).args(["agent", "--config"]).arg(config).exec();
    eprintln!("quelead: cannot start the agent again: {error}");
    ExitCode::FAILURE
}

fn init(config: PathBuf, namespace: bool) -> ExitCode {
    let exe = std::env::current_exe().unwrap_or_else(|_| "/init".into());
    let mode = if namespace { initd::init::Mode::Namespace } else { initd::init::Mode::Machine };
    let agent = vec![exe.into(), "agent".into(), "--config".into(), config.clone().into()];
    code(initd::init::main(&initd::init::Config {
        mode,
        agent,
        node_config: Some(config),
        grace_ms: 5_000,
        // The agent extends it by its pods' grace periods. Half of it is for moving pods, for which
        // a development flock should not wait long.
        drain_ms: if namespace { 5_000 } else { 30_000 },
        first_message_ms: (!namespace).then_some(120_000),
    }))
}

fn code(status: i32) -> ExitCode {
    ExitCode::from(u8::try_from(status).unwrap_or(1))
}
