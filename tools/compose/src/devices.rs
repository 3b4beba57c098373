//! Devices of a service: device files, CDI names, and the three ways to ask Docker for a GPU.

use compact::BTreeMap;

use crate::Error;
use crate::app::name;
use crate::note::{Notes, Weight};
use crate::service::number;
use crate::write::{Container, Toml};
use crate::yaml::{At, Node};

const NVIDIA: &str = "nvidia.com/gpu";
/// Values of `capabilities` that mean a GPU when a request names no driver.
const GPU_CAPABILITIES: [&str; 7] =
    ["gpu", "nvidia", "compute", "utility", "video", "graphics", "display"];

/// Collects the counted devices of one service.
struct Requests<'a> {
    notes: &'a mut Notes,
    service: &'a str,
    counts: BTreeMap<String, u64>,
}

/// Sets `devices` of a container whose environment is already translated.
pub(crate) fn translate(
    notes: &mut Notes,
    service: &str,
    node: &Node,
    container: &mut Container,
) -> Result<(), Error> {
    let mut requests = Requests { notes, service, counts: BTreeMap::new() };
    let mut cdi_names = Vec::new();
    for item in node.items_at("devices") {
        let text = item.scalar().or_else(|| item.text_at("source")).unwrap_or_default();
        if !text.starts_with('/') && text.contains('=') {
            cdi_names.push(text);
            continue;
        }
        let path = text.split(':').next().unwrap_or_default();
        note_options(requests.notes, service, item, &text);
        let grant = name(path.trim_start_matches("/dev/"));
        let command = sched::spec::node_set(&format!("grants.devices.{grant}="), &[path]);
        let text = format!("nodes must grant this device: {command}");
        requests.notes.add(Weight::Lacking, &format!("devices: {path}"), service, &item.at, text);
        container.table.push("devices", grant);
    }
    requests.add_cdi_names(&cdi_names, &node.at);
    if let Some(gpus) = node.get("gpus").filter(|gpus| gpus.scalar().is_some_and(|t| !t.is_empty()))
    {
        requests.add_count(NVIDIA, Some(gpus), &gpus.at)?;
    }
    let reserved = node.items_at("deploy.resources.reservations.devices");
    for request in node.items_at("gpus").iter().chain(reserved) {
        requests.add_request(request)?;
    }
    if node.text_at("runtime").as_deref() == Some("nvidia") && !requests.counts.contains_key(NVIDIA)
    {
        // That runtime takes its devices from this variable, which CUDA images set to `all`.
        let visible = match container.env.get("NVIDIA_VISIBLE_DEVICES") {
            Some(Toml::Text(visible)) => visible.as_str(),
            _ => "all",
        };
        if !matches!(visible, "" | "none" | "void") {
            let names = visible.split(',').map(|id| format!("{NVIDIA}={id}"));
            requests.add_cdi_names(&names.collect::<Vec<_>>(), &node.at);
        }
    }
    for (kind, count) in requests.counts.into_iter().filter(|(_, count)| *count > 0) {
        note_counted(notes, &kind, service, &node.at);
        // Docker shares them. Without that grant, the count applies.
        crate::host_access::add(&mut container.table, &kind);
        container.table.push("devices", format!("{kind}={count}"));
    }
    Ok(())
}

/// A granted device keeps its path, and can be read and written. `text` is the source, or all of
/// `SOURCE[:TARGET][:PERMISSIONS]`.
fn note_options(notes: &mut Notes, service: &str, item: &Node, text: &str) {
    let mut parts = text.split(':').map(str::to_owned);
    let source = parts.next().unwrap_or_default();
    for part in parts.chain(item.text_at("target")).chain(item.text_at("permissions")) {
        if part.starts_with('/') {
            if part.trim_end_matches('/') != source.trim_end_matches('/') {
                let note = format!("the container has the device at {source}, not at {part}");
                notes.add(Weight::Lacking, "devices: target", service, &item.at, note);
            }
        } else if !part.contains('r') || !part.contains('w') {
            let note = "a granted device can be read and written";
            notes.unenforced("devices: permissions", service, &item.at, note);
        }
    }
}

/// Says what a counted device needs.
pub(crate) fn note_counted(notes: &mut Notes, kind: &str, of: &str, at: &At) {
    let text = "a node needs a CDI file for this device kind in /etc/cdi; the node picks free \
                devices and assigns each to one pod at a time, unless they are shared by `host_access`";
    notes.add(Weight::Differs, &format!("devices: {kind}"), of, at, text);
}

impl Requests<'_> {
    /// Files often ask for one GPU in several ways, so the largest count wins.
    fn add(&mut self, kind: &str, count: u64) {
        let known = self.counts.entry(kind.to_owned()).or_default();
        *known = count.max(*known);
    }

    fn add_all(&mut self, kind: &str, at: &At) {
        let text = format!(
            "the device count `all` becomes one device: for more, raise the count \
                 in \"{kind}=1\" in the spec"
        );
        self.notes.add(Weight::Differs, "devices: all", self.service, at, text);
        self.add(kind, 1);
    }

    /// A missing count means all devices, as in Compose.
    fn add_count(&mut self, kind: &str, count: Option<&Node>, at: &At) -> Result<(), Error> {
        let is_all = |text: String| text == "-1" || text.eq_ignore_ascii_case("all");
        match count.filter(|count| !count.scalar().is_some_and(is_all)) {
            Some(count) => self.add(kind, number(count)?),
            None => self.add_all(kind, at),
        }
        Ok(())
    }

    /// `KIND=NAME` names one device, by index or UUID; only the number of names is kept.
    fn add_cdi_names(&mut self, names: &[String], at: &At) {
        let names = names.iter().filter_map(|name| name.split_once('='));
        let mut counts = BTreeMap::<&str, u64>::new();
        names.clone().for_each(|(kind, _)| *counts.entry(kind).or_default() += 1);
        for (kind, id) in names {
            match id {
                "all" => self.add_all(kind, at),
                _ => self.add(kind, counts[kind]),
            }
        }
    }

    /// An entry of `gpus` or of `deploy.resources.reservations.devices`.
    fn add_request(&mut self, request: &Node) -> Result<(), Error> {
        let ids = request.strings_at("device_ids");
        let capabilities = request.strings_at("capabilities");
        let is_gpu = capabilities.is_empty()
            || capabilities.iter().any(|name| GPU_CAPABILITIES.contains(&name.as_str()));
        let kind = match request.text_at("driver").unwrap_or_default().as_str() {
            "cdi" => {
                self.add_cdi_names(&ids, &request.at);
                return Ok(());
            }
            "nvidia" => NVIDIA,
            "" if is_gpu => NVIDIA,
            "amd" => "amd.com/gpu",
            _ => {
                let text = "no CDI kind is known for this device driver; add devices = \
                     [\"VENDOR/CLASS=1\"] to the spec";
                self.notes.add(Weight::Lacking, "devices: driver", self.service, &request.at, text);
                return Ok(());
            }
        };
        if ids.is_empty() {
            return self.add_count(kind, request.get("count"), &request.at);
        }
        let names: Vec<String> = ids.iter().map(|id| format!("{kind}={id}")).collect();
        self.add_cdi_names(&names, &request.at);
        Ok(())
    }
}
