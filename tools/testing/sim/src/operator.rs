//! The simulated operator: creates, scales, updates, stops and deletes apps.

use rand::RngExt;
use rand::rngs::Xoshiro256PlusPlus;

use crate::marks::Marks;
use crate::node::AppVersion;

/// Apps alive at once; beyond it operators only change what is there.
const APPS_MAX: usize = 6;

/// In runs with bad versions, one of this many never becomes ready.
const BAD_EVERY: u32 = 3;
/// The image of a version that never becomes ready.
pub(crate) const BAD: &str = "bad";

/// One app as its operator wants it.
#[derive(Clone, Debug)]
pub struct App {
    name: String,
    daemon: bool,
    replicas: usize,
    image: u32,
    unique: bool,
    /// A job whose parts never finish.
    is_job: bool,
    forbids_duplicates: bool,
    hard: bool,
    surge: u32,
    unavailable: u32,
    stopped: bool,
    deleted: bool,
    /// The last spec submitted that can get ready.
    text: String,
}

/// All apps there ever were.
#[derive(Debug, Default)]
pub struct Operator {
    /// Whether some versions never get ready.
    errs: bool,
    /// Whether some apps are jobs or forbid duplicates.
    has_fenced_apps: bool,
    apps: Vec<App>,
}

impl Operator {
    /// `errs`: some of the versions that it submits never get ready.
    #[must_use]
    pub fn new(errs: bool, has_fenced_apps: bool) -> Self {
        Self { errs, has_fenced_apps, ..Self::default() }
    }

    /// The operator's next submission, given the number of nodes that are sure to remain.
    pub fn act(
        &mut self,
        nodes: usize,
        rng: &mut Xoshiro256PlusPlus,
        marks: &mut Marks,
    ) -> AppVersion {
        let alive: Vec<usize> = (0..self.apps.len()).filter(|i| !self.apps[*i].deleted).collect();
        if alive.is_empty() || (alive.len() < APPS_MAX && rng.random_bool(0.35)) {
            let mut app = new_app(self.apps.len(), nodes, rng);
            if self.has_fenced_apps && !app.daemon && !app.unique {
                app.is_job = rng.random_ratio(1, 3);
                app.forbids_duplicates = !app.is_job && rng.random();
            }
            marks.hit(if app.daemon { "operator daemon" } else { "operator new" });
            self.apps.push(app);
            let at = self.apps.len() - 1;
            return submitted(&mut self.apps[at], false);
        }
        let at = alive[rng.random_range(0..alive.len())];
        let app = &mut self.apps[at];
        match rng.random_range(0..10) {
            0..4 => {
                app.image += 1;
                app.stopped = false;
                marks.hit("operator update");
            }
            4..7 if !app.daemon => {
                app.replicas = replicas(app.unique, nodes, rng);
                marks.hit("operator scale");
            }
            7 => {
                app.deleted = true;
                marks.hit("operator delete");
            }
            _ => {
                app.stopped = !app.stopped;
                marks.hit("operator stop");
            }
        }
        let bad = self.errs && !app.daemon && !app.is_job && app.image.is_multiple_of(BAD_EVERY);
        if bad {
            marks.hit("operator bad version");
        }
        submitted(app, bad)
    }
}

fn replicas(unique: bool, nodes: usize, rng: &mut Xoshiro256PlusPlus) -> usize {
    let most = if unique { nodes.saturating_sub(1).max(1) } else { (nodes * 3).min(30) };
    rng.random_range(0..=most)
}

fn new_app(number: usize, nodes: usize, rng: &mut Xoshiro256PlusPlus) -> App {
    let unique = rng.random_bool(0.25);
    App {
        name: format!("app{number}"),
        daemon: rng.random_bool(0.15),
        replicas: replicas(unique, nodes, rng).max(1),
        image: 1,
        unique,
        is_job: false,
        forbids_duplicates: false,
        hard: rng.random_bool(0.2),
        surge: rng.random_range(0..3),
        unavailable: rng.random_range(1..3),
        stopped: false,
        deleted: false,
        text: String::new(),
    }
}

fn submitted(app: &mut App, bad: bool) -> AppVersion {
    let App { name, image, surge, unavailable, .. } = &*app;
    let kind = if bad { BAD } else { "img" };
    let mut text = format!("app = \"sim/{name}\"\n");
    if app.daemon {
        text.push_str("kind = \"daemon\"\n");
    } else {
        let (key, least) = if app.is_job { ("completions", 1) } else { ("replicas", 0) };
        text.push_str(&format!("{key} = {}\n", app.replicas.max(least)));
    }
    if app.is_job {
        text.push_str("kind = \"job\"\npartition.replace_after = \"0s\"\n");
    }
    if app.forbids_duplicates {
        text.push_str("partition.duplicates = false\n");
    }
    text.push_str(&format!(
        "[[container]]\nname = \"main\"\nimage = \"{kind}:{image}\"\ncpu = 0.1\nmemory = \"64Mi\"\n"
    ));
    if !app.daemon {
        text.push_str("[place]\n");
        if app.unique {
            text.push_str("unique = \"host\"\n");
        }
        if app.hard {
            text.push_str("spread = [{ by = \"rack\", max_skew = 1, mode = \"hard\" }]\n");
        }
    }
    if !app.is_job {
        text.push_str(&format!(
            "[update]\nmax_surge = {surge}\nmax_unavailable = {unavailable}\nwatch = \"1s\"\n"
        ));
    }
    let before = app.text.clone();
    if !bad {
        app.text.clone_from(&text);
    }
    AppVersion {
        before,
        namespace: "sim".into(),
        app: app.name.clone(),
        stopped: app.stopped,
        deleted: app.deleted,
        text,
        ..AppVersion::default()
    }
}
