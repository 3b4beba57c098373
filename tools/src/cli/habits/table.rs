//! What the commands and options of `docker`, `docker compose` and `kubectl` are called here.

use self::Answer::{Explain, Run, Suggest};

/// What happens with a translated line. It runs only if all its rows say so.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Answer {
    /// It means the same, so it is carried out.
    Run,
    /// It is only printed, because it deletes something or differs in effect.
    Suggest,
    /// It is printed with a remark.
    Explain(&'static str),
}

/// The kinds of Kubernetes that become apps.
pub(super) const WORKLOADS: &str = "deployment|deploy|statefulset|sts|daemonset|ds|replicaset|rs|\
                                    job|cronjob|cj|service|svc";

/// First words that only name a tool or a group of its commands. Such a line is only suggested.
pub(super) const PREFIXES: &str = "docker|kubectl|compose|docker-compose|container";

const ONE_OFF: Answer = Explain(
    "it takes a deployed app; for an image, first use `quelea run IMAGE -- sleep infinity`",
);
const BUILD: Answer = Explain(
    "it builds the images of a Compose file; upload one that you built with `quelea image push IMAGE`",
);
pub(super) const PROJECT: Answer = Explain("-n PROJECT selects a project");
const DOWN: Answer = Explain("volumes are kept; `quelea volume rm` deletes one");
const NO_FREEZE: Answer =
    Explain("containers cannot be frozen; a stop loses their files outside volumes");
const ANY_KIND: Answer = Explain("it selects apps of all kinds");
const EDIT: Answer = Explain("change this spec or the app's file, and pass it to `quelea run`");
const IN_FILE: Answer =
    Explain("mounts, networks, limits and users go into a spec or Compose file");

/// The first row that matches applies.
///
/// On the left, `|` separates alternatives, a later word may have a plural `s`, `KIND` is one of
/// [`WORKLOADS`], and an option matches anywhere. On the right, the other arguments are appended; a
/// final `.` applies only without any, and a final `!` drops them.
pub(super) const COMMANDS: &[(&str, &str, Answer)] = &[
    ("version", "--version !", Run),
    ("info|cluster-info", "status", Run),
    (
        "apply|create|replace -k|--kustomize",
        "run - !",
        Explain("pipe `kubectl kustomize DIR` into it"),
    ),
    ("apply|create|replace|up --dry-run|--no-start", "plan .", Suggest),
    ("apply -f|--filename", "run", Run),
    ("apply|deploy", "run FILE !", Suggest),
    ("create|replace -f|--filename", "run", Suggest),
    ("diff -f|--filename", "plan", Suggest),
    ("up -f|--file", "run", Suggest),
    (
        "up -d|--detach|--build|--wait|--force-recreate|--remove-orphans|--profile",
        "run . !",
        Suggest,
    ),
    ("down", "rm .", DOWN),
    ("stack deploy", "run FILE --project NAME !", Suggest),
    ("stack ls", "namespace ls", Run),
    ("stack ps|service", "ps -n", Run),
    ("stack rm", "rm --namespace", Suggest),
    ("service ls", "app ls", Run),
    ("service ps", "ps", Run),
    ("service logs", "logs", Run),
    ("service scale", "scale", Run),
    ("service create", "run", Suggest),
    ("service rollback", "rollback", Suggest),
    ("service rm", "rm", Suggest),
    ("service inspect", "app spec", Run),
    ("service update", "app spec APP !", EDIT),
    ("swarm", "up HOST !", Suggest),
    ("run --image", "run --name", Suggest),
    ("create KIND --image", "run --name", Suggest),
    ("run -d|--detach|-p|--publish|--name", "run", Run),
    ("run --rm|-it|-ti|-i|-t", "app run-once", ONE_OFF),
    ("build|buildx", "run . !", BUILD),
    ("kill -s|--signal", "exec APP -- kill -SIGNAL PID !", Suggest),
    ("kill", "stop .", Suggest),
    ("unpause", "start .", NO_FREEZE),
    ("scale KIND --replicas", "scale", Run),
    ("rollout undo KIND", "rollback", Suggest),
    ("rollout undo", "rollback", Suggest),
    ("rollout restart KIND", "restart", Run),
    ("rollout history KIND", "app history", Run),
    ("rollout pause KIND", "app pause", Run),
    ("rollout resume KIND", "app resume", Run),
    ("rollout status KIND", "ps --watch", Explain("`quelea run` itself waits for the rollout")),
    ("rollout restart", "restart", Suggest),
    ("rollout history", "app history", Suggest),
    ("rollout|wait", "ps --watch !", Suggest),
    ("edit KIND", "app spec", EDIT),
    ("set|patch|edit|update|expose|autoscale|annotate", "app spec APP !", EDIT),
    ("explain", "app spec --help !", Suggest),
    ("get job|cronjob|cj|statefulset|sts|daemonset|ds", "ps", ANY_KIND),
    ("get pod|po|all|KIND -l|--selector", "ps", Run),
    ("get pod|po", "pod ls", Run),
    ("get all|KIND", "ps", Run),
    ("get node|no", "node ls", Run),
    ("get namespace|ns", "namespace ls", Run),
    ("get event|ev", "events", Run),
    ("get secret", "secret ls", Run),
    ("get configmap|cm", "config ls", Run),
    ("get pvc|pv|persistentvolumeclaim|persistentvolume", "volume ls", Run),
    ("get ingress|ingresses|ing", "ingress ls", Run),
    ("describe pod|po", "pod inspect", Run),
    ("describe node|no", "node inspect", Run),
    ("describe KIND", "why", Run),
    ("inspect", "app spec", Run),
    ("delete pod|po", "restart APP !", Explain("it replaces all pods of the app")),
    (
        "delete service|svc|ingress|ing",
        "rm FILE !",
        Explain("FILE is a manifest with only that object"),
    ),
    (
        "delete KIND -l|--selector",
        "ps",
        Explain("this lists the apps of all kinds that `quelea rm -l` would delete"),
    ),
    ("delete KIND", "rm", Suggest),
    ("delete namespace|ns", "rm --namespace", Suggest),
    ("delete configmap|cm", "config rm", Suggest),
    ("delete secret", "secret rm", Suggest),
    ("delete pvc", "volume rm", Suggest),
    ("delete -f|--filename", "rm", Suggest),
    ("secret create", "secret set", Run),
    ("config create", "config set", Run),
    ("create secret", "secret set NAME --from-file FILE !", Explain("a secret holds one value")),
    (
        "create configmap|cm",
        "config set NAME --from-file FILE !",
        Explain("a config holds one file"),
    ),
    ("create namespace|ns", "namespace use", Explain("a namespace needs no creation")),
    ("config set-context", "namespace use", Suggest),
    (
        "config use-context|get-contexts|current-context|view",
        "status !",
        Explain("--flock NAME chooses a flock"),
    ),
    ("debug", "pod debug", Suggest),
    ("stats", "top", Run),
    ("port", "status !", Explain("it lists the published ports")),
    ("images", "image ls", Run),
    ("pull", "image pull", Run),
    ("push", "image push", Explain("it uploads to the flock, not to a registry")),
    ("tag", "image push IMAGE --tag NAME !", Suggest),
    ("rmi", "image rm", Suggest),
    ("load", "image import FILE !", Suggest),
    ("save", "image export IMAGE --out FILE !", Suggest),
    ("login", "image registry login", Explain("the nodes then pull with this login")),
    ("logout", "image registry logout", Suggest),
    ("system|image prune|df", "image ls !", Explain("nodes delete unused images by themselves")),
    ("network", "app spec --help allow !", Explain("all apps are on one network, with rules")),
];

/// Rows that go first after one of [`PREFIXES`]; without it, these lines have their own meaning.
pub(super) const PREFIXED_COMMANDS: &[(&str, &str, Answer)] = &[
    ("compose|docker-compose config", "app convert .", Suggest),
    ("compose|docker-compose up --dry-run|--no-start", "plan .", Suggest),
    ("compose|docker-compose exec -T|--no-tty", "exec", Suggest),
    ("compose|docker-compose exec", "exec -it", Explain("without a terminal, use -i alone")),
    ("docker|compose|docker-compose|container pause", "stop .", NO_FREEZE),
    ("compose|docker-compose up --file", "run", Suggest),
    ("compose|docker-compose up", "run . !", Suggest),
    ("compose|docker-compose run", "app run-once", Suggest),
    ("compose|docker-compose pull", "run . --pull always !", Explain("it also deploys the images")),
    ("compose|docker-compose rm", "rm .", Explain("it also deletes running apps, without asking")),
    ("container ls", "ps", Run),
];

/// Our commands, the foreign spellings of an option, and ours. With a final `=` the option has a
/// value, which takes the place of `{}`; `{}` alone makes it an argument.
pub(super) const OPTIONS: &[(&str, &str, &str, Answer)] = &[
    ("rm", "--file=", "{}", Suggest),
    ("run|plan|rm|stop|start|restart|app convert", "-f|--file|--filename=", "{}", Run),
    ("ps|logs|exec|app run-once", "--file=", "", PROJECT),
    ("plan", "--dry-run|--no-start|-d|--detach", "", Suggest),
    ("exec", "--index=", "", Explain("APP.1 names the second replica")),
    ("run", "--wait|--build", "", Run),
    ("run", "--image=", "{}", Suggest),
    ("run", "--rm|-it|-ti|-i|-t", "", Explain("the app stays until `quelea rm`")),
    ("run", "--restart=", "", Explain("a program that fails is always restarted")),
    ("run", "--force-recreate", "", Explain("`quelea restart` replaces unchanged pods")),
    ("run|app run-once", "-v|--volume|--mount|--network|-m|--memory|--cpus=", "", IN_FILE),
    ("run", "-u|--user|-w|--workdir|--entrypoint=", "", IN_FILE),
    ("app run-once", "--rm|--no-deps", "", Run),
    ("exec|app run-once", "-T|--no-tty", "-i", Run),
    ("exec|app run-once", "--interactive", "-i", Run),
    ("ps|image ls", "-a|--all|--no-trunc", "", Run),
    ("ps|image ls|volume ls", "-q|--quiet|-aq", "-o name", Suggest),
    ("ps", "--show-labels", "-o wide", Run),
    ("logs", "--no-color|--all-containers|--prefix", "", Run),
    ("top", "--no-stream", "--once", Run),
    ("events", "-w|--watch", "--follow", Run),
    ("events", "--sort-by=", "", Suggest),
    ("namespace use", "--current", "", Suggest),
    ("namespace use", "--namespace=", "{}", Suggest),
    ("scale", "--replicas=", "{}", Run),
    ("stop|restart", "-t|--time=", "", Explain("the app's file sets its grace period")),
    ("rollback", "--to-revision=", "--revision {}", Run),
    ("rm", "-v|--volumes", "", DOWN),
    ("drain|node drain", "--ignore-daemonsets|--delete-emptydir-data", "", Suggest),
];
