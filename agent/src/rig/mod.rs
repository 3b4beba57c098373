//! A whole node for tests. Its sockets, log and addresses are real, in its own network namespace;
//! containers are not. The test acts as worker, fetcher, shims, operator and peers.

mod machine;
mod peer;
mod volumes;

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::fd::AsRawFd as _;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::body::Body;
use axum::http::{Method, Request};
use bundle::Bundle;
use client::opener::Opener;
use compact::BTreeMap;
use crossbeam_channel::{Receiver, bounded};
use fetch::pull::Puller;
use http_body_util::BodyExt as _;
use hyper_util::service::TowerToHyperService;
use identity::tls::{self, Caller, Peer};
use identity::{Credentials, OperatorKey};
use imagefs::{Digest, ImageHints, ImageRecord, Store};
use initd::init::link::InitEnd;
use journal::Journal;
use pods::grants::HostGrants;
use pods::worker::Job;
use records::{Key, Submission};
use setup::config::NodeFile;
use storage::disk::Layer;
use wiring::Shell as _;

use crate::api::router;
use crate::calls::{CALLS_MAX, Core};
use crate::event_loop::{Call, GOSSIP, Handler as _, INIT, WAKER};
use crate::node::command::{Command, Submit};
use crate::node::{
    Channels, Cluster, Error, LocalPods, Machine, Node, Outbox, Part, Resources, find_pods, views,
};
use crate::state::ServerState;

pub(crate) use machine::{FakeMachine, FakePod};
pub(crate) use peer::FakePeer;
pub(crate) use volumes::mounting;

/// The capacity of channels to the threads that the test replaces.
const WAITING_MAX: usize = 64;
/// Longer than anything takes on a busy machine.
const PATIENCE: Duration = Duration::from_secs(60);

/// The node n1 of a flock of its own.
pub(crate) struct Rig {
    pub(crate) node: Node,
    pub(crate) operator: OperatorKey,
    pub(crate) shared: ServerState,
    /// Orders for moves and disk scans, which only the test serves.
    pub(crate) moves: Receiver<storage::volumes::slots::Order>,
    pub(crate) layers: Receiver<Vec<Layer>>,
    pub(crate) machine: FakeMachine,
    pub(crate) peers: BTreeMap<String, FakePeer>,
    /// PID 1's end of the link, if the node has one.
    pub(crate) init: Option<InitEnd>,
    pub(crate) dir: Dir,
    pub(crate) bundle: Bundle,
    file: NodeFile,
    queues: Queues,
    poll: mio::Poll,
}

/// The channels that [`Rig::turn`] serves in place of the agent's threads.
struct Queues {
    jobs: Receiver<Job>,
    orders: Receiver<fetch::Order>,
    calls: Receiver<Call<Node>>,
}

/// An image of which nothing exists but its record.
pub(crate) fn image(reference: &str) -> ImageRecord {
    let digest = Digest::of(reference.as_bytes());
    ImageRecord {
        reference: imagefs::reference(reference).unwrap(),
        manifest_digest: digest,
        manifest_bytes: 1,
        config_digest: digest,
        config_bytes: 1,
        platform: "linux/amd64".into(),
        layers: Vec::new(),
        origin: String::new(),
        says: ImageHints::default(),
    }
}

/// The HTTP status and the message of an error.
pub(crate) fn refusal(error: Error) -> (u16, String) {
    (error.code().status(), error.to_string())
}

/// An app of one container; `more` goes before it.
pub(crate) fn spec(app: &str, more: &str) -> String {
    format!("app = \"{app}\"\n{more}\n[[container]]\nname = \"main\"\nimage = \"{app}:1\"\n")
}

/// The app `kv`, whose files outlive its pods. `more` goes before its volume.
pub(crate) fn kv(more: &str) -> String {
    let volume = "[[volume]]\nname = \"data\"\nkind = \"local\"\nsize = \"64Mi\"";
    spec("kv", &format!("{more}\n{volume}"))
        + "mounts = [{ volume = \"data\", path = \"/data\" }]\n"
}

/// Deviations from the default node.
#[derive(Default)]
pub(crate) struct Options<'a> {
    /// More lines for `node.toml`.
    pub(crate) config: &'a str,
    /// Its PID 1 is Quelea's.
    pub(crate) init: bool,
    /// Why it serves no pods.
    pub(crate) maintenance: Option<&'a str>,
    /// What PID 1 found, as `run/boot` has it.
    pub(crate) boot: &'a str,
}

/// A directory that is removed unless the test fails.
pub(crate) struct Dir(PathBuf);

impl std::ops::Deref for Dir {
    type Target = std::path::Path;

    fn deref(&self) -> &std::path::Path {
        &self.0
    }
}

impl Drop for Dir {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            let _ = std::fs::remove_dir_all(&self.0);
        }
    }
}

impl Rig {
    /// A single node with a pod prefix.
    pub(crate) fn new() -> Self {
        Self::with(&Options::default())
    }

    pub(crate) fn with(options: &Options<'_>) -> Self {
        skip::unless_root();
        nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNET).unwrap();
        let up = std::process::Command::new("ip").args(["link", "set", "lo", "up"]).status();
        assert!(up.unwrap().success());
        let dir = scratch::temp_dir("rig");
        let bundle = Bundle::create(&dir.join("flock"), "test", "alice").unwrap();
        bundle.issue_node("n1", &dir.join("n1")).unwrap();
        let file = format!(
            "address = \"127.0.0.1\"\ncredentials = \"{0}/n1\"\nstate = \"{0}/state\"\nrun = \"{0}/run\"\n{1}",
            dir.display(),
            options.config
        );
        let file = NodeFile::parse(&file).unwrap();
        std::fs::create_dir_all(file.run.join("pods")).unwrap();
        std::fs::create_dir_all(&file.state).unwrap();
        std::fs::write(file.run.join("boot"), options.boot).unwrap();
        // Saves a prefix as if after a restart, since a new claim would take a second.
        let prefix = bundle.info.pods().unwrap().node(3).unwrap();
        let remembered = format!("{{\"prefix4\":\"{prefix}\"}}");
        std::fs::write(file.state.join("network.json"), remembered).unwrap();
        let machine = FakeMachine::default();
        let mut rig = Self::open(Dir(dir), bundle, file, machine, BTreeMap::new(), options);
        if options.maintenance.is_none() {
            rig.until("it has addresses", |rig| rig.status().network_ready);
        }
        rig
    }

    /// Kills the agent and starts another; `meanwhile` runs in between.
    pub(crate) fn restart(self, meanwhile: impl FnOnce(&mut FakeMachine)) -> Self {
        let Self { node, shared, mut machine, peers, dir, bundle, file, init, .. } = self;
        drop((node, shared, init));
        machine.pods.values_mut().for_each(FakePod::lose_agent);
        meanwhile(&mut machine);
        let mut rig = Self::open(dir, bundle, file, machine, peers, &Options::default());
        rig.until("it has addresses", |rig| rig.status().network_ready);
        rig
    }

    fn open(
        dir: Dir,
        bundle: Bundle,
        file: NodeFile,
        mut machine: FakeMachine,
        peers: BTreeMap<String, FakePeer>,
        options: &Options<'_>,
    ) -> Self {
        let config = file.resolve("n1", &[], &Default::default(), &Default::default()).unwrap();
        let credentials = Credentials::open(&config.credentials).unwrap();
        let trust = Arc::new(credentials.trust().unwrap());
        let store = Arc::new(Store::open(config.state.join("images")).unwrap());
        let poll = mio::Poll::new().unwrap();
        let waker = Arc::new(mio::Waker::new(poll.registry(), WAKER).unwrap());
        let (job_sender, jobs) = bounded(WAITING_MAX);
        let (order_sender, orders) = bounded(WAITING_MAX);
        let (layer_sender, layers) = bounded(WAITING_MAX);
        let (move_sender, moves) = bounded(WAITING_MAX);
        let (call_sender, calls) = bounded(CALLS_MAX);
        let journal = Journal::start(&config.state).unwrap();
        let tls = tls::client(&config.credentials, "node").unwrap();
        let secret = credentials.sealing_secret().unwrap();
        let opener = Arc::new(Opener::new(secret, trust.clone(), tls));
        let (init, link) = options.init.then(|| InitEnd::pair().unwrap()).unzip();
        if let Some(link) = &link {
            let fd = link.as_raw_fd();
            let readable = mio::Interest::READABLE;
            poll.registry().register(&mut mio::unix::SourceFd(&fd), INIT, readable).unwrap();
        }
        let (adopted, remains) = std::thread::scope(|scope| {
            // The shims have to answer during the search.
            let found = scope.spawn(|| find_pods(&config.run.join("pods"), None));
            while !found.is_finished() {
                machine.play();
                std::thread::sleep(Duration::from_millis(1));
            }
            found.join().unwrap()
        });
        let own = Machine::new(file.clone(), dir.join("node.toml"), link, options.maintenance);
        let resources = Resources {
            credentials,
            trust: trust.clone(),
            store: store.clone(),
            cgroup: None,
            channels: Channels {
                jobs: job_sender,
                orders: order_sender,
                layers: layer_sender,
                moves: move_sender,
                journal: journal.clone(),
            },
            registry: poll.registry().try_clone().unwrap(),
            adopted,
            remains,
            conditions: Vec::new(),
            machine: own,
            granted: HostGrants::open(&config.grants, None),
            layering: String::new(),
            overlay: Box::new(netshim::overlay::InProcess::default()),
        };
        let shared = ServerState {
            core: Core::new(call_sender, waker),
            store: store.clone(),
            state: config.state.clone(),
            puller: Puller::new(
                store,
                fetch::registry::Settings::default(),
                opener.clone(),
                fetch::Slots::of_machine(2, 0),
            ),
            uploads: Arc::default(),
            relays: Arc::default(),
            machine: Arc::default(),
            replacing: Arc::default(),
            backups: Arc::default(),
            monitor: Arc::default(),
            replicas: Arc::default(),
            trust,
            opener,
            name: config.name.as_str().into(),
            journal,
        };
        let mut node = Node::open(config, resources).unwrap();
        crate::node::command::ReportClock { skew: None }.run(&mut node);
        let operator = OperatorKey::open(&dir.join("flock")).unwrap();
        Self {
            node,
            operator,
            shared,
            moves,
            layers,
            machine,
            peers,
            init,
            dir,
            bundle,
            file,
            queues: Queues { jobs, orders, calls },
            poll,
        }
    }

    /// Adds a peer with these labels.
    pub(crate) fn peer(&mut self, name: &str, labels: &[(&str, &str)]) -> &mut FakePeer {
        let dir = self.dir.join(name);
        self.bundle.issue_node(name, &dir).unwrap();
        let ip = Ipv4Addr::new(127, 0, 0, u8::try_from(self.peers.len()).unwrap() + 2);
        let mut peer = FakePeer::open(name, ip, self.cluster().config.gossip_addr(), &dir);
        let labels = labels.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned()));
        peer.record.labels.extend(labels);
        self.peers.insert(name.to_owned(), peer);
        self.publish_peer(name);
        self.peers.get_mut(name).unwrap()
    }

    /// Publishes a peer's record and waits until the node has it.
    pub(crate) fn publish_peer(&mut self, name: &str) {
        self.peers.get_mut(name).unwrap().publish();
        self.until("it is known", |rig| {
            let known = rig.cluster().nodes.get(name).is_some_and(|known| {
                let said = &rig.peers[name].record;
                (&known.labels, &known.data, &known.epochs, &known.images)
                    == (&said.labels, &said.data, &said.epochs, &said.images)
            });
            known && rig.cluster().is_live(name)
        });
    }

    /// Runs the node and its fakes until a condition holds.
    pub(crate) fn until(&mut self, what: &str, mut so: impl FnMut(&mut Self) -> bool) {
        let start = Instant::now();
        while !so(self) {
            assert!(start.elapsed() < PATIENCE, "not so: {what}. Events:\n{}", self.events());
            self.turn();
        }
    }

    /// Runs until the node is idle, without waiting for later timers.
    pub(crate) fn settle(&mut self) {
        let mut quiet = 0;
        while quiet < 3 {
            quiet = if self.turn() { 0 } else { quiet + 1 };
        }
    }

    /// One turn of [`crate::event_loop::run`]. Returns true if there was work.
    pub(crate) fn turn(&mut self) -> bool {
        let mut ready = mio::Events::with_capacity(64);
        self.poll.poll(&mut ready, Some(Duration::from_millis(1))).unwrap();
        let mut busy = false;
        for event in &ready {
            match event.token() {
                WAKER => {}
                urgent @ (GOSSIP | INIT) => self.node.urgent_readable(urgent),
                shim => {
                    busy = true;
                    self.node.shim_readable(shim);
                }
            }
        }
        for job in self.queues.jobs.try_iter().collect::<Vec<_>>() {
            busy = true;
            if let Some(done) = self.machine.work(job) {
                self.node.job_done(done);
            }
        }
        for order in self.queues.orders.try_iter().collect::<Vec<_>>() {
            busy = true;
            let fetched = self.machine.fetch(&order);
            self.node.fetch_done(fetched);
        }
        for call in self.queues.calls.try_iter().collect::<Vec<_>>() {
            busy = true;
            call(&mut self.node);
        }
        busy |= self.machine.play();
        self.node.tick_gossip();
        // The deadline only ends a livelock; a busy machine must not reach it.
        assert!(self.node.dispatch(Instant::now() + Duration::from_secs(60)));
        self.node.tick();
        self.peers.values_mut().for_each(FakePeer::turn);
        busy
    }

    /// What an operator would sign for an app.
    pub(crate) fn submission(&self, document: &str) -> Submission {
        let spec = sched::Spec::parse(document, "spec").unwrap();
        let images = spec.containers.iter().map(|c| (c.image.clone(), image(&c.image).encode()));
        let place = (spec.namespace.as_str(), spec.app.as_str());
        let range = self.cluster().credentials.info.pods().unwrap();
        let address = identity::range::service_address(range, place, &Default::default());
        Submission {
            namespace: spec.namespace.clone(),
            app: spec.app.clone(),
            generation: 1,
            document: document.to_owned(),
            images: images.collect(),
            address: address.unwrap().to_string(),
            since_ms: 1,
            ..Submission::default()
        }
    }

    /// Signs and submits a record as the operator.
    pub(crate) fn put(&mut self, key: &str, body: Option<Vec<u8>>) -> Result<(), (u16, String)> {
        let last = self.cluster().signed_record(key);
        let record = self.operator.record(key, last.as_ref(), body);
        for record in self.operator.split_into_chunks(record) {
            self.submit(record)?;
        }
        self.settle();
        Ok(())
    }

    pub(crate) fn run(&mut self, document: &str) -> Result<(), (u16, String)> {
        let submission = self.submission(document);
        let key = Key::App(&submission.namespace, &submission.app).to_string();
        self.put(&key, Some(submission.encode()))
    }

    /// Runs an app of the namespace `default` until all its pods here are ready.
    pub(crate) fn up(&mut self, document: &str, pods: usize) {
        self.run(document).unwrap();
        self.until("its pods are ready", |rig| {
            let all = rig.pods();
            all.len() == pods && all.iter().all(|pod| pod.ready)
        });
    }

    pub(crate) fn command<C: Command>(&mut self, command: C) -> C::Answer {
        command.run(&mut self.node)
    }

    pub(crate) fn submit(
        &mut self,
        record: gossip::Record,
    ) -> Result<(client::types::SubmitResponse, tokio::sync::oneshot::Receiver<()>), (u16, String)>
    {
        self.command(Submit { record, is_restored: false, from: String::new() }).1.map_err(refusal)
    }

    pub(crate) fn part<P: Part>(&self) -> &P {
        P::of(&self.node)
    }

    pub(crate) fn cluster(&self) -> &Cluster {
        self.part()
    }

    pub(crate) fn status(&self) -> client::types::Status {
        let all = Default::default();
        views::status(self.part(), self.part(), self.part(), self.part(), self.part(), &all)
    }

    pub(crate) fn node_view(&self, name: &str) -> Option<client::types::Node> {
        views::node(self.part(), name, &Default::default())
    }

    pub(crate) fn why(&self, namespace: &str, app: &str) -> Option<client::types::Why> {
        views::why(self.part(), self.part(), namespace, app)
    }

    pub(crate) fn claim(&self, namespace: &str, pod: &str) -> Result<String, Error> {
        self.part::<LocalPods>().find(namespace, pod)
    }

    pub(crate) fn pods(&self) -> Vec<client::types::Pod> {
        let page =
            |after: Option<&str>| views::pods_page(self.cluster(), &Default::default(), after);
        let next =
            |last: &crate::node::Page<_>| last.next.as_deref().map(|after| page(Some(after)));
        std::iter::successors(Some(page(None)), next).flat_map(|page| page.items).collect()
    }

    /// The fake pod `APP.SLOT` of the namespace `default`.
    pub(crate) fn pod(&mut self, name: &str) -> &mut FakePod {
        let claim = self.claim("default", name).unwrap();
        self.machine.pods.get_mut(&claim).unwrap()
    }

    /// The fields of the events with this reason code.
    pub(crate) fn events_of(&self, reason: &str) -> Vec<events::Fields> {
        let events = self.part::<Outbox>().events().since(0, &Default::default());
        events.into_iter().filter(|event| event.reason == reason).map(|e| e.fields).collect()
    }

    /// All events, one per line.
    pub(crate) fn events(&self) -> String {
        let events = self.part::<Outbox>().events().since(0, &Default::default());
        events.iter().map(|event| format!("{}: {}\n", event.about, event.message)).collect()
    }

    /// A `GET` by root that has to succeed.
    pub(crate) fn json<T: serde::de::DeserializeOwned>(&mut self, path: &str) -> T {
        let (status, body) = self.get(path);
        assert_eq!(status, 200, "{path}: {body}");
        serde_json::from_str(&body).unwrap()
    }

    /// A `GET` by root.
    pub(crate) fn get(&mut self, path: &str) -> (u16, String) {
        self.call(Method::GET, path, Caller::Root, Vec::new())
    }

    /// Calls the API, and returns status and body.
    pub(crate) fn call(
        &mut self,
        method: Method,
        path: &str,
        caller: Caller,
        body: Vec<u8>,
    ) -> (u16, String) {
        let (status, body) = self.call_for_bytes(method, path, caller, body);
        (status, String::from_utf8(body).unwrap())
    }

    /// Like [`Self::call`], for a binary response.
    pub(crate) fn call_for_bytes(
        &mut self,
        method: Method,
        path: &str,
        caller: Caller,
        body: Vec<u8>,
    ) -> (u16, Vec<u8>) {
        let request = Request::builder().method(method).uri(path).extension(caller);
        let request = request.body(Body::from(body)).unwrap();
        let app = TowerToHyperService::new(router::members(self.shared.clone()));
        self.meanwhile(path, async move {
            let answer = hyper::service::Service::call(&app, request).await.unwrap();
            let status = answer.status().as_u16();
            let body = axum::body::to_bytes(answer.into_body(), usize::MAX).await.unwrap();
            (status, body.to_vec())
        })
    }

    /// The chunks of a streaming response.
    pub(crate) fn follow(&self, path: &str) -> crossbeam_channel::Receiver<String> {
        self.follow_as(Caller::Root, path)
    }

    pub(crate) fn follow_as(&self, caller: Caller, path: &str) -> Receiver<String> {
        let request = Request::builder().uri(path).extension(caller);
        let request = request.body(Body::empty()).unwrap();
        let app = TowerToHyperService::new(router::members(self.shared.clone()));
        let (sender, receiver) = bounded(WAITING_MAX);
        std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            runtime.unwrap().block_on(async {
                let answer = hyper::service::Service::call(&app, request).await.unwrap();
                let mut body = answer.into_body();
                while let Some(Ok(frame)) = body.frame().await {
                    let bytes = frame.into_data().unwrap();
                    if sender.send(String::from_utf8_lossy(&bytes).into_owned()).is_err() {
                        return;
                    }
                }
            });
        });
        receiver
    }

    /// Runs the node until another thread has finished `work`.
    pub(crate) fn meanwhile<T: Send + 'static>(
        &mut self,
        what: &str,
        work: impl Future<Output = T> + Send + 'static,
    ) -> T {
        let working = std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            runtime.unwrap().block_on(work)
        });
        self.until(what, |_| working.is_finished());
        working.join().unwrap()
    }

    /// An operator or a node of this flock, as its certificate shows it.
    pub(crate) fn caller(&self, name: &str) -> Caller {
        let from = SocketAddr::from((IpAddr::from([10, 0, 0, 9]), 1000));
        let peer =
            |public: Vec<u8>| Peer { name: name.into(), public: public.try_into().unwrap(), from };
        match self.shared.trust.operator(name) {
            Some(record) => Caller::Operator(peer(record.public)),
            None => Caller::Node(peer(self.shared.trust.node(name).unwrap().public)),
        }
    }
}

#[test]
fn a_node_alone_runs_an_app_and_ends_it() {
    let mut rig = Rig::new();
    rig.up(&spec("web", "replicas = 2"), 2);
    assert_eq!(rig.machine.orders.len(), 1);
    assert_eq!(rig.machine.orders[0].record, image("web:1"));
    let (status, body) = rig.get("/v1/pods");
    assert!(status == 200 && body.contains("web.1"), "{body}");
    rig.put("s/default/web", None).unwrap();
    rig.until("its pods are gone", |rig| rig.pods().is_empty());
    assert!(rig.machine.pods.is_empty());
}

#[test]
fn peers_are_members_with_what_they_say() {
    let mut rig = Rig::new();
    rig.peer("n2", &[("rack", "r2")]);
    let view = rig.node_view("n2").unwrap();
    assert_eq!((view.state.as_str(), view.labels["rack"].as_str()), ("alive", "r2"));
}
