//! Decides from a machine's facts whether it can be a node, and what to install. No IO.

use std::net::{IpAddr, SocketAddr};

use compact::{BTreeMap, BTreeSet};
use identity::{FlockInfo, name_is_valid};
use serde::Serialize;

use super::check::{Level, findings};
use super::facts::Facts;
use super::libc::GlibcVersion;
use crate::config::{ConfigError, GOSSIP_PORT, NodeFile};

/// The most seeds written to `join`; more would not help.
const SEEDS_MAX: usize = 24;
/// Room for the suffix that makes a name unique: `-2` to `-9999`.
const SUFFIX_BYTES: usize = 5;
/// The longest node name, as for host names.
const NAME_BYTES_MAX: usize = 63;

/// The desired state of a machine.
pub struct InstallRequest<'a> {
    /// The flock; `None` if it does not exist yet.
    pub flock: Option<&'a FlockInfo>,
    /// The flock's nodes whose credentials are valid.
    pub nodes: &'a BTreeSet<String>,
    /// SHA-256 of `quelead` and of [`super::FILES`], by path.
    pub sha256: &'a BTreeMap<String, String>,
    /// Also replace a different build of `quelead`.
    pub upgrade: bool,
}

/// The changes that a machine needs.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// The files of [`InstallRequest::sha256`] that are missing or differ.
    pub files: BTreeSet<String>,
    /// Whether credentials for this flock are missing or incomplete.
    pub credentials: bool,
    pub service: Service,
    /// Whether the machine runs a different build, which is left in place.
    pub other_build: bool,
    /// Whether the machine no longer has the address in its `node.toml`.
    pub has_moved: bool,
}

/// What to do with the service.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Service {
    /// It is already running.
    #[default]
    Keep,
    Start,
    /// It is running with outdated files.
    Restart,
}

impl Plan {
    /// Whether nothing needs to change.
    pub fn is_done(&self) -> bool {
        self.files.is_empty() && !self.credentials && self.service == Service::Keep
    }
}

/// Plans the installation, or returns every reason why the machine cannot be a node.
pub fn plan(facts: &Facts, request: &InstallRequest<'_>) -> Result<Plan, Vec<String>> {
    let is_member = facts.flock.is_some()
        && facts.flock.as_ref().map(|f| &f.id) == request.flock.map(|f| &f.id);
    // A forgotten node needs new credentials.
    let has_credentials = match &facts.node {
        Some(Ok(file)) => file.name.as_ref().is_none_or(|name| request.nodes.contains(name)),
        _ => false,
    };
    let faults = findings(facts).into_iter().filter(|f| f.level == Level::Fault);
    let mut reasons: Vec<String> = faults.map(|fault| fault.words()).collect();
    reasons.extend(leftovers(facts, is_member));
    if !reasons.is_empty() {
        return Err(reasons);
    }
    let differs = |(path, hash): &(&String, &String)| {
        !facts.packaged && facts.sha256.get(*path) != Some(hash)
    };
    let files: BTreeSet<String> =
        request.sha256.iter().filter(differs).map(|(path, _)| path.clone()).collect();
    let credentials = !is_member || !has_credentials;
    let address = facts.node.as_ref().and_then(|file| file.as_ref().ok()?.address);
    let is_gone = |old| !facts.addresses.is_empty() && !facts.addresses.contains(&old);
    if !credentials && address.is_some_and(is_gone) {
        let (other_build, service) = (!files.is_empty(), Service::Restart);
        return Ok(Plan { has_moved: true, other_build, service, ..Plan::default() });
    }
    if facts.active && !credentials && !request.upgrade {
        let service = if facts.enabled { Service::Keep } else { Service::Start };
        return Ok(Plan { other_build: !files.is_empty(), service, ..Plan::default() });
    }
    let service = match (facts.active, files.is_empty() && !credentials) {
        (true, true) if facts.enabled => Service::Keep,
        (true, false) => Service::Restart,
        _ => Service::Start,
    };
    Ok(Plan { files, credentials, service, ..Plan::default() })
}

/// Why the `quelead` that `plan` copies would not start on the machine. `required` is the glibc
/// that it needs, `None` for a static build.
pub fn missing_glibc(facts: &Facts, plan: &Plan, required: Option<GlibcVersion>) -> Option<String> {
    let required = required.filter(|_| plan.files.contains(super::QUELEAD));
    let (major, minor) = required.filter(|required| facts.glibc < Some(*required))?;
    let found = facts.glibc.map_or("none".into(), |(major, minor)| format!("{major}.{minor}"));
    Some(format!(
        "this quelead is linked dynamically and needs glibc {major}.{minor}, but the machine has {found}: use the static build of `cargo xtask package`"
    ))
}

/// Why the remains of another installation block this one.
fn leftovers(facts: &Facts, is_member: bool) -> Option<String> {
    const REMOVE: &str = "`quelea node rm --force --purge HOST` (this deletes the node's volumes)";
    match (&facts.flock, &facts.node) {
        (Some(flock), _) if !is_member => Some(format!(
            "the host has the credentials of another flock, {:?} ({}): select that flock with --name or --flock, or uninstall the node: {REMOVE}",
            flock.name, flock.id
        )),
        (_, Some(Err(error))) => Some(format!(
            "/etc/quelea/node.toml cannot be read: {}; fix the file",
            error.to_string().trim()
        )),
        (None, _) if facts.has_state => Some(format!(
            "/var/lib/quelea holds the files of a node whose credentials are gone: move the files away, or run {REMOVE}"
        )),
        _ => None,
    }
}

/// Derives a valid node name from a host name, with a numeric suffix if it is taken.
pub fn name(hostname: &str, taken: &BTreeSet<String>) -> String {
    let first = hostname.split('.').next().unwrap_or_default().to_ascii_lowercase();
    let valid = first.replace(|c: char| !c.is_ascii_lowercase() && !c.is_ascii_digit(), "-");
    let cut = valid.trim_matches('-').get(..NAME_BYTES_MAX - SUFFIX_BYTES);
    let name = cut.unwrap_or(valid.trim_matches('-')).trim_end_matches('-');
    let name = if name_is_valid(name) && name != "localhost" { name } else { "node" };
    let numbered = (2..).map(|number| format!("{name}-{number}"));
    let mut names = std::iter::once(name.to_owned()).chain(numbered);
    names.find(|name| !taken.contains(name)).unwrap_or_default()
}

/// A script that puts a new address and current seeds into `node.toml`, and keeps the rest.
pub fn readdress(address: IpAddr, advertise: &[IpAddr], others: &[IpAddr]) -> String {
    let seeds = others.iter().filter(|other| **other != address).take(SEEDS_MAX);
    let seeds = Vec::from_iter(seeds.map(ToString::to_string));
    let advertise = Vec::from_iter(advertise.iter().map(ToString::to_string));
    format!(
        r#"printf -- '--- quelea\n'
sed -i -E '/^\s*\[/,$b
s/^\s*address\s*=.*/address = "{address}"/
s/^\s*advertise\s*=.*\]/advertise = {advertise:?}/
s/^\s*join\s*=.*\]/join = {seeds:?}/' /etc/quelea/node.toml
"#
    )
}

/// The text of `node.toml`.
///
/// # Errors
/// A label is invalid.
pub fn node_toml(
    name: &str,
    (address, advertise): (IpAddr, &[IpAddr]),
    others: &[IpAddr],
    labels: &BTreeMap<String, String>,
) -> Result<String, ConfigError> {
    #[derive(Serialize)]
    struct File<'a> {
        name: &'a str,
        address: IpAddr,
        #[serde(skip_serializing_if = "<[_]>::is_empty")]
        advertise: &'a [IpAddr],
        join: Vec<SocketAddr>,
        #[serde(skip_serializing_if = "BTreeMap::is_empty")]
        labels: &'a BTreeMap<String, String>,
    }
    let seeds = others.iter().filter(|other| **other != address).take(SEEDS_MAX);
    let join = seeds.map(|seed| SocketAddr::new(*seed, GOSSIP_PORT)).collect();
    let file = File { name, address, advertise, join, labels };
    let text = toml::to_string(&file).map_err(ConfigError::Encode)?;
    NodeFile::parse(&text)?;
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::super::{FILES, QUELEAD};
    use super::*;

    const FRESH: &str = "\
clock_s=1000
hostname=db1.example.com
arch=x86_64
kernel=6.12.6-amd64
first_process=systemd
cgroup=v2
controllers=cpuset cpu io memory pids
tun=yes
keeps_time=yes
mtu=1500
resolver=10.0.0.1
os_release=PRETTY_NAME=\"Debian GNU/Linux 13 (trixie)\"
free_kib=9000000 /usr/bin
free_kib=9000000 /var/lib
state=
service=inactive
enabled=not-found
";

    fn flock(id: &str) -> String {
        format!("{{\"id\": \"{id}\", \"name\": \"lab\", \"pods\": \"10.98.0.0/16\"}}")
    }

    fn info(id: &str) -> FlockInfo {
        FlockInfo::parse(&flock(id)).unwrap()
    }

    fn hashes() -> BTreeMap<String, String> {
        let files = [QUELEAD].into_iter().chain(FILES.map(|(path, _)| path));
        files.map(|path| (path.to_owned(), "aa".to_owned())).collect()
    }

    fn decide(more: &str, upgrade: bool) -> Result<Plan, Vec<String>> {
        let (flock, sha256, nodes) = (info("11"), hashes(), ["db1".to_owned()].into());
        let flock = Some(&flock);
        let (nodes, sha256) = (&nodes, &sha256);
        let request = InstallRequest { flock, nodes, sha256, upgrade };
        plan(&Facts::parse(&format!("{FRESH}{more}")).read_during(1000..=1000), &request)
    }

    /// The additional facts of a completely installed node.
    fn complete() -> String {
        let flock = flock("11");
        let files: String = hashes().keys().map(|path| format!("sha256=aa  {path}\n")).collect();
        format!("flock={flock}\nnode=name = \"db1\"\nstate=images\n{files}taken=UDP 7400 quelead\n")
    }

    const RUNS: &str = "service=active\nenabled=enabled\n";

    #[test]
    fn a_fresh_machine_gets_everything() {
        let plan = decide("", false).unwrap();
        assert_eq!((plan.files.len(), plan.credentials, plan.service), (8, true, Service::Start));
    }

    #[test]
    fn a_running_node_is_left_unchanged() {
        assert!(decide(&format!("{}{RUNS}", complete()), false).unwrap().is_done());
        assert!(decide(&format!("{}{RUNS}", complete()), true).unwrap().is_done());
    }

    #[test]
    fn a_dynamic_build_is_refused_on_musl_and_on_an_older_glibc() {
        let refusal = |more: &str, required| {
            missing_glibc(&Facts::parse(more), &decide(more, false).unwrap(), required)
        };
        let dynamic = |more| refusal(more, Some((2, 39)));
        assert!(dynamic("libc=\n").unwrap().contains("2.39, but the machine has none"));
        assert!(dynamic("libc=glibc 2.4\n").unwrap().contains("the machine has 2.4:"));
        assert!(dynamic("libc=glibc 2.39\n").is_none() && dynamic("libc=glibc 3.0\n").is_none());
        assert!(dynamic("libc=\npackaged=yes\n").is_none(), "it is not copied");
        assert!(refusal("libc=\n", None).is_none(), "a static build runs on musl");
    }

    #[test]
    fn packaged_files_are_not_replaced() {
        let plan = decide("packaged=yes\n", false).unwrap();
        assert_eq!((plan.files.len(), plan.credentials, plan.service), (0, true, Service::Start));
    }

    #[test]
    fn an_interrupted_installation_resumes() {
        let half = format!("sha256=aa  {QUELEAD}\n");
        let plan = decide(&half, false).unwrap();
        assert_eq!((plan.files.len(), plan.credentials, plan.service), (7, true, Service::Start));
        let stopped = complete().replace("taken=UDP 7400 quelead\n", "");
        let plan = decide(&stopped, false).unwrap();
        assert_eq!((plan.files.len(), plan.credentials, plan.service), (0, false, Service::Start));
        let no_file = stopped.replace("node=name = \"db1\"\n", "");
        assert!(decide(&no_file, false).unwrap().credentials);
    }

    #[test]
    fn a_forgotten_node_gets_new_credentials() {
        let forgotten = format!("{}{RUNS}", complete()).replace("\"db1\"", "\"db7\"");
        let plan = decide(&forgotten, false).unwrap();
        assert_eq!((plan.files.len(), plan.credentials, plan.service), (0, true, Service::Restart));
    }

    #[test]
    fn another_build_is_replaced_only_when_asked() {
        let other = format!("{}{RUNS}", complete()).replace("aa  /usr/bin", "bb  /usr/bin");
        let plan = decide(&other, false).unwrap();
        assert!(plan.is_done() && plan.other_build);
        let plan = decide(&other, true).unwrap();
        assert_eq!((plan.files.len(), plan.service), (1, Service::Restart));
    }

    #[test]
    fn each_refusal_names_its_cause() {
        let foreign = format!("flock={}\n", flock("22"));
        let cases = [
            ("arch=armv7l\n", "armv7l"),
            ("first_process=init\n", "quelead init"),
            ("kernel=5.10.0-30-amd64\n", "Linux"),
            ("cgroup=\n", "unified_cgroup_hierarchy"),
            ("free_kib=204800 /var/lib\n", "has 200 MiB free"),
            ("clock_s=4600\n", "3600 s ahead"),
            ("clock_s=100\n", "900 s behind"),
            ("taken=UDP 7401 nginx\n", "UDP 7401 is taken by nginx"),
            ("taken=TCP 7402\n", "TCP 7402 is taken by another program"),
            (foreign.as_str(), "another flock, \"lab\" (22)"),
            ("state=images\n", "credentials are gone"),
            ("node=name = 7\n", "node.toml cannot be read"),
        ];
        for (more, expected) in cases {
            let reasons = decide(more, false).unwrap_err();
            assert!(reasons.len() == 1 && reasons[0].contains(expected), "{more}: {reasons:?}");
        }
        assert_eq!(decide("arch=armv7l\ncgroup=\n", false).unwrap_err().len(), 2);
    }

    #[test]
    fn host_names_become_valid_unique_node_names() {
        let taken: BTreeSet<String> = ["db1", "db1-2"].map(str::to_owned).into();
        let cases = [
            ("web", "web"),
            ("DB1.example.com", "db1-3"),
            ("my_box_", "my-box"),
            ("localhost", "node"),
            ("", "node"),
            ("ü", "node"),
        ];
        for (hostname, expected) in cases {
            assert_eq!(name(hostname, &taken), expected, "{hostname}");
        }
        assert!(name_is_valid(&name(&"a-".repeat(40), &taken)));
    }

    #[test]
    fn node_toml_names_the_others_and_reads_back() {
        let [own, other] = ["10.0.0.1", "10.0.0.2"].map(|text| text.parse().unwrap());
        let labels = BTreeMap::from([("rack".to_owned(), "a\"1".to_owned())]);
        let text = node_toml("db1", (own, &[]), &[own, other], &labels);
        let file = NodeFile::parse(&text.unwrap()).unwrap();
        assert_eq!((file.name.as_deref(), file.address), (Some("db1"), Some(own)));
        assert_eq!((file.join.len(), &file.labels), (1, &labels));
    }
}
