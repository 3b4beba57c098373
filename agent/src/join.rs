//! `quelead join`: redeems an invite ([`identity::invite`]) and installs this machine as a node
//! under systemd.
//!
//! The machine is checked before the invite is used up. After an interruption, the same command
//! resumes.

use std::io::Write as _;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, UdpSocket};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use abi::file::{Durability, replace_with};
use anyhow::{Context as _, Result, bail};
use client::invited::Admission;
use client::types::NetCheck;
use client::{Endpoint, Error};
use compact::BTreeMap;
use identity::{base64, hex, invite, pinned};
use setup::config::NodeFile;
use setup::service::facts::Facts;
use setup::service::plan::{InstallRequest, Plan, Service, plan};
use setup::service::{self, FILES, QUELEAD};

/// The variable with the command's half of the key. Arguments would be visible to every user of the
/// machine.
const HALF: &str = "QUELEA_INVITE";
const NODE_FILE: &str = "/etc/quelea/node.toml";
/// Holds the SHA-256 of the invite that made this machine a node.
const USED: &str = "/etc/quelea/invite";
/// How long the node may take to find the others.
const READY_TIMEOUT: Duration = Duration::from_secs(60);
/// The interval at which the node is polled meanwhile.
const READY_EVERY: Duration = Duration::from_millis(300);

/// A node that can admit this machine: `KEY@ADDRESS:PORT`.
struct Seed {
    public: [u8; 32],
    addr: SocketAddr,
}

impl Seed {
    fn parse(text: &str) -> Result<Self> {
        let parsed = text.split_once('@').and_then(|(key, addr)| {
            let public = base64::decode_url(key)?.try_into().ok()?;
            Some(Self { public, addr: addr.parse().ok()? })
        });
        parsed.with_context(|| {
            format!("invalid node {text:?}: expected KEY@ADDRESS:PORT; copy the whole join command again")
        })
    }
}

/// Joins, and returns a message for the user.
///
/// # Errors
/// The obstacle, and how to remove it.
pub fn run(ticket: &str, seeds: &[String]) -> Result<String> {
    let half = std::env::var(HALF).ok().and_then(|half| base64::decode_url(half.trim()));
    let half: [u8; 32] = half.and_then(|half| half.try_into().ok()).with_context(|| {
        format!("${HALF} is missing or incomplete; copy the whole join command again")
    })?;
    let seeds = seeds.iter().map(|text| Seed::parse(text)).collect::<Result<Vec<_>>>()?;
    let used = sha256(ticket.as_bytes());
    let resuming = std::fs::read_to_string(USED).is_ok_and(|by| by.trim() == used);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let facts = Facts::parse(&sh(&service::facts_script())?);
    let plan = preflight(&facts, resuming)?;
    if plan.credentials {
        let (admission, address) = runtime.block_on(redeem(ticket, &seeds))?;
        identity::make_private_dir(Path::new("/etc/quelea"))?;
        identity::write_public(Path::new(USED), used.as_bytes())?;
        become_node(admission, &half, address, &facts)?;
    }
    install(&plan)?;
    if plan.service != Service::Keep {
        sh(service::START).context("cannot start the service `quelea`")?;
    }
    runtime.block_on(ready())
}

fn sha256(bytes: &[u8]) -> String {
    hex::encode(ring::digest::digest(&ring::digest::SHA256, bytes).as_ref())
}

/// Plans the installation. `resuming`: the existing files came from this invite.
fn preflight(facts: &Facts, resuming: bool) -> Result<Plan> {
    let named = facts.node.as_ref().and_then(|file| file.as_ref().ok()?.name.clone());
    if let Some(flock) = facts.flock.as_ref().filter(|_| !resuming) {
        bail!(
            "this machine is already node {} of the flock {:?}; remove it with `quelea node rm` first (the invite is still valid)",
            named.unwrap_or_default(),
            flock.name
        );
    }
    let own = std::fs::read("/proc/self/exe").context("cannot read the running quelead binary")?;
    let files = FILES.iter().map(|(path, text)| (*path, text.as_bytes()));
    let sha256: BTreeMap<String, String> = files
        .chain([(QUELEAD, &own[..])])
        .map(|(path, bytes)| (path.to_owned(), sha256(bytes)))
        .collect();
    let nodes = named.into_iter().collect();
    let flock = facts.flock.as_ref();
    let wanted = InstallRequest { flock, nodes: &nodes, sha256: &sha256, upgrade: false };
    plan(facts, &wanted).map_err(|reasons| {
        let reasons = reasons.join("\n  ");
        anyhow::anyhow!("cannot join this machine; nothing was changed, and the invite is still valid:\n  {reasons}")
    })
}

/// Presents the ticket to each node until one answers. Also returns this machine's address towards
/// that node.
async fn redeem(ticket: &str, seeds: &[Seed]) -> Result<(Admission, IpAddr)> {
    let mut silent = Vec::new();
    for Seed { public, addr } in seeds {
        let tls = pinned::node_tls(*public)?;
        let node = Endpoint::Stranger { addr: *addr, tls, through: None };
        let own = match own_address(*addr) {
            Ok(own) => own,
            Err(error) => {
                silent.push(format!("no route to {addr}: {error}"));
                continue;
            }
        };
        let listener = TcpListener::bind((own, client::API_PORT));
        let listener = listener.and_then(|it| it.set_nonblocking(true).map(|()| it));
        let path = format!("{}?address={own}", client::routes::join(ticket));
        match node.post::<Admission>(&path, &()).await {
            Ok(mut admission) => {
                // Without the node's call, that is the address of a masquerading router.
                admission.seen.take_if(|_| listener.and_then(|it| it.accept()).is_err());
                return Ok((admission, own));
            }
            Err(error @ Error::Unreachable { .. }) => silent.push(error.to_string()),
            Err(error) => return Err(error.into()),
        }
    }
    bail!(
        "cannot reach any node of the flock; check that TCP port {} is open from this machine: {}",
        client::API_PORT,
        silent.join("; ")
    )
}

/// The source address of packets to a node.
fn own_address(node: SocketAddr) -> std::io::Result<IpAddr> {
    let any: IpAddr =
        if node.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0))?;
    // Connecting a UDP socket sends nothing.
    socket.connect(node)?;
    Ok(socket.local_addr()?.ip())
}

fn become_node(
    admission: Admission,
    half: &[u8; 32],
    address: IpAddr,
    facts: &Facts,
) -> Result<()> {
    let Admission { half: other, mut given, seen } = admission;
    let other = hex::decode_array(&other).context(
        "cannot create this node's key: the inviting node sent invalid key material; create a new \
         invite with `quelea node invite`",
    )?;
    let seed = invite::node_key(half, &other);
    given.files.insert("node.key".into(), pki::ed25519::key_pem(&seed));
    let advertise = service::addresses::further(facts, address, seen.as_slice());
    let file = NodeFile { address: Some(address), advertise, ..NodeFile::default() };
    setup::adopt::adopt(&given, &file, Path::new(NODE_FILE), None, false).with_context(|| {
        format!("cannot install the node's credentials, and the invite is used up; create a new one with `quelea node invite {}`", given.name)
    })?;
    Ok(())
}

/// Writes the missing files, each atomically.
fn install(plan: &Plan) -> Result<()> {
    for path in &plan.files {
        let text = FILES.iter().find(|(known, _)| known == path).map(|(_, text)| *text);

        let write = || {
            std::fs::create_dir_all(Path::new(path).parent().unwrap_or(Path::new("/")))?;
            let mode = if text.is_some() { 0o644 } else { 0o755 };
            replace_with(Path::new(path), mode, Durability::PowerCut, |file| {
                match text {
                    Some(text) => file.write_all(text.as_bytes())?,
                    None => drop(std::io::copy(&mut std::fs::File::open("/proc/self/exe")?, file)?),
                }
                // The mode above is subject to the umask.
                file.set_permissions(PermissionsExt::from_mode(mode))
            })
        };
        write().with_context(|| {
            format!("cannot write {path}; run the same join command again to resume")
        })?;
    }
    Ok(())
}

/// Runs a shell script and returns its output.
fn sh(script: &str) -> Result<String> {
    let piped = Stdio::piped;
    let mut child = Command::new("sh")
        .arg("-s")
        .stdin(piped())
        .stdout(piped())
        .stderr(piped())
        .spawn()
        .context("cannot run `sh`")?;
    // The shell reads the whole script before it exits.
    child
        .stdin
        .take()
        .context("cannot write to the standard input of `sh`")?
        .write_all(script.as_bytes())?;
    let output = child.wait_with_output()?;
    if !output.status.success() {
        bail!("{}", String::from_utf8_lossy(&output.stderr).trim());
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Waits until this node knows another one, and all ports work between them.
async fn ready() -> Result<String> {
    // Only these fields: a decoder for all would take 20 kB.
    #[derive(serde::Deserialize)]
    struct Nodes {
        nodes: Vec<Node>,
    }
    #[derive(serde::Deserialize)]
    struct Node {
        name: String,
        state: String,
        #[serde(default)]
        prefix: String,
    }

    let file = NodeFile::open(Path::new(NODE_FILE))?;
    let name = file.name.unwrap_or_default();
    let node = Endpoint::Unix(file.run.join("api.sock"));
    let started = Instant::now();
    let mut problems = vec!["the agent does not answer; see `journalctl -u quelea`".to_owned()];
    while started.elapsed() < READY_TIMEOUT {
        if let Ok(check) = node.post::<NetCheck>(&client::routes::net_check(), &()).await {
            problems = check.problems;
        }
        if let Ok(Nodes { nodes }) = node.get(&client::routes::nodes()).await {
            let others = nodes.iter().filter(|node| node.state == "alive" && node.name != name);
            let others: Vec<&str> = others.map(|node| node.name.as_str()).collect();
            let own = nodes.iter().find(|node| node.name == name);
            let has_subnet = own.is_some_and(|own| !own.prefix.is_empty());
            if !others.is_empty() && has_subnet && problems.is_empty() {
                return Ok(format!(
                    "this machine joined as node {name}; connected to {}",
                    others.join(", ")
                ));
            }
        }
        tokio::time::sleep(READY_EVERY).await;
    }
    bail!(
        "node {name} has not joined after {} s:\n  {}\ncheck that UDP 7400 and 7401 and TCP 7402 are open between the machines, and see `journalctl -u quelea`; run the same join command to wait again",
        READY_TIMEOUT.as_secs(),
        problems.join("\n  ")
    )
}
