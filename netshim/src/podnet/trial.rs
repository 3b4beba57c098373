//! Temporary neighbours of the host, whose packets pass its firewall: a client, and on a machine
//! that is no node yet, a stand-in for a pod. The kernel removes their links if the process dies.

use std::fs::File;
use std::io::{self, Write as _};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener};
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::time::Duration;

use abi::netlink::{self, NLM_F_ACK, NLM_F_CREATE, NLM_F_EXCL, attribute};
use abi::rtnetlink::LinkSettings;

use super::forward_policy::{self, ForwardPolicy};
use super::{HOST_INTERFACE, POD_INTERFACE, addresses, index_of, inside, open_netlink};
use crate::nft::TrialPort;
use crate::probe::{self, Outcome};
use crate::{Error, sys};

const CLIENT_LINK: &str = "quelea-probe";
/// The host's addresses on the two links, from the range for network tests (RFC 2544). The other
/// end has the next one.
const TOWARDS_CLIENT: Ipv4Addr = Ipv4Addr::new(198, 19, 255, 249);
const TOWARDS_POD: Ipv4Addr = Ipv4Addr::new(198, 19, 255, 253);
/// The wait where no answer is due.
const BRIEFLY: Duration = Duration::from_secs(1);

/// A network namespace behind a veth link of the host.
pub struct Neighbour {
    netns: OwnedFd,
    address: Ipv4Addr,
    link: u32,
}

impl Neighbour {
    /// A client outside the host.
    ///
    /// # Errors
    /// [`Error::Netns`], [`Error::Netlink`], such as while another client exists.
    pub fn client() -> Result<Self, Error> {
        Self::attach(CLIENT_LINK, TOWARDS_CLIENT)
    }

    fn attach(name: &'static str, gateway: Ipv4Addr) -> Result<Self, Error> {
        let failed =
            move |errno| Error::Netlink { op: "set up the test link", object: name.into(), errno };
        let netns = new_netns()?;
        let mut netlink = open_netlink()?;
        add_veth(name, gateway, &netns).map_err(failed)?;
        let address = Ipv4Addr::from_bits(gateway.to_bits() + 1);
        let neighbour = Self { netns, address, link: index_of(name)? };
        netlink.link_up(neighbour.link, LinkSettings::default()).map_err(failed)?;
        netlink.lease_add(neighbour.link, gateway, 30, None).map_err(failed)?;
        std::fs::write(format!("/proc/sys/net/ipv4/conf/{name}/forwarding"), "1")
            .map_err(failed)?;
        neighbour.run(move || {
            const MAIN_TABLE: u8 = 254;
            let (mut netlink, link) = (open_netlink()?, index_of(POD_INTERFACE)?);
            netlink.link_up(link, LinkSettings::default()).map_err(failed)?;
            netlink.lease_add(link, address, 30, None).map_err(failed)?;
            let all = (Ipv4Addr::UNSPECIFIED, 0);
            netlink.table_route_add(MAIN_TABLE, link, all, Some(gateway)).map_err(failed)
        })?;
        Ok(neighbour)
    }

    fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        inside(self.netns.try_clone().map_err(|errno| Error::Netns { op: "enter", errno })?, work)
    }

    /// [`probe::send`] from there. The unspecified address stands for the host.
    ///
    /// # Errors
    /// [`Error::Netns`], [`Error::Thread`].
    pub fn send(
        &self,
        mut targets: Vec<(bool, SocketAddr)>,
        patience: Duration,
    ) -> Result<Vec<Outcome>, Error> {
        for (_, to) in targets.iter_mut().filter(|(_, to)| to.ip().is_unspecified()) {
            to.set_ip(TOWARDS_CLIENT.into());
        }
        self.run(move || Ok(probe::send(&targets, patience)))
    }

    fn listen(&self, port: u16) -> Result<TcpListener, Error> {
        let addr = SocketAddr::from((self.address, port));
        self.run(move || TcpListener::bind(addr).map_err(|errno| Error::Bind { addr, errno }))
    }

    /// Publishes a TCP port and connects to it. On a node, the port leads to an unused address of
    /// the pod network, so nothing answers. Elsewhere a stand-in answers, and then connects to this
    /// client, which is the second outcome.
    ///
    /// # Errors
    /// [`Error::Netns`], [`Error::Netlink`].
    pub fn try_published(&self, port: u16, patience: Duration) -> Result<Vec<Outcome>, Error> {
        let failed = |errno| Error::Netlink {
            op: "publish a test port on",
            object: CLIENT_LINK.into(),
            errno,
        };
        let to = |ip: Ipv4Addr| vec![(true, SocketAddr::from((ip, port)))];
        if let Ok(mesh0) = index_of(HOST_INTERFACE) {
            let all = addresses(&mut open_netlink()?, mesh0)?;
            let Some((IpAddr::V4(gateway), _)) = all.iter().find(|(ip, _)| ip.is_ipv4()) else {
                return Err(Error::Config { field: HOST_INTERFACE, why: "has no IPv4 address" });
            };
            let unused = Ipv4Addr::from_bits(gateway.to_bits() | 0xff);
            let _port = TrialPort::publish(CLIENT_LINK, port, unused).map_err(failed)?;
            return self.send(to(TOWARDS_CLIENT), BRIEFLY);
        }
        // Firewalls know the pod network by the name of its link.
        let pod = Self::attach(HOST_INTERFACE, TOWARDS_POD)?;
        let _servers = (pod.listen(port)?, self.listen(port)?);
        let _port = TrialPort::publish(CLIENT_LINK, port, pod.address).map_err(failed)?;
        // The agent would add the same rules.
        let has_rules = ForwardPolicy::default().repair();
        let outcomes =
            (self.send(to(TOWARDS_CLIENT), patience), pod.send(to(self.address), patience));
        if has_rules {
            forward_policy::remove();
        }
        Ok([outcomes.0?, outcomes.1?].concat())
    }
}

impl Drop for Neighbour {
    fn drop(&mut self) {
        // The kernel would do it later, but an agent may want the name at once.
        let _ = open_netlink().map(|mut netlink| netlink.link_delete(self.link));
    }
}

/// Creates a veth pair whose other end is in `netns`. The host's end gets a MAC address at once:
/// udev would replace a random one during the test, and the neighbour would go on using the old.
fn add_veth(name: &str, gateway: Ipv4Addr, netns: &OwnedFd) -> io::Result<()> {
    const VETH_INFO_PEER: u16 = 1;
    // An empty `ifinfomsg`, and the link's name.
    let link = |name: &str| {
        [vec![0; 16], attribute(libc::IFLA_IFNAME, format!("{name}\0").as_bytes())].concat()
    };
    let place = attribute(libc::IFLA_NET_NS_FD, &netns.as_raw_fd().to_ne_bytes());
    let peer = attribute(VETH_INFO_PEER, &[link(POD_INTERFACE), place].concat());
    let info = [attribute(libc::IFLA_INFO_KIND, b"veth"), attribute(libc::IFLA_INFO_DATA, &peer)];
    let mac = attribute(libc::IFLA_ADDRESS, &[&[2, 0][..], &gateway.octets()].concat());
    let body = [link(name), mac, attribute(libc::IFLA_LINKINFO, &info.concat())].concat();
    let mut socket = File::from(sys::netlink_socket(libc::NETLINK_ROUTE)?);
    let flags = NLM_F_CREATE | NLM_F_EXCL | NLM_F_ACK;
    socket.write_all(&netlink::request(libc::RTM_NEWLINK, flags, 0, &body))?;
    netlink::read_replies(&mut socket, 0, |_, _| {})
}

fn new_netns() -> Result<OwnedFd, Error> {
    let create = || sys::unshare_netns().and_then(|()| File::open("/proc/thread-self/ns/net"));
    let thread = std::thread::Builder::new().spawn(create);
    let thread = thread.map_err(|errno| Error::Thread { op: "start", errno })?;
    let netns = thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
    netns.map(OwnedFd::from).map_err(|errno| Error::Netns { op: "create", errno })
}
