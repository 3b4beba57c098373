//! Errors in single values of a spec or a command line.

use super::template::NAMES;
use super::units::show_duration;

/// A text that is not valid for its key or flag. An unnamed field is that text.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ValueError {
    #[error("`{0}` is not a valid size; write `256Mi`, `1.5Gi` or `500M`")]
    Size(String),
    #[error("`{0}` is not a valid size; leave the line out for no limit")]
    UnlimitedSize(String),
    #[error("`{0}` is not a valid duration; write `1500ms`, `2s`, `5m` or `1m30s`")]
    Duration(String),
    #[error(
        "the duration must be between {} and {}", show_duration(*.min_ms), show_duration(*.max_ms)
    )]
    DurationRange { min_ms: u64, max_ms: u64 },
    #[error("`{text}` is neither a number of replicas nor a percentage like `{example}%`")]
    Amount { text: String, example: u32 },
    #[error("`{text}` is not a percentage from 1% to {max}%; write \"70%\"")]
    Percent { text: String, max: u32 },
    #[error("`{0}` is not a number from 0.001 to 10^12")]
    Target(String),
    #[error("`{0}` is not a metric name; write it without labels: `queue_length`")]
    MetricName(String),
    #[error("`{operator}` compares integers, but `{value}` is not an integer")]
    NotAnInteger { operator: &'static str, value: String },
    #[error("`in` expects a list: `disk in [ssd, nvme]`")]
    NotAList,
    #[error("`=` is not a comparison operator; write `==`")]
    SingleEquals,
    #[error("`{key}` is not a valid label; {help}")]
    Label { key: String, help: &'static str },
    #[error("`{0}` is not a valid label value")]
    LabelValue(String),
    #[error(
        "`{0}` is not a valid label value: write one condition per entry (in [allow], join \
         several with ` and `), or list several values as in `disk in [ssd, nvme]`"
    )]
    SeveralConditions(String),
    #[error("`{0}` is not a node label; write `rack` or `host`")]
    NodeLabel(String),
    #[error("`{0}` has an invalid port list; write it like `app == db on 5432,5433`")]
    PortList(String),
    #[error("`{0}` is not a valid address range; write it like 192.0.2.0/24")]
    Cidr(String),
    #[error("`{text}` is not a valid IPv4 address; {help}")]
    Address { text: String, help: &'static str },
    #[error("`{0}` is not a valid header name")]
    HeaderName(String),
    #[error("the header `{0}` belongs to the ingress and cannot be set")]
    ReservedHeader(String),
    #[error(
        "the value of the header `{0}` must be a string of at most 4096 bytes, without line breaks \
         or other control characters"
    )]
    HeaderValue(String),
    #[error("`{0}` is not a valid cookie name")]
    CookieName(String),
    #[error("`{0}` is not a valid URL or absolute path; write `https://example.com/` or `/login`")]
    Location(String),
    #[error(
        "`{0}` is not the URL of an app of the flock; write `http://APP:PORT/PATH`, or \
         `http://APP.NAMESPACE:PORT/PATH`"
    )]
    AuthUrl(String),
    #[error(
        "write `secret:NAME`, and store the users with `htpasswd -nB USER | quelea secret set NAME`"
    )]
    BasicAuth,
    #[error("`{0}` is not a valid rate; write `100/s`, `20/m` or `5/10m`")]
    Rate(String),
    #[error("`{0}` is not a valid interface name; use letters, digits, `-`, `_` and `.`")]
    Interface(String),
    #[error("`{0}` is not a valid unicast MAC address; write it like `02:42:c0:a8:01:32`")]
    Mac(String),
    #[error("a placeholder starts with `{{{{` but has no closing `}}}}`")]
    UnclosedPlaceholder,
    #[error(
        "unknown placeholder `{{{{ {name} }}}}`; the known ones are {}; for literal text write \
         `{{{{{{{{ {name} }}}}`", NAMES.join(", ")
    )]
    UnknownPlaceholder { name: String },
    #[error(
        "`{text}` is not a valid schedule ({cause}); write minute, hour, day of the month, month \
         and day of the week: `30 3 * * *`"
    )]
    Schedule { text: String, cause: String },
    #[error("the schedule `{0}` never matches: there is no such day")]
    ScheduleNeverDue(String),
    #[error("`{0}` is not a valid time zone; write one like `Europe/Berlin`")]
    Zone(String),
    #[error("invalid POSIX TZ rule {rule:?} for time zone {zone}: {cause}")]
    ZoneRule { zone: String, rule: String, cause: String },
    #[error(
        "`{0}` is not a valid signal; write a name such as `TERM`, `HUP` or `RTMIN+3`, or a number"
    )]
    Signal(String),
    #[error("the signal `{text}` must be written in upper case: `{upper}`")]
    SignalCase { text: String, upper: String },
    #[error("`{0}` is not a valid absolute path")]
    Workdir(String),
    #[error(
        "`{0}` is not a valid path: it must be absolute, not `/` itself, and contain no `.` or \
         `..` segment"
    )]
    Path(String),
    #[error("`{text}` is not a valid file mode; write {examples}")]
    Mode { text: String, examples: &'static str },
    #[error("`{0}` is not a valid list of CPUs; write `0-3,8`")]
    Cpuset(String),
    #[error("`{0}` is not a valid user; write `1000`, `www` or `1000:1000`")]
    User(String),
    #[error("`{0}` is not a valid owner; write numeric IDs: `999` or `999:999`")]
    Owner(String),
    #[error("`{0}` is not a valid environment variable name")]
    Variable(String),
    #[error(
        "containers cannot run without a seccomp filter; write `default`, `compat`, or the name \
         of a filter that is installed on the nodes"
    )]
    Unconfined,
    #[error(
        "`{0}` is not a valid seccomp filter name; write `default`, `compat`, or the name of a \
         filter that is installed on the nodes"
    )]
    Seccomp(String),
    #[error("`{0}` is not a valid disk class: use a-z, 0-9 and -")]
    DiskClass(String),
    #[error(
        "`{0}` is not a valid volume name; write `data` or `shop/data`, with a-z, 0-9 and - in \
         each part"
    )]
    Source(String),
    #[error(
        "`{0}` is a path, not a volume name; to mount a directory of the node, use `kind = \
         \"host\"` with `path`"
    )]
    SourceIsPath(String),
    #[error("`{0}` is absolute; write a path relative to the volume's root, such as `logs/web`")]
    SubpathAbsolute(String),
    #[error("`{0}` contains `..` and could leave the volume; write the path without `..`")]
    SubpathParent(String),
    #[error("the path must have at most 4095 bytes, 255 in each segment, and no NUL character")]
    SubpathBytes,
    #[error("the backup target `{0}` is neither a node name nor an absolute path")]
    CopyTarget(String),
    #[error("`{0}` is not a valid port; write `:80`")]
    Port(String),
    #[error(
        "`{text}` does not begin with a port; write `{suggestion}`: a probe always connects to \
         its own container"
    )]
    ProbeHost { text: String, suggestion: String },
    #[error("the probe's path must be printable ASCII of at most 1024 bytes")]
    ProbePath,
    #[error("the gRPC service name must be at most {max} bytes")]
    GrpcService { max: usize },
    #[error("the URL path must start with a slash; write it as \"/{0}\"")]
    RelativePrefix(String),
    #[error("invalid URL path; write one like \"/api\", without `%`, `?`, `#` and `*`")]
    PrefixCharacters,
    #[error("the URL path must not contain `//`, or a `.` or `..` segment")]
    PrefixSegment,
    #[error("client certificates need TLS, but `tls` is \"none\"")]
    ClientCaWithoutTls,
    #[error(
        "expected \"config:NAME\", the config object that holds the CA for client certificates; \
         store the CA with `quelea config set NAMESPACE/NAME --from-file ca.pem`"
    )]
    ClientCa,
}
