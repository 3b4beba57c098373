//! The login phase (RFC 7143, sections 6, 11.12 and 12.1.3).

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use base64::Engine as _;
use compact::BTreeMap;
use md5::{Digest as _, Md5};
use serde::{Deserialize, Serialize};

use crate::{Connection, Error, Result, field};

const TIMEOUT: Duration = Duration::from_secs(10);
/// A preemption waits for the commands that it aborts.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(20);
pub(crate) const HEADER_BYTES: usize = 48;
const TEXT_BYTES_MAX: usize = 8192;
/// A redirection and a busy target each cost one.
const ATTEMPTS_MAX: usize = 6;
/// Requests for the next stage that a target may put off.
const TRANSITS_MAX: usize = 4;
const DEFAULT_PORT: u16 = 3260;
/// A reconnection counts back from there.
const FIRST_COMMAND: u32 = crate::connection::OWN_COMMANDS_MAX;
pub(crate) const SEGMENT_BYTES: u32 = 256 << 10;

const SECURITY: u8 = 0;
const OPERATIONAL: u8 = 1;
const FULL_FEATURE: u8 = 3;
const TRANSIT: u8 = 0x80;

const OFFER: &str = "HeaderDigest=None,CRC32C\0DataDigest=None,CRC32C\0DefaultTime2Wait=0\0\
    DefaultTime2Retain=0\0ErrorRecoveryLevel=0\0InitialR2T=No\0ImmediateData=Yes\0\
    MaxBurstLength=16776192\0FirstBurstLength=262144\0MaxOutstandingR2T=1\0MaxConnections=1\0\
    DataPDUInOrder=Yes\0DataSequenceInOrder=Yes\0";

/// Who logs in where. It has no `Debug`, because of its secret.
#[derive(Clone, Serialize, Deserialize)]
pub struct Login {
    pub portal: SocketAddr,
    pub initiator: String,
    pub target: String,
    pub lun: u16,
    /// Empty without CHAP.
    pub user: String,
    pub secret: String,
    /// Tells the session from all others of this initiator. The target ends an earlier session
    /// with the same (RFC 7143, 6.3.5).
    pub session: [u8; 5],
}

/// What the target has said so far.
#[derive(Default)]
struct Answers {
    keys: BTreeMap<String, String>,
    next_command: u32,
    next_status: u32,
    stage: u8,
}

impl Login {
    /// Logs in. `pause` waits for a second.
    pub fn connect(&self, pause: &dyn Fn()) -> Result<Connection> {
        self.connect_at(FIRST_COMMAND, pause)
    }

    /// `first` is the number of the first command.
    pub(crate) fn connect_at(&self, first: u32, pause: &dyn Fn()) -> Result<Connection> {
        let (mut portal, mut error) = (self.portal, Error::Protocol("too many redirections"));
        for _ in 0..ATTEMPTS_MAX {
            let mut stream = TcpStream::connect_timeout(&portal, TIMEOUT)?;
            stream.set_nodelay(true)?;
            stream.set_read_timeout(Some(TIMEOUT))?;
            let mut answers = Answers { next_command: first, ..Answers::default() };
            match self.negotiate(&mut stream, &mut answers) {
                Ok(()) => {
                    stream.set_read_timeout(Some(COMMAND_TIMEOUT))?;
                    return Ok(Connection {
                        stream,
                        keys: answers.keys,
                        lun: self.lun,
                        next_status: answers.next_status.into(),
                        next_command: first.into(),
                        commands_sent: 0.into(),
                    });
                }
                Err(Error::Refused(0x100..0x200)) => {
                    portal = answers.redirection().ok_or(Error::Protocol("its new address"))?;
                }
                // Too many connections, service unavailable, and out of resources. LIO sends the
                // second also for a target that it does not have.
                Err(Error::Refused(status @ (0x206 | 0x301 | 0x302))) => {
                    error = Error::NoSession(status);
                    pause();
                }
                // LIO sends no status if it requires CHAP and none is offered.
                Err(Error::Io(error)) if error.kind() == std::io::ErrorKind::UnexpectedEof => {
                    return Err(Error::Hangup);
                }
                Err(error) => return Err(error),
            }
        }
        Err(error)
    }

    fn negotiate(&self, stream: &mut (impl Read + Write), answers: &mut Answers) -> Result<()> {
        let Self { initiator, target, user, .. } = self;
        let methods = if user.is_empty() { "None" } else { "CHAP,None" };
        let greeting = format!(
            "InitiatorName={initiator}\0TargetName={target}\0SessionType=Normal\0AuthMethod={methods}\0"
        );
        self.exchange(stream, Some(OPERATIONAL), &greeting, answers)?;
        let proof = match answers.keys.get("AuthMethod").map(String::as_str) {
            Some("CHAP") => {
                self.exchange(stream, None, "CHAP_A=5\0", answers)?;
                self.proof(answers).ok_or(Error::Protocol("its CHAP challenge"))?
            }
            Some("None") | None => String::new(),
            Some(_) => return Err(Error::Denied { initiator: self.initiator.clone() }),
        };
        let offer = format!("{OFFER}MaxRecvDataSegmentLength={SEGMENT_BYTES}\0");
        for (from, to, mut text) in
            [(SECURITY, OPERATIONAL, proof), (OPERATIONAL, FULL_FEATURE, offer)]
        {
            for _ in 0..TRANSITS_MAX {
                if answers.stage == from {
                    self.exchange(stream, Some(to), &std::mem::take(&mut text), answers)?;
                }
            }
        }
        (answers.stage == FULL_FEATURE).then_some(()).ok_or(Error::Protocol("the login never ends"))
    }

    /// The response to a challenge (RFC 1994, 4.1).
    fn proof(&self, Answers { keys, .. }: &Answers) -> Option<String> {
        let id = keys.get("CHAP_I")?;
        let id = id.strip_prefix("0x").map_or_else(|| id.parse(), |it| u8::from_str_radix(it, 16));
        let challenge = match keys.get("CHAP_C")?.split_at_checked(2)? {
            ("0x" | "0X", text) => identity::hex::decode(&text.to_ascii_lowercase())?,
            (_, text) => base64::engine::general_purpose::STANDARD.decode(text).ok()?,
        };
        let digest = Md5::digest([&[id.ok()?], self.secret.as_bytes(), &challenge].concat());
        Some(format!("CHAP_N={}\0CHAP_R=0x{}\0", self.user, identity::hex::encode(&digest)))
    }

    fn exchange(
        &self,
        stream: &mut (impl Read + Write),
        next_stage: Option<u8>,
        text: &str,
        answers: &mut Answers,
    ) -> Result<()> {
        let flags = answers.stage << 2 | next_stage.map_or(0, |next| TRANSIT | next);
        let mut request = [[0x43, flags, 0, 0], (text.len() as u32).to_be_bytes()].concat();
        // An ISID in the random format.
        request.extend([0x80].into_iter().chain(self.session));
        request.resize(24, 0);
        request.extend(
            [answers.next_command, answers.next_status].map(u32::to_be_bytes).as_flattened(),
        );
        request.resize(HEADER_BYTES, 0);
        request.extend(text.as_bytes());
        request.resize(request.len().next_multiple_of(4), 0);
        stream.write_all(&request)?;

        let mut header = [0; HEADER_BYTES];
        stream.read_exact(&mut header)?;
        let len = u32::from_be_bytes(field(&header, 4)) as usize;
        if header[0] & 0x3f != 0x23 || len > TEXT_BYTES_MAX {
            return Err(Error::Protocol("it is not an iSCSI login response"));
        }
        let mut text = vec![0; len.next_multiple_of(4)];
        stream.read_exact(&mut text)?;
        let text = String::from_utf8_lossy(&text);
        let pairs = text.split('\0').filter_map(|pair| pair.split_once('='));
        answers.keys.extend(pairs.map(|(key, value)| (key.to_owned(), value.to_owned())));
        answers.next_status = u32::from_be_bytes(field(&header, 24)).wrapping_add(1);
        if header[1] & TRANSIT != 0 {
            answers.stage = header[1] & 3;
        }
        match u16::from_be_bytes(field(&header, 36)) {
            0 => Ok(()),
            0x201 | 0x202 => Err(Error::Denied { initiator: self.initiator.clone() }),
            0x203 | 0x204 => Err(Error::NoTarget { initiator: self.initiator.clone() }),
            status => Err(Error::Refused(status)),
        }
    }
}

impl Answers {
    fn redirection(&self) -> Option<SocketAddr> {
        let address = self.keys.get("TargetAddress")?.split(',').next()?;
        address.parse().or_else(|_| format!("{address}:{DEFAULT_PORT}").parse()).ok()
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    fn login(portal: SocketAddr) -> Login {
        let [initiator, target, user, secret] = ["iqn.a", "iqn.b", "u", "b"].map(String::from);
        Login { portal, initiator, target, lun: 0, user, secret, session: [1; 5] }
    }

    /// A target that sends these responses, each as its flags, status and text. A status ends a
    /// connection, and the next one gets the rest.
    fn target(responses: &[(u8, u16, &str)]) -> SocketAddr {
        let mut connections = vec![Vec::new()];
        for (flags, status, text) in responses {
            let (len, bytes) = ((text.len() as u32).to_be_bytes(), connections.last_mut().unwrap());
            let parts =
                [&[0x23, *flags, 0, 0][..], &len, &[0; 28], &status.to_be_bytes(), &[0; 10]];
            bytes.extend(parts.concat().into_iter().chain(text.bytes()));
            bytes.resize(bytes.len().next_multiple_of(4), 0);
            connections.extend((*status != 0).then(Vec::new));
        }
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        std::thread::spawn(move || {
            connections.iter_mut().filter(|it| !it.is_empty()).try_for_each(|bytes| {
                let mut stream = listener.accept()?.0;
                stream.write_all(bytes).and_then(|()| stream.read_to_end(bytes)).map(drop)
            })
        });
        address
    }

    #[test]
    fn a_target_without_room_for_a_session_is_asked_again() {
        let full = (0, 0x301, "");
        let later = target(&[full, (0, 0x206, ""), (0x81, 0, "AuthMethod=None"), (0x87, 0, "")]);
        assert!(login(later).connect(&|| {}).is_ok());
        let error = login(target(&[full; ATTEMPTS_MAX])).connect(&|| {}).err().unwrap();
        assert!(error.to_string().contains("allow multiple sessions"), "{error}");
    }

    #[test]
    fn a_target_that_hangs_up_may_require_chap() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let login = login(listener.local_addr().unwrap());
        std::thread::spawn(move || {
            let mut stream = listener.accept()?.0;
            stream.shutdown(std::net::Shutdown::Write)?;
            stream.read_to_end(&mut Vec::new())
        });
        assert!(matches!(login.connect(&|| {}), Err(Error::Hangup)));
    }

    #[test]
    fn the_proof_is_the_digest_of_id_secret_and_challenge() {
        // The digest of "abc" is in RFC 1321.
        for (id, challenge) in [("97", "0x63"), ("0x61", "0bYw==")] {
            let keys = [("CHAP_I".into(), id.into()), ("CHAP_C".into(), challenge.into())].into();
            let answers = Answers { keys, ..Answers::default() };
            let proof = login(([0; 4], 0).into()).proof(&answers).unwrap();
            assert_eq!(proof, "CHAP_N=u\0CHAP_R=0x900150983cd24fb0d6963f7d28e17f72\0");
        }
    }

    #[test]
    fn a_redirection_is_followed() {
        let real = target(&[(0x81, 0, "AuthMethod=None"), (0x87, 0, "MaxBurstLength=4096")]);
        let group = target(&[(0, 0x101, &format!("TargetAddress={real},1"))]);
        assert_eq!(login(group).connect(&|| {}).unwrap().keys["MaxBurstLength"], "4096");
    }

    #[test]
    fn a_target_cannot_keep_the_login_going() {
        for responses in [&[(0, 0, ""); 20][..], &[(0, 0, &"x".repeat(9000))]] {
            assert!(matches!(login(target(responses)).connect(&|| {}), Err(Error::Protocol(_))));
        }
    }
}
