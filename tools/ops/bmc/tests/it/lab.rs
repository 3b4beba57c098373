//! A network namespace with a directory and the emulators that a test starts in it.

use std::fs::File;
use std::io::Read as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use bmc::{Access, Address, Bmc, Error, Fingerprint, Options, Password, Power};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

pub(crate) const PASSWORD: &str = "c0rrect-h0rse";
pub(crate) const WRONG_PASSWORD: &str = "wr0ng-h0rse";
/// Python starts slowly on a busy machine.
const START_TIMEOUT: Duration = Duration::from_secs(120);

pub(crate) struct Lab {
    pub(crate) dir: PathBuf,
    pub(crate) options: Options,
    servers: Vec<Child>,
}

/// Runs a test's requests on its own thread, which alone is in the namespace.
pub(crate) fn run<T>(work: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(work)
}

pub(crate) fn access(address: &str, fingerprint: Option<Fingerprint>) -> Access {
    let (address, password) = (Address::parse(address).unwrap(), Password::new(PASSWORD.into()));
    Access { address, user: "admin".into(), password, fingerprint }
}

impl Lab {
    pub(crate) fn new(test: &str) -> Self {
        skip::unless_root();
        skip::unless_installed(&["ip", "openssl"]);
        nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNET).unwrap();
        let dir = scratch::temp_dir(&format!("bmc-{test}"));
        let options = Options { trust_store: Vec::new(), ..Options::new(Duration::from_secs(60)) };
        let lab = Self { dir, options, servers: Vec::new() };
        lab.sh("ip link set lo up");
        lab
    }

    pub(crate) fn sh(&self, script: &str) -> String {
        let output = Command::new("sh").args(["-ec", script]).current_dir(&self.dir).output();
        let output = output.unwrap();
        assert!(output.status.success(), "{script}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    }

    /// The file is executable.
    pub(crate) fn write(&self, name: &str, text: &str) {
        let path = self.dir.join(name);
        std::fs::write(&path, text).unwrap();
        std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o700)).unwrap();
    }

    /// Empty if the file is missing.
    pub(crate) fn read(&self, name: &str) -> String {
        let text = |file: File| std::io::read_to_string(file.take(1 << 20)).unwrap();
        File::open(self.dir.join(name)).map(text).unwrap_or_default()
    }

    /// Writes `key.pem` and `cert.pem` as a factory would: self-signed, and for no address.
    pub(crate) fn factory_certificate(&self) -> Fingerprint {
        let text = self.sh(
            "openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=factory -keyout key.pem -out cert.pem
             openssl x509 -in cert.pem -noout -fingerprint -sha256",
        );
        Fingerprint::parse(text.trim().split_once('=').unwrap().1).unwrap()
    }

    /// Starts a server with its output in `PROGRAM.log`, and waits for its `tcp` or `udp` port.
    pub(crate) fn serve(&mut self, program: &str, args: &str, protocol: &str, port: u16) {
        skip::unless_installed(&[program]);
        let name = format!("{program}.log");
        let log = File::create(self.dir.join(&name)).unwrap();
        let mut command = Command::new(program);
        command.args(args.split(' ')).current_dir(&self.dir).env("TMPDIR", &self.dir);
        command.stdin(Stdio::null()).stdout(log.try_clone().unwrap()).stderr(log);
        self.servers.push(command.spawn().unwrap());
        let (start, table) = (Instant::now(), format!("/proc/thread-self/net/{protocol}"));
        while !self.read(&table).contains(&format!(":{port:04X} ")) {
            let runs = self.servers.iter_mut().all(|server| server.try_wait().unwrap().is_none());
            assert!(runs && start.elapsed() < START_TIMEOUT, "{}", self.read(&name));
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    /// Stops or continues all servers.
    pub(crate) fn signal(&self, signal: Signal) {
        for server in &self.servers {
            kill(Pid::from_raw(server.id().try_into().unwrap()), signal).unwrap();
        }
    }

    pub(crate) async fn connect(&self, access: &Access) -> (Bmc, Power) {
        Bmc::connect(access, &self.options).await.unwrap()
    }

    /// Connects to servers that answer only after `delay`.
    pub(crate) async fn connect_slowly(&self, access: &Access, delay: Duration) -> (Bmc, Power) {
        self.signal(Signal::SIGSTOP);
        let resume = async {
            tokio::time::sleep(delay).await;
            self.signal(Signal::SIGCONT);
        };
        tokio::join!(self.connect(access), resume).0
    }

    /// The error of a connection that must fail. It must not contain a password.
    pub(crate) async fn refusal(&self, access: &Access) -> Error {
        let error = Bmc::connect(access, &self.options).await.err().unwrap();
        assert!(!format!("{error} {error:?}").contains("h0rse"), "{error:?}");
        error
    }
}

impl Drop for Lab {
    fn drop(&mut self) {
        for server in &mut self.servers {
            let _ = server.kill();
            let _ = server.wait();
        }
        let _ = std::fs::remove_dir_all(&self.dir);
    }
}
