//! `quelea run IMAGE`: generates a spec from an image and command-line options.

use ops_context::context::Context;
use std::io::Read as _;
use std::path::Path;

use anyhow::{Context as _, Result, bail, ensure};
use toml::{Table, Value};

use super::Input;
use ops_context::context::split_namespace;
use ops_context::input;
use ops_context::port_mapping::PortMapping;

/// The bytes read to tell a text file from a binary.
const PEEK_BYTES: u64 = 4096;

/// Options for an app that is run from an image, without a spec file.
#[derive(Clone, Debug, Default)]
pub struct ImageOptions {
    /// `[NAMESPACE/]NAME`; by default the image's name.
    pub name: Option<String>,
    pub replicas: Option<u32>,
    /// The container's ports; the first is used for the readiness check.
    pub port: Vec<u16>,
    pub publish: Vec<PortMapping>,
    /// `KEY=VALUE` pairs.
    pub env: Vec<String>,
}

/// Whether an argument of `quelea run` is a spec file rather than an image.
pub fn is_spec(what: &str) -> bool {
    let path = Path::new(what);
    if what == "-" || path.extension().is_some_and(|e| e == "toml") {
        return true;
    }
    match path.metadata() {
        Ok(file) if file.is_file() => is_named_as_file(what) || is_text(path),
        // A pipe, such as the shell's `<(...)`.
        Ok(file) => !file.is_dir(),
        Err(_) => false,
    }
}

fn is_named_as_file(what: &str) -> bool {
    let name = what.to_ascii_lowercase();
    name.contains(".toml.")
        || [".yml", ".yaml", ".json", ".txt"].iter().any(|ending| name.ends_with(ending))
}

/// A directory often holds a binary with the same name as its image. An unreadable file counts as
/// text, so that the spec reader reports the error.
fn is_text(path: &Path) -> bool {
    let mut start = Vec::new();
    let read = std::fs::File::open(path).map(|file| file.take(PEEK_BYTES).read_to_end(&mut start));
    !matches!(read, Ok(Ok(_))) || !start.contains(&0) || compose::is_utf16(&start)
}

/// Returns the tagged reference that selects the image when a file has the same name.
pub fn as_image(what: &str) -> Option<String> {
    let image = format!("{what}:latest");
    let is_spec = what.ends_with(".toml");
    (!is_spec && imagefs::reference(&image).is_ok()).then_some(image)
}

/// Rejects an argument that looks like a missing file: an image of that name could be anyone's.
fn reject_missing_file(what: &str) -> Result<()> {
    let path = Path::new(what);
    let has_ending = is_named_as_file(what);
    let specs = || {
        let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty())?;
        let mut files = std::fs::read_dir(dir).ok()?.flatten();
        files.find(|file| file.path().extension().is_some_and(|e| e == "toml"))
    };
    let Some(image) = as_image(what).filter(|_| has_ending || specs().is_some()) else {
        return Ok(());
    };
    bail!("there is no file {what}; to run the image of that name, use {image}")
}

/// Rejects image options next to a spec, which has its own keys for them.
pub fn reject_image_options(args: &Input) -> Result<()> {
    let options = &args.options;
    let given = [
        ("--name", options.name.is_some()),
        ("--replicas", options.replicas.is_some()),
        ("--port", !options.port.is_empty()),
        ("--publish", !options.publish.is_empty()),
        ("--env", !options.env.is_empty()),
        ("-- ARGUMENTS", !args.args.is_empty()),
    ];
    match given.iter().find(|(_, given)| *given) {
        Some((flag, _)) => {
            bail!(
                "{flag} applies only when running an image; {} is a spec file, so put the setting in that file",
                args.what
            )
        }
        None => Ok(()),
    }
}

/// For an image, adds the variables of `--env-file` before those of `--env`, which therefore win.
pub fn with_env_files(mut args: Input) -> Result<Input> {
    if args.compose.env_file.is_empty() || is_spec(&args.what) || super::are_several(&args.all()) {
        return Ok(args);
    }
    let mut env = Vec::new();
    for path in std::mem::take(&mut args.compose.env_file) {
        let failure = || format!("cannot read --env-file {}", path.display());
        let text = input::SETTINGS.read_text(&path).with_context(failure)?;
        env.extend(variables(&text, |name| std::env::var(name).ok()).with_context(failure)?);
    }
    args.options.env.splice(..0, env);
    Ok(args)
}

/// Parses a file as `docker run --env-file` does: values are literal, and a name alone passes on
/// the user's own variable.
fn variables(text: &str, own: impl Fn(&str) -> Option<String>) -> Result<Vec<String>> {
    let mut pairs = Vec::new();
    for (index, line) in text.trim_start_matches('\u{feff}').lines().enumerate() {
        let line = line.trim_start();
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let name = line.split('=').next().unwrap_or(line);
        let is_valid = !name.is_empty() && !name.contains(char::is_whitespace);
        ensure!(is_valid, "line {}: expected KEY=VALUE, without spaces in KEY", index + 1);
        pairs.extend(match line.contains('=') {
            true => Some(line.to_owned()),
            false => own(name).map(|value| format!("{name}={value}")),
        });
    }
    Ok(pairs)
}

/// An image's name without tag and digest.
fn repository(image: &str) -> &str {
    let name = image.split('@').next().unwrap_or(image);
    // A colon before a slash is a port.
    name.rsplit_once(':').filter(|(_, tag)| !tag.contains('/')).map_or(name, |(name, _)| name)
}

/// Returns the default app name: the last part of the repository, made a valid name.
pub fn name_of(image: &str) -> String {
    let name = repository(image);
    let name = name.rsplit('/').next().unwrap_or(name).to_ascii_lowercase();
    name.replace(['.', '_'], "-").trim_matches('-').to_owned()
}

/// Returns the text of the spec for an image.
pub fn spec(args: &Input) -> Result<String> {
    let image = args.what.as_str();
    reject_missing_file(image)?;
    if let Err(error) = imagefs::reference(image) {
        let path = Path::new(image);
        ensure!(!path.exists(), "{image} is neither a text file nor a valid image name");
        bail!("there is no file {image}, and it is not a valid image name: {error}");
    }
    write(image, &args.args, &args.options)
}

/// Recovers the image, arguments and options from a spec that a command line generated.
fn command_line(document: &str) -> Option<(String, Vec<String>, ImageOptions)> {
    let mut table: Table = document.parse().ok()?;
    table.entry("replicas").or_insert(1.into());
    let container = table.get("container")?.get(0)?;
    let text = |value: &Value| value.as_str().map(str::to_owned);
    let image = text(container.get("image")?)?;
    let args = container.get("args").and_then(Value::as_array);
    let args: Vec<String> = args.into_iter().flatten().filter_map(text).collect();
    let entries = |key| container.get(key).and_then(Value::as_table).into_iter().flatten();
    let mut port: Vec<u16> =
        entries("ports").filter_map(|(_, port)| u16::try_from(port.as_integer()?).ok()).collect();
    let first = container.get("ready").and_then(|ready| ready.get("tcp")?.as_str());
    port.sort_by_key(|port| first != Some(&format!(":{port}")));
    let env = entries("env").filter_map(|(key, value)| Some(format!("{key}={}", value.as_str()?)));
    let publish = table.get("publish").and_then(Value::as_array).into_iter().flatten();
    // The round trip through text drops keys that no command line can set.
    let publish =
        publish.filter_map(|entry| PortMapping(entry.as_table()?.clone()).to_string().parse().ok());
    let options = ImageOptions {
        publish: publish.collect(),
        name: text(table.get("app")?),
        replicas: u32::try_from(table.get("replicas")?.as_integer()?).ok(),
        port,
        env: env.collect(),
    };
    let again = write(&image, &args, &options).ok()?;
    let has_comments = || document.lines().any(|line| line.trim_start().starts_with('#'));
    let same = again == document || again.parse::<Table>().ok()? == table && !has_comments();
    same.then_some((image, args, options))
}

/// Whether the app was generated from a command line without ports, so its program may exit.
pub fn may_end(document: &str) -> bool {
    command_line(document).is_some_and(|(image, args, options)| {
        options.port.is_empty()
            && options.publish.is_empty()
            && write(&image, &args, &options).is_ok_and(|text| text == document)
    })
}

/// Refuses a command line that would silently drop settings from `now`, the app's current spec.
pub fn check_replacement(args: &Input, name: &str, now: &str) -> Result<()> {
    let Some((image, arguments, before)) = command_line(now) else {
        bail!(
            "the app {name} already exists with a custom spec, which this command would overwrite: choose another name with --name, or edit the spec that `quelea app spec {name}` prints"
        );
    };
    let known = |image: &str| imagefs::reference(image).map(|image| repository(&image).to_owned());
    if args.options.name.is_none() && known(&image).ok() != known(&args.what).ok() {
        bail!(
            "the app {name} exists with another image, {image}: choose another name with --name, or replace it with --name {name}; `quelea app spec {name}` prints its spec"
        );
    }
    let mut lost = Vec::new();
    if let Some(replicas) = before.replicas.filter(|n| *n != 1 && args.options.replicas.is_none()) {
        lost.push(format!("--replicas {replicas}"));
    }
    if args.options.port.is_empty() {
        lost.extend(before.port.iter().map(|port| format!("--port {port}")));
    }
    if args.options.publish.is_empty() {
        lost.extend(before.publish.iter().map(|mapping| format!("-p {mapping}")));
    }
    let key = |pair: &str| pair.split('=').next().unwrap_or_default().to_owned();
    let given: Vec<String> = args.options.env.iter().map(|pair| key(pair)).collect();
    let unset = before.env.iter().map(|pair| key(pair)).filter(|key| !given.contains(key));
    lost.extend(unset.map(|key| format!("--env {key}=...")));
    if args.args.is_empty() && !arguments.is_empty() {
        lost.push(format!("-- {}", arguments.join(" ")));
    }
    ensure!(
        lost.is_empty(),
        "the app {name} already exists, and this command would drop its options {}: repeat those options, or choose another name with --name; `quelea app spec {name}` prints its spec",
        lost.join(" ")
    );
    Ok(())
}

fn write(image: &str, args: &[String], options: &ImageOptions) -> Result<String> {
    let name = options.name.clone().unwrap_or_else(|| name_of(image));
    let (_, app) = split_namespace(&name);
    let mut container = Table::new();
    container.insert("name".into(), app.into());
    container.insert("image".into(), image.into());
    if !args.is_empty() {
        container.insert("args".into(), args.to_vec().into());
    }
    if !options.port.is_empty() {
        let port = |port: &u16| (format!("p{port}"), Value::from(i64::from(*port)));
        container.insert("ports".into(), options.port.iter().map(port).collect::<Table>().into());
    }
    let published = options.publish.iter().filter_map(PortMapping::tcp_port);
    if let Some(first) = options.port.iter().copied().chain(published).next() {
        let ready = Table::from_iter([("tcp".to_owned(), Value::from(format!(":{first}")))]);
        container.insert("ready".into(), ready.into());
    }
    let mut env = Table::new();
    for pair in &options.env {
        let Some((key, value)) = pair.split_once('=') else {
            bail!("invalid --env {pair:?}: expected KEY=VALUE");
        };
        env.insert(key.into(), value.into());
    }
    if !env.is_empty() {
        container.insert("env".into(), env.into());
    }
    let mut spec = Table::new();
    spec.insert("app".into(), name.as_str().into());
    spec.insert("replicas".into(), i64::from(options.replicas.unwrap_or(1)).into());
    spec.insert("container".into(), vec![Value::from(container)].into());
    if !options.publish.is_empty() {
        let entries: Vec<Table> = options.publish.iter().map(|mapping| mapping.0.clone()).collect();
        spec.insert("publish".into(), entries.into());
    }
    Ok(toml::to_string(&spec)?)
}

/// Chooses between an image and a directory of manifests with the same bare name. It is the image
/// if the command has an image's options, or if the flock has that image and none of the
/// manifests' apps.
pub async fn prefer_image(context: &Context, mut args: Input) -> Result<Input> {
    let is_bare = args.more.is_empty() && super::is_manifests_alone(&args.what);
    let Some(image) = as_image(&args.what).filter(|_| is_bare) else { return Ok(args) };
    if reject_image_options(&args).is_ok() {
        let route =
            format!("{}?reference={}", client::routes::resolve_image(), client::escape(&image));
        if context.endpoint.get::<client::types::Image>(&route).await.is_err() {
            return Ok(args);
        }
        let draft =
            super::change(&args.all(), &args.compose.lenient(), &ops_context::report::Silent);
        for spec in draft.iter().flat_map(super::Change::specs) {
            if crate::app::deployment::newest(context, &spec.namespace, &spec.app).await?.is_some()
            {
                return Ok(args);
            }
        }
    }
    context.note(format!(
        "running the image {image}; for the directory of that name, write ./{}",
        args.what
    ));
    args.what = image;
    Ok(args)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reads `WHAT [OPTION VALUE]... [-- ARGUMENT...]`.
    fn args(line: &str) -> Input {
        let mut words = line.split(' ').map(str::to_owned);
        let mut input = Input { what: words.next().unwrap(), ..Input::default() };
        while let Some(flag) = words.next().filter(|word| word != "--") {
            let (options, value) = (&mut input.options, words.next().unwrap());
            match flag.as_str() {
                "--name" => options.name = Some(value),
                "--replicas" => options.replicas = value.parse().ok(),
                "--port" => options.port.push(value.parse().unwrap()),
                "-p" => options.publish.push(value.parse().unwrap()),
                "--env" => options.env.push(value),
                other => panic!("unknown option {other}"),
            }
        }
        input.args = words.collect();
        input
    }

    #[test]
    fn image_and_options_make_a_complete_spec() {
        let line = "nginx --replicas 3 --port 80 --port 443 --name shop/web --env A=b=c -- -v x";
        let text = spec(&args(line)).unwrap();
        let spec = sched::Spec::parse(&text, "test").unwrap();
        assert_eq!((&*spec.namespace, &*spec.app), ("shop", "web"));
        let container = &spec.containers[0];
        assert_eq!(container.image, "nginx");
        assert_eq!(container.ports.len(), 2);
        assert!(container.ready.is_some(), "it is asked at its first port");
        assert_eq!(container.env.get("A").map(String::as_str), Some("b=c"));
        assert_eq!(container.args.as_deref(), Some(&["-v".to_owned(), "x".to_owned()][..]));
    }

    #[test]
    fn an_env_file_is_read_as_docker_reads_it() {
        let own = |name: &str| (name == "OWN").then(|| "mine".to_owned());
        let pairs = variables("\u{feff}# x\r\n\n A='b' #c\r\nOWN\nUNSET\nE=\n", own).unwrap();
        assert_eq!(pairs, ["A='b' #c", "OWN=mine", "E="]);
        let error = variables("A=b\nexport C=secret", own).unwrap_err().to_string();
        assert!(error.starts_with("line 2") && !error.contains("secret"), "{error}");
    }

    #[test]
    fn an_env_file_reaches_the_spec_and_env_overrides_it() {
        let file = std::env::temp_dir().join(format!("quelea-env-{}", std::process::id()));
        let mut input = args("nginx --env A=flag");
        input.compose.env_file.push(file.clone());
        assert!(with_env_files(input.clone()).is_err(), "the file is missing");
        std::fs::write(&file, "A=file\nB=file\n").unwrap();
        let text = spec(&with_env_files(input).unwrap()).unwrap();
        std::fs::remove_file(file).unwrap();
        assert_eq!(text, spec(&args("nginx --env A=flag --env B=file")).unwrap());
    }

    #[test]
    fn names_come_from_the_image() {
        for (image, name) in [
            ("nginx:1.27", "nginx"),
            ("ghcr.io/acme/My_App:2", "my-app"),
            ("localhost:5000/a.b@sha256:00", "a-b"),
        ] {
            assert_eq!(name_of(image), name);
        }
        assert!(spec(&args("Nginx")).unwrap_err().to_string().contains("no file Nginx"));
    }

    #[test]
    fn specs_and_images_are_distinguished() {
        assert!(is_spec("-") && is_spec("nothere.toml") && is_spec("/proc/self/status"));
        assert!(!is_spec("nginx") && !is_spec("ghcr.io/acme/web:2"));
        assert!(!is_spec("/proc/self/exe"), "a compiled program");
        let error = reject_image_options(&args("web.toml --port 80")).unwrap_err().to_string();
        assert!(error.contains("--port") && error.contains("web.toml"), "{error}");
        reject_image_options(&args("web.toml")).unwrap();
        let both = Input { more: vec!["b.toml".into()], ..args("a.toml") };
        assert_eq!(both.all(), ["a.toml", "b.toml"]);
    }

    #[test]
    fn a_missing_file_is_not_taken_for_an_image() {
        let dir = std::env::temp_dir().join(format!("quelea-quick-{}", std::process::id()));
        std::fs::create_dir_all(&dir).unwrap();
        std::fs::write(dir.join("other.toml"), "").unwrap();
        let relative = |what: &str| {
            let up = "../".repeat(std::env::current_dir().unwrap().components().count());
            format!("{up}{}", dir.join(what).display())
        };
        for what in ["docker-compose.yml", "specs/web.yaml", "web.toml.txt", &relative("web")] {
            let error = spec(&args(what)).unwrap_err().to_string();
            assert!(error.starts_with(&format!("there is no file {what}")), "{error}");
        }
        std::fs::remove_dir_all(&dir).unwrap();
        for image in ["grafana/grafana", "web.yml:latest", "node.js"] {
            spec(&args(image)).unwrap();
        }
    }

    #[test]
    fn image_does_not_replace_an_app_with_more_settings() {
        let check = |line: &str, now: &str| {
            check_replacement(&args(line), "default/hello", now).map_err(|error| error.to_string())
        };
        let made_by = |line: &str| spec(&args(line)).unwrap();
        let bare = made_by("hello");
        for line in ["hello", "hello:2", "hello --replicas 3 --port 80 --env A=b -- -v"] {
            check(line, &bare).unwrap();
            check(line, &made_by(line)).unwrap();
        }
        check("acme/hello --name hello", &bare).unwrap();
        assert!(check("acme/hello", &bare).unwrap_err().contains("another image"));

        let full = made_by("hello --replicas 3 --port 90 --port 80 --env A=b --env C=d -- -v");
        let lost = check("hello --env A=x", &full).unwrap_err();
        let flags = "--replicas 3 --port 90 --port 80 --env C=... -- -v";
        assert!(lost.contains(flags) && lost.contains("--name"), "{lost}");

        let published = made_by("hello -p a.com:80 -p 53:53/udp");
        check("hello:2 -p b.com:80", &published).unwrap();
        assert!(check("hello", &published).unwrap_err().contains("-p a.com:80/https -p 53:53/udp"));

        let volume = "[[volume]]\nname = \"data\"\nkind = \"local\"\nsize = \"1Mi\"\n";
        for own in [format!("{bare}{volume}"), format!("# Ours.\n{bare}"), "kind = 1".into()] {
            let refused = check("hello --replicas 1", &own).unwrap_err();
            assert!(refused.contains("--name") && refused.contains("quelea app spec"), "{refused}");
        }
    }
}
