//! A project: its files, the variables of the shell and the options of the command.

use compact::BTreeMap;

use crate::random::Random;
use crate::service;
use crate::text::{NAMES, env_file, saved, template};
use crate::yaml::{self, Yaml, map, raw, text, texts};

#[derive(Default)]
pub(crate) struct Project {
    /// The name of its directory.
    pub(crate) dir: &'static str,
    pub(crate) files: BTreeMap<String, Vec<u8>>,
    pub(crate) shell: BTreeMap<String, String>,
    pub(crate) file_options: Vec<&'static str>,
    pub(crate) env_file_options: Vec<&'static str>,
    pub(crate) profile_options: Vec<&'static str>,
}

impl Project {
    pub(crate) fn generate(seed: u64) -> Self {
        let random = &mut Random::new(seed);
        let mut project =
            Self { dir: random.pick(&["shop", "My_Shop", "a.b-c"]), ..Self::default() };
        for name in random.subset(3, &NAMES) {
            let value = random.pick(&["shell", "", "$B", "a b", "x\ny"]);
            project.shell.insert(name.into(), value.into());
        }
        for dir in ["", "part/", "lib/"] {
            for name in [".env", "a.env", "b.env"] {
                let text = env_file(random);
                project.files.insert(format!("{dir}{name}"), saved(random, &text));
            }
            let lines = format!("# note\nA=\"{}\" \n  B=$A\nC\n", template(random, 1));
            project.files.insert(format!("{dir}raw.env"), lines.into());
        }
        let main = random.pick(&["compose.yaml", "compose.yml", "docker-compose.yml"]);
        let over =
            random.pick(&["compose.override.yaml", "docker-compose.override.yml", "prod.yaml"]);
        let root = project.main_file(random);
        project.files.insert(main.into(), yaml::file(random, &root));
        let root = override_file(random);
        project.files.insert(over.into(), yaml::file(random, &root));
        project.settings(random, main, over);
        project
    }

    fn settings(&mut self, random: &mut Random, main: &'static str, over: &'static str) {
        let mut settings = Vec::new();
        match random.below(6) {
            0 => self.file_options = vec![main, over],
            1 => self.file_options = vec![main],
            2 => settings.push(("COMPOSE_FILE", format!("{main}:./{over}"))),
            3 => {
                settings.push(("COMPOSE_FILE", format!("{main},{over}")));
                settings.push(("COMPOSE_PATH_SEPARATOR", ",".to_owned()));
            }
            _ => {}
        }
        if random.percent(30) {
            settings
                .push(("COMPOSE_PROFILES", random.pick(&["debug", "x, debug", "*", "x"]).into()));
        }
        if random.percent(15) {
            settings.push(("COMPOSE_PROJECT_NAME", random.pick(&["by_variable", ""]).into()));
        }
        if random.percent(15) {
            self.profile_options = random.subset(2, &["debug", "x"]);
        }
        match random.below(12) {
            0 => self.env_file_options = random.subset(2, &["a.env", "lib/b.env", ".env"]),
            1 => settings.push(("COMPOSE_ENV_FILES", "b.env,.env".to_owned())),
            2 => settings.push(("COMPOSE_DISABLE_ENV_FILE", random.pick(&["1", "false"]).into())),
            _ => {}
        }
        let is_in_shell = random.percent(50);
        for (name, value) in settings {
            match self.files.get_mut(".env").filter(|_| !is_in_shell) {
                Some(bytes) => bytes.extend(format!("{name}={value}\n").bytes()),
                None => drop(self.shell.insert(name.into(), value)),
            }
        }
    }

    /// Also adds the files that it includes and extends.
    fn main_file(&mut self, random: &mut Random) -> Yaml {
        let anchor = map(service::keys(random, "", false));
        let mut root = vec![("x-common", Yaml::Marked("&common", Box::new(anchor)))];
        if random.percent(30) {
            root.push((
                "name",
                text(random.pick(&["blog", "my_blog", "${UNSET:-by-default}", "A.b"])),
            ));
        }
        let mut services = Vec::new();
        for name in ["db", "web", "tool_1"] {
            let mut keys = with_image(random, name);
            match random.below(8) {
                0 | 1 => keys.push(("<<", raw("*common"))),
                2 if name != "db" => keys.push(("extends", text("db"))),
                3 => keys.push((
                    "extends",
                    map([("file", text("lib/base.yaml")), ("service", text("base"))]),
                )),
                _ => {}
            }
            if name == "tool_1" {
                keys.push(("profiles", texts(["debug"])));
            }
            services.push((name, map(keys)));
        }
        let mut base = service::keys(random, "", true);
        base.push(("extends", map([("service", text("root"))])));
        let bases = map([("base", map(base)), ("root", map(with_image(random, "root")))]);
        self.files.insert("lib/base.yaml".into(), yaml::file(random, &map([("services", bases)])));
        if random.percent(35) {
            let part = map([("services", map([("part", map(with_image(random, "part")))]))]);
            self.files.insert("part/compose.yaml".into(), yaml::file(random, &part));
            let path = text("part/compose.yaml");
            let entry = match random.below(4) {
                0 => map([("path", path), ("env_file", text("b.env"))]),
                1 => map([("path", path), ("project_directory", text("lib"))]),
                _ => path,
            };
            root.push(("include", Yaml::List(vec![entry])));
            if random.percent(40) {
                services.push(("part", map(service::keys(random, "", true))));
            }
        }
        root.push(("services", map(services)));
        root.push(("volumes", map([("data", raw("null")), ("logs", map([]))])));
        self.shell.insert("TOKEN".into(), "sesame".into());
        let (file, variable) =
            (map([("file", text("./a.env"))]), map([("environment", text("TOKEN"))]));
        root.push(("secrets", map([("one", file.clone()), ("two", variable)])));
        let content = map([("content", text(format!("key: {}\n", template(random, 2))))]);
        root.push(("configs", map([("one", file), ("two", content)])));
        map(root)
    }
}

fn with_image(random: &mut Random, name: &str) -> Vec<(&'static str, Yaml)> {
    let mut keys = service::keys(random, name, false);
    // Services with the same image would share one build.
    let (registry, tag) =
        (random.pick(&["", "example.test/a/"]), random.pick(&["", ":${UNSET-1.10}"]));
    keys.push(("image", text(format!("{registry}{name}{tag}"))));
    keys
}

fn override_file(random: &mut Random) -> Yaml {
    let service = |name| match random.below(10) {
        0 if name == "tool_1" => (name, Yaml::Marked("!reset", Box::new(raw("null")))),
        1 => (name, Yaml::Marked("!override", Box::new(map(with_image(random, name))))),
        _ => (name, map(service::keys(random, name, true))),
    };
    map([("services", map(["web", "db", "tool_1"].map(service)))])
}
