//! The files that `quelea up` installs: `quelead`, its units and their settings.

use abi::Arch;
use anyhow::{Result, anyhow};
use bundle::Bundle;
use compact::{BTreeMap, BTreeSet};
use setup::service::facts::Facts;
use setup::service::libc::{GlibcVersion, required_glibc};
use setup::service::plan::{self, InstallRequest, Plan};
use setup::service::{FILES, QUELEAD};

use super::{Machine, NodeFile};
use ops_context::node_binary;
use ops_context::ssh::{File, sha256};

/// What is copied to the machines of each architecture, or why its `quelead` cannot be read.
pub(super) struct Files(BTreeMap<Arch, Result<FileSet>>);

/// What is copied to a machine, by path.
struct FileSet {
    bytes: BTreeMap<String, Vec<u8>>,
    sha256: BTreeMap<String, String>,
    glibc: Option<GlibcVersion>,
}

impl FileSet {
    fn read(arch: Arch) -> Result<Self> {
        let quelead = node_binary::read(arch)?;
        let glibc = required_glibc(&quelead);
        let settings = FILES.map(|(path, text)| (path.to_owned(), text.as_bytes().to_vec()));
        let bytes: BTreeMap<_, _> =
            settings.into_iter().chain([(QUELEAD.to_owned(), quelead)]).collect();
        let sha256 = bytes.iter().map(|(path, bytes)| (path.clone(), sha256(bytes))).collect();
        Ok(Self { bytes, sha256, glibc })
    }
}

impl Files {
    pub(super) fn read() -> Self {
        Self(Arch::ALL.map(|arch| (arch, FileSet::read(arch))).into())
    }

    /// A machine of an unknown architecture gets as far as its checks, which refuse it.
    fn of(&self, facts: &Facts) -> Result<&FileSet> {
        let set = &self.0[&Arch::parse(&facts.arch).unwrap_or(Arch::HOST)];
        set.as_ref().map_err(|error| anyhow!("{error:#}"))
    }

    /// Decides what to install on a machine, or lists why it cannot be a node.
    pub(super) fn plan(
        &self,
        facts: &Facts,
        flock: Option<&Bundle>,
        nodes: &BTreeSet<String>,
        upgrade: bool,
    ) -> Result<Plan, Vec<String>> {
        let FileSet { sha256, glibc, .. } = self.of(facts).map_err(|it| vec![it.to_string()])?;
        let flock = flock.map(|flock| &flock.info);
        let request = InstallRequest { flock, nodes, sha256, upgrade };
        let plan = plan::plan(facts, &request)?;
        plan::missing_glibc(facts, &plan, *glibc).map_or(Ok(plan), |reason| Err(vec![reason]))
    }

    /// Writes the files of a machine's plan, and its credentials.
    pub(super) fn install(&self, machine: &Machine, credentials: &[NodeFile]) -> Result<()> {
        let set = self.of(&machine.facts)?;
        let own = machine.plan.files.iter().map(|path| {
            let mode = if path == QUELEAD { 0o755 } else { 0o644 };
            File { path, mode, bytes: set.bytes.get(path).map_or(&[][..], Vec::as_slice) }
        });
        let credentials =
            credentials.iter().map(|(path, mode, bytes)| File { path, mode: *mode, bytes });
        let files: Vec<File<'_>> = own.chain(credentials).collect();
        if files.is_empty() { Ok(()) } else { machine.ssh.install(&files) }
    }
}
