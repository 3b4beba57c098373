//! Arguments of `quelea backup`.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};

use super::spellings::seconds;
use super::{Cli, Command};

/// `quelea backup`.
#[derive(Args, Debug)]
#[command(subcommand_negates_reqs = true, disable_help_subcommand = true)]
pub struct Backup {
    /// Without a subcommand, one backup is written to DIR
    #[command(subcommand)]
    pub action: Option<BackupAction>,
    /// Backup directory; it contains the flock's keys, so keep it as safe as the bundle
    #[arg(required = true)]
    pub dir: Option<PathBuf>,
}

/// The commands for scheduled backups.
#[derive(Subcommand, Debug)]
pub enum BackupAction {
    /// Back up apps, secrets and all volumes on a schedule
    ///
    /// It creates the repository or checks it, and starts the first backup. Run it again to change
    /// a setting; the others keep their values. Keep the password outside the flock too: without
    /// it the backups cannot be read.
    Enable(EnableBackups),
    /// Stop the schedule; volumes can still be restored
    Disable,
    /// Back up everything now, and wait for the result
    Now {
        /// Do not wait
        #[arg(short, long)]
        detach: bool,
    },
    /// Show the last good backup of everything, or list the backups of one volume
    Ls {
        /// [NAMESPACE/]NAME, [NAMESPACE/]APP.SLOT, or `flock` for the apps, secrets and settings
        volume: Option<String>,
        #[command(flatten)]
        watch: super::Watch,
    },
    /// Choose how a volume is backed up
    Volume(BackupVolume),
    /// Restore a volume or a project from a backup or a copy
    ///
    /// --list shows all sources. With --from or --into, the apps are stopped and started again;
    /// otherwise stop them first. The current files are kept as an outdated copy.
    Restore(RestoreBackup),
    /// Back up everything now, then read and check all data in the repository
    Verify,
    /// Repair a damaged repository, with the data that the volumes still have
    ///
    /// A backup whose data cannot be replaced loses those files, and is listed as partial.
    Repair,
    /// Restore a backup to a scratch volume, and run a check on it with its app's image
    Test(TestBackup),
    /// Change the repository's password
    Password {
        /// File with the new password, or - for standard input
        #[arg(long, value_name = "FILE")]
        new_password_file: PathBuf,
    },
    /// Bring back all apps with their data on a new, empty flock
    ///
    /// Apps start only after the volumes are restored. If it is interrupted, run it again.
    Recover(Recover),
}

/// How to open a repository. S3 keys come from the environment.
#[derive(Args, Debug)]
#[command(next_help_heading = "Repository options")]
pub struct RepositoryOptions {
    /// File with the repository's password, or - for standard input [default: $RESTIC_PASSWORD]
    #[arg(long, value_name = "FILE", env = "RESTIC_PASSWORD_FILE", hide_env_values = true)]
    pub password_file: Option<PathBuf>,
    /// Private key for an SFTP repository, without a passphrase
    #[arg(long, value_name = "FILE")]
    pub ssh_key: Option<PathBuf>,
    /// Host key of the SFTP server, as `ssh-keyscan` prints it
    #[arg(long, value_name = "FILE")]
    pub known_hosts: Option<PathBuf>,
    /// CA certificate of an S3 server that has a private one
    #[arg(long, value_name = "FILE")]
    pub cacert: Option<PathBuf>,
    /// Image with restic 0.18 or later, sh, cat, sleep and ssh [default: restic/restic:0.18.1]
    #[arg(long)]
    pub image: Option<String>,
}

/// `quelea backup enable`.
#[derive(Args, Debug)]
pub struct EnableBackups {
    /// s3:https://HOST/BUCKET[/PATH] (keys in $AWS_ACCESS_KEY_ID and $AWS_SECRET_ACCESS_KEY),
    /// sftp:USER@HOST:/PATH, or a directory that all nodes share and grant [default: the last one]
    pub repository: Option<String>,
    /// Time between backups, at least 1m [default: 24h]
    #[arg(long, value_name = "DURATION", value_parser = seconds)]
    pub every: Option<u64>,
    /// Time of day in UTC at which a period begins, or `any`
    #[arg(long, value_name = "HH:MM")]
    pub at: Option<String>,
    /// Backups to keep of each volume, by restic's rules: last, hourly, daily, weekly, monthly,
    /// yearly [default: last=3,daily=7,weekly=4,monthly=6]
    #[arg(long, value_name = "UNIT=N", value_delimiter = ',')]
    pub keep: Vec<String>,
    /// How to open the repository.
    #[command(flatten)]
    pub options: RepositoryOptions,
}

/// `quelea backup volume`.
#[derive(Args, Debug)]
#[command(group = clap::ArgGroup::new("choice").required(true))]
pub struct BackupVolume {
    /// [NAMESPACE/]NAME, or [NAMESPACE/]APP.SLOT for a replica's local volumes
    pub volume: String,
    /// Read the files while pods write to them; fine for uploads, wrong for a database
    #[arg(long, group = "choice")]
    pub live: bool,
    /// Leave it out
    #[arg(long, group = "choice")]
    pub skip: bool,
    /// Use a dump command or a snapshot, as by default
    #[arg(long, group = "choice")]
    pub auto: bool,
}

/// `quelea backup restore`.
#[derive(Args, Debug)]
pub struct RestoreBackup {
    /// [NAMESPACE/]NAME, [NAMESPACE/]APP.SLOT for a replica's local volumes, or PROJECT/ for all
    pub source: String,
    /// List the backups, copies and retained data, newest first, and change nothing
    #[arg(long, conflicts_with_all = ["from", "into", "at", "snapshot", "new_name", "on", "overwrite"])]
    pub list: bool,
    /// Restore this source from --list, or `latest` for the newest good one
    #[arg(long, value_name = "SOURCE", conflicts_with_all = ["snapshot", "new_name"])]
    pub from: Option<String>,
    /// Restore backups into the volumes of the same names in this project, such as a staging one
    #[arg(long, value_name = "PROJECT", conflicts_with_all = ["snapshot", "new_name"])]
    pub into: Option<String>,
    /// Seconds to wait for each app to stop, and to become ready
    #[arg(long, default_value_t = 300, value_name = "SECONDS", value_parser = seconds)]
    pub timeout: u64,
    /// Use the last backup up to this time: 2026-01-31T12:00:00Z, or 2h for two hours ago
    #[arg(long, value_name = "TIME")]
    pub at: Option<String>,
    /// Use this backup, from `quelea backup ls VOLUME` [default: the latest]
    #[arg(long, value_name = "ID", conflicts_with = "at")]
    pub snapshot: Option<String>,
    /// Restore into a new named volume, by default in the same namespace
    #[arg(long = "as", value_name = "NEW")]
    pub new_name: Option<String>,
    /// With --as: which of a replica's local volumes
    #[arg(long, value_name = "NAME", requires = "new_name")]
    pub volume: Option<String>,
    /// Node that gets the files [default: the one that has the volume]
    #[arg(long, value_name = "NODE")]
    pub on: Option<String>,
    /// Replace the files of a network or replicated volume, even if no node has room to keep them
    #[arg(long, conflicts_with = "new_name")]
    pub overwrite: bool,
}

/// `quelea backup test`.
#[derive(Args, Debug)]
pub struct TestBackup {
    /// [NAMESPACE/]NAME, or [NAMESPACE/]APP.SLOT for a replica's local volumes
    pub volume: String,
    /// Test this backup [default: the newest]
    #[arg(long, value_name = "ID")]
    pub snapshot: Option<String>,
    /// The app whose image, variables and mount path the check gets [default: one that writes]
    #[arg(long = "in", value_name = "APP")]
    pub app: Option<String>,
    /// The check; exit code 0 means that the data is good
    #[arg(last = true, required = true, value_name = "COMMAND")]
    pub argv: Vec<String>,
}

/// `quelea backup recover`.
#[derive(Args, Debug)]
pub struct Recover {
    /// The repository, as for `quelea backup enable`
    pub repository: String,
    /// Use the last backups up to this time [default: the latest]
    #[arg(long, value_name = "TIME")]
    pub at: Option<String>,
    /// A drill: leave the running flock's repository, servers, addresses and webhooks alone
    #[arg(long)]
    pub drill: bool,
    /// Leave scheduled backups off; all other settings are restored
    #[arg(long)]
    pub no_schedule: bool,
    /// Finish although volumes or images cannot be restored; their apps stay stopped
    #[arg(long)]
    pub skip_failed: bool,
    /// Do not wait for the apps to become ready
    #[arg(short, long)]
    pub detach: bool,
    /// Seconds to wait for the apps
    #[arg(long, default_value_t = 600, value_name = "SECONDS", value_parser = seconds)]
    pub timeout: u64,
    /// How to open the repository.
    #[command(flatten)]
    pub options: RepositoryOptions,
}

/// Parses `quelea backup NAME` where NAME is a subcommand, but also a directory that holds a
/// backup. Scripts from before the subcommands keep updating that directory.
#[must_use]
pub fn backup_to_existing_directory(args: &[OsString], within: &Path) -> Option<Cli> {
    let after = args.iter().position(|arg| arg == "backup")? + 1;
    let is_meant = |arg: &OsString| {
        let dir = within.join(arg);
        let has_verb = |backup: &clap::Command| backup.find_subcommand(arg).is_some();
        dir.join("records").is_file()
            && dir.join("flock").is_dir()
            && super::command().find_subcommand("backup").is_some_and(has_verb)
    };
    let index = after + args[after..].iter().position(is_meant)?;
    let mut renamed = args.to_vec();
    renamed[index] = Path::new(".").join(&args[index]).into();
    let mut cli = super::parse(&renamed, || false).ok()?;
    match &mut cli.command {
        Command::Backup(Backup { action: None, dir: Some(dir) }) if *dir == renamed[index] => {
            *dir = args[index].clone().into();
        }
        _ => return None,
    }
    Some(cli)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_existing_backup_directory_wins_over_a_subcommand_of_its_name() {
        let within = std::env::temp_dir().join(format!("backup-names-{}", std::process::id()));
        for name in ["now", "restore", "list"] {
            std::fs::create_dir_all(within.join(name).join("flock")).unwrap();
            std::fs::write(within.join(name).join("records"), "").unwrap();
        }
        std::fs::create_dir(within.join("ls")).unwrap();
        let dir = |line: &str| {
            let args = Vec::from_iter(line.split(' ').map(OsString::from));
            match backup_to_existing_directory(&args, &within)?.command {
                Command::Backup(backup) => backup.dir,
                other => panic!("{other:?}"),
            }
        };
        assert_eq!(dir("q backup list"), Some("list".into()));
        assert_eq!(dir("q backup now"), Some("now".into()));
        assert_eq!(dir("q backup --node n1 restore -o json"), Some("restore".into()));
        for other in ["q backup ls", "q backup restore db", "q backup ls now", "q logs backup now"]
        {
            assert_eq!(dir(other), None, "{other}");
        }
        std::fs::remove_dir_all(within).unwrap();
    }
}
