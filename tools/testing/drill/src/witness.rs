//! Receives the workload's reports. A process runs for as long as its connection is open.

use std::fs::{self, Permissions};
use std::io::{self, ErrorKind, Read as _};
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;

use crate::view::{Access, Pod, parse_writes};

pub(crate) struct Witness {
    listener: UnixListener,
    connections: Vec<Connection>,
    /// Each with its time.
    accesses: Vec<(u64, Pod, Access)>,
}

struct Connection {
    socket: UnixStream,
    unread: String,
    pod: Option<Pod>,
}

impl Witness {
    pub(crate) fn listen(path: &Path) -> io::Result<Self> {
        let listener = UnixListener::bind(path)?;
        listener.set_nonblocking(true)?;
        // A pod's root is an unprivileged user of the host.
        fs::set_permissions(path, Permissions::from_mode(0o666))?;
        Ok(Self { listener, connections: Vec::new(), accesses: Vec::new() })
    }

    /// Returns the processes that run now.
    pub(crate) fn pods(&mut self) -> io::Result<Vec<Pod>> {
        // A report may follow from one on a connection that this pass has read already.
        while self.receive()? {}
        Ok(self.connections.iter().filter_map(|it| it.pod.clone()).collect())
    }

    /// Takes the reports up to the last call of [`Self::pods`], oldest first.
    pub(crate) fn take_accesses(&mut self) -> impl Iterator<Item = (Pod, Access)> {
        self.accesses.sort_by_key(|(at_ns, ..)| *at_ns);
        self.accesses.drain(..).map(|(_, pod, access)| (pod, access))
    }

    /// Returns whether there was a new access.
    fn receive(&mut self) -> io::Result<bool> {
        while let Ok((socket, _)) = self.listener.accept() {
            socket.set_nonblocking(true)?;
            self.connections.push(Connection { socket, unread: String::new(), pod: None });
        }
        let count = self.accesses.len();
        self.connections.retain_mut(|Connection { socket, unread, pod }| {
            let result = socket.read_to_string(unread);
            while let Some(end) = unread.find('\n') {
                self.accesses.extend(parse(&unread[..end], pod));
                unread.drain(..=end);
            }
            result.is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
        });
        Ok(self.accesses.len() > count)
    }
}

fn parse(line: &str, pod: &mut Option<Pod>) -> Option<(u64, Pod, Access)> {
    let (at_ns, rest) = line.split_once(' ')?;
    let at_ns = at_ns.parse().ok()?;
    let access = match Vec::from_iter(rest.splitn(3, ' '))[..] {
        ["write", number] => Access::Write(number.parse().ok()?),
        ["open", company, found] => {
            Access::Open { found: parse_writes(found), is_alone: company == "alone" }
        }
        [mode, name, rest] => {
            let ((app, slot), (node, stamp)) = (name.split_once('.')?, rest.split_once(' ')?);
            let volume = stamp.split('/').nth(1).filter(|volume| *volume != "-");
            *pod = Some(Pod {
                id: at_ns,
                app: app.into(),
                slot: slot.parse().ok()?,
                node: node.into(),
                stamp: stamp.into(),
                volume: volume.map(|it| if it == crate::project::LOCAL { name } else { it }.into()),
                is_one_off: mode == "one-off",
            });
            return None;
        }
        _ => return None,
    };
    Some((at_ns, pod.clone()?, access))
}
