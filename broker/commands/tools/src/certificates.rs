//! `raftmq tls`: makes a CA and certificates in a folder. It never overwrites a file.

use std::{
    fs::{self, OpenOptions},
    io::{self, Write as _},
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
    time::Duration,
};

use clap::{Args, Subcommand, builder::TypedValueParser};
use raftmq_config::node_id;
use raftmq_text::Text;
use raftmq_tls::{
    issue::{self, Holder, IssueError, Issued, Subject},
    peer::GroupName,
};

use crate::terminal::print;

/// Name of the two files of the CA.
const CA: &str = "ca";
const DAY: Duration = Duration::from_hours(24);
const DAYS_MAX: u64 = 36_500;
/// Longest common name of a certificate. Source: RFC 5280.
const NAME_BYTES_MAX: usize = 64;

/// `raftmq tls`.
#[derive(Debug, Subcommand)]
pub enum TlsCommand {
    /// Make a certificate authority: ca.crt, which everybody trusts, and ca.key, which stays with you.
    Ca(CaArgs),
    /// Make NAME.crt and NAME.key for a broker, a name server or a client, signed by that authority.
    Issue(IssueArgs),
}

/// `raftmq tls ca`.
#[derive(Debug, Args)]
pub struct CaArgs {
    /// Folder for the files; it is created if needed.
    #[arg(long, default_value = "tls")]
    dir: PathBuf,
    /// How long the authority is valid.
    #[arg(long, default_value_t = 3650, value_parser = days(DAYS_MAX))]
    days: u32,
}

/// `raftmq tls issue`.
#[derive(Debug, Args)]
pub struct IssueArgs {
    /// Name of the two files, and common name of the certificate.
    #[arg(value_parser = parse_name)]
    name: String,
    /// Renew this certificate: the new one gets its identity and all its hosts, those of its last renewal in --dir,
    /// and those of --host.
    #[arg(long, value_name = "OLD.crt", conflicts_with_all = ["cluster", "broker_name", "node"])]
    like: Option<PathBuf>,
    /// Name or IP address at which clients reach the server. May be given several times.
    #[arg(long)]
    host: Vec<String>,
    /// `brokerClusterName` of the broker.
    #[arg(long, value_name = "NAME", requires = "broker_name")]
    cluster: Option<String>,
    /// `brokerName` of the broker. Without it, the certificate does not open the Raft port.
    #[arg(long, value_name = "NAME", requires = "cluster")]
    broker_name: Option<String>,
    /// `dLegerSelfId` of the broker, such as n0. Without it, the certificate fits every broker of that name, as
    /// masters and slaves need.
    #[arg(long, requires = "broker_name", value_parser = parse_node)]
    node: Option<u64>,
    /// Folder with ca.crt and ca.key, which also gets the new files.
    #[arg(long, default_value = "tls")]
    dir: PathBuf,
    /// How long the certificate is valid.
    #[arg(long, default_value_t = 365, value_parser = days(DAYS_MAX))]
    days: u32,
}

/// Why nothing was made.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CertificateError {
    #[error("{} exists and is never overwritten; move it away, or choose another name or --dir", .0.display())]
    Exists(PathBuf),
    #[error("{} does not exist; make it with `raftmq tls ca`, or give its folder with --dir", .0.display())]
    NoCa(PathBuf),
    #[error("{}: {}", .0.display(), .1)]
    File(PathBuf, io::Error),
    #[error("{}: {}", .0.display(), .1)]
    Ca(PathBuf, &'static str),
    #[error("{} is not the certificate of a server or a client in PEM format", .0.display())]
    Unlike(PathBuf),
    #[error(transparent)]
    Issue(#[from] IssueError),
}

/// Returns a parser of a number of days, or of a duration.
pub(crate) fn days(most: u64) -> impl TypedValueParser<Value = u32> {
    raftmq_cli::duration_in(Duration::from_hours(24), 1..=most).try_map(u32::try_from)
}

pub(crate) fn parse_name(name: &str) -> Result<String, String> {
    let is_plain = |letter: char| letter.is_ascii_alphanumeric() || "-_.".contains(letter);
    if (1..=NAME_BYTES_MAX).contains(&name.len()) && name.chars().all(is_plain) {
        return Ok(name.to_owned());
    }
    Err(format!(
        "must be up to {NAME_BYTES_MAX} letters, digits, '-', '_' or '.'"
    ))
}

fn parse_node(name: &str) -> Result<u64, &'static str> {
    node_id(name).ok_or("must be a letter and a number, such as n0")
}

pub(crate) fn run(command: &TlsCommand) -> Result<(), CertificateError> {
    let done = match command {
        TlsCommand::Ca(args) => make_ca(args)?,
        TlsCommand::Issue(args) => make_certificate(args)?,
    };
    // The files are there even if the output cannot be written.
    let _ = print(done);
    Ok(())
}

fn make_ca(args: &CaArgs) -> Result<String, CertificateError> {
    fs::create_dir_all(&args.dir)
        .map_err(|error| CertificateError::File(args.dir.clone(), error))?;
    let written = save(&args.dir, CA, &issue::authority(DAY * args.days)?)?;
    Ok(format!("{written}; keep the key away from the servers"))
}

fn make_certificate(args: &IssueArgs) -> Result<String, CertificateError> {
    let [certificate, key] = paths(&args.dir, CA);
    let ca = Issued {
        certificate: read(&certificate)?,
        key: read(&key)?,
    };
    let group = args.cluster.as_ref().zip(args.broker_name.as_ref());
    let like = args
        .like
        .as_deref()
        .map(holder_of)
        .transpose()?
        .unwrap_or_default();
    let renewed = args
        .like
        .as_ref()
        .and_then(|_| last_renewal(&args.dir, &like));
    let uri = group
        .map(|(cluster, name)| GroupName::new(cluster, name).uri(args.node))
        .or(like.uri);
    let mut hosts = like.hosts;
    for host in renewed.iter().flat_map(|one| &one.hosts).chain(&args.host) {
        if !hosts.contains(host) {
            hosts.push(host.clone());
        }
    }
    let names: Vec<String> = uri.iter().chain(&hosts).cloned().collect();
    let subject = Subject {
        common_name: like.common_name.as_ref().unwrap_or(&args.name),
        hosts: &hosts,
        uri,
    };
    let issued =
        issue::certificate(&ca, subject, DAY * args.days).map_err(|error| match error {
            IssueError::CaCertificate(cause) => CertificateError::Ca(certificate, cause),
            IssueError::CaKey(cause) => CertificateError::Ca(key, cause),
            other => other.into(),
        })?;
    let written = save(&args.dir, &args.name, &issued)?;
    Ok(match names.is_empty() {
        true => format!("{written} for a client"),
        false => format!("{written} for {}", names.join(", ")),
    })
}

/// Returns the newest certificate in the folder with the identity of `old`. People renew from the file that they began with,
/// which lacks the hosts that were added since.
fn last_renewal(dir: &Path, old: &Holder) -> Option<Holder> {
    let files = fs::read_dir(dir).ok()?.flatten().map(|entry| entry.path());
    let certificates = files.filter(|path| path.extension().is_some_and(|one| one == "crt"));
    let renewals = certificates.filter_map(|path| {
        let holder = holder_of(&path).ok()?;
        let written = fs::metadata(&path).ok()?.modified().ok()?;
        (holder.common_name == old.common_name && holder.uri == old.uri)
            .then_some((written, holder))
    });
    let (_, newest) = renewals.max_by_key(|(written, holder)| (*written, holder.hosts.len()))?;
    Some(newest)
}

fn holder_of(path: &Path) -> Result<Holder, CertificateError> {
    let text = Text::read(path).map_err(|error| CertificateError::File(path.to_owned(), error))?;
    Holder::of(&text.into_string_lossy()).ok_or_else(|| CertificateError::Unlike(path.to_owned()))
}

fn paths(dir: &Path, name: &str) -> [PathBuf; 2] {
    ["crt", "key"].map(|extension| dir.join(format!("{name}.{extension}")))
}

fn read(path: &Path) -> Result<String, CertificateError> {
    let text = Text::read(path).map(Text::into_string_lossy);
    text.map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => CertificateError::NoCa(path.to_owned()),
        _ => CertificateError::File(path.to_owned(), error),
    })
}

/// Writes both files or neither, and says so.
fn save(dir: &Path, name: &str, issued: &Issued) -> Result<String, CertificateError> {
    let [certificate, key] = paths(dir, name);
    create(&certificate, &issued.certificate, 0o644)?;
    create(&key, &issued.key, 0o600).inspect_err(|_| drop(fs::remove_file(&certificate)))?;
    Ok(format!(
        "wrote {} and {}",
        certificate.display(),
        key.display()
    ))
}

pub(crate) fn create(path: &Path, text: &str, mode: u32) -> Result<(), CertificateError> {
    let failed = |error: io::Error| match error.kind() {
        io::ErrorKind::AlreadyExists => CertificateError::Exists(path.to_owned()),
        _ => CertificateError::File(path.to_owned(), error),
    };
    let opened = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(mode)
        .open(path);
    let mut file = opened.map_err(failed)?;
    let written = file
        .write_all(text.as_bytes())
        .and_then(|()| file.sync_all());
    written
        .inspect_err(|_| drop(fs::remove_file(path)))
        .map_err(failed)
}
