//! `ferry snapshot`: backs up a node's data and restores it.
//!
//! A running node sends the backup through its admin address. A stopped standalone node is read
//! from its data directory. A backup gets its final name only after it is complete and has been
//! read back, and an existing file is never overwritten.

use std::{
    fs::File,
    io,
    os::fd::AsRawFd as _,
    path::{self, Path, PathBuf},
    process::ExitCode,
    time::Duration,
};

use anyhow::{Context, Result, anyhow, bail};
use bytes::Bytes;
use ferry_base::printable::printable;
use ferry_policy::NodeFile;
use ferry_store::{
    DirectoryFault, Identity, OpenError,
    backup::{self, Contents, RestoreTarget, SaveError},
};
use http_body_util::{BodyExt as _, Empty};
use hyper::{
    Request, StatusCode, body::Incoming, client::conn::http1, header, header::HeaderValue,
};
use hyper_util::rt::TokioIo;
use tempfile::NamedTempFile;
use tokio::{io::AsyncWriteExt as _, net::TcpStream, time::timeout};

use super::{
    INTERRUPTED, cluster::address::host_and_port, print_line, probe::WHICH_ADDRESS,
    signals::interrupted, stderr::say,
};

/// The timeout for connecting to the admin address.
const CONNECT: Duration = Duration::from_secs(3);
/// The timeout for the response, and then for each chunk of it. It allows for a few elections, or a
/// slow disk.
const SILENCE: Duration = Duration::from_secs(60);

/// The subcommands of `ferry snapshot`.
#[derive(Debug, clap::Subcommand)]
pub(super) enum Snapshot {
    /// Save a node's data, including every write acknowledged so far
    Save(Save),
    /// Fill an empty data directory from a backup
    Restore(Restore),
    /// Verify a backup's checksums, and summarize its contents
    Check {
        /// The backup
        #[arg(value_name = "FILE")]
        file: PathBuf,
    },
}

#[derive(Debug, clap::Args)]
pub(super) struct Save {
    /// Back up the running node, or proxy with an embedded store, that has this admin address
    #[arg(
        long,
        value_name = "HOST:PORT",
        value_parser = host_and_port,
        required_unless_present = "data_dir",
        conflicts_with = "data_dir"
    )]
    admin: Option<String>,
    /// Back up this data directory, of a store that is stopped and not part
    /// of a cluster
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// The file to write; an existing file is never overwritten
    #[arg(long, value_name = "FILE")]
    to: PathBuf,
    /// Save what this node has applied, even without a majority; newer writes may be
    /// missing
    #[arg(long, requires = "admin")]
    stale: bool,
    /// The file with the admin address's token; needed if admin.token_file is set there
    #[arg(long, value_name = "FILE", requires = "admin")]
    token_file: Option<PathBuf>,
}

#[derive(Debug, clap::Args)]
pub(super) struct Restore {
    /// The backup
    #[arg(long, value_name = "FILE")]
    from: PathBuf,
    /// Restore into this directory, for a store that is not part of a cluster
    #[arg(
        long,
        value_name = "DIR",
        required_unless_present = "config",
        conflicts_with = "config"
    )]
    data_dir: Option<PathBuf>,
    /// Restore into the data directory of the node that this file describes, and make
    /// it the first member of a new cluster
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
}

impl Snapshot {
    pub(super) async fn run(self) -> Result<ExitCode> {
        match self {
            Self::Save(save) => tokio::select! {
                saved = save.run() => saved?,
                // Catch the signal, so that the temporary file is deleted. Otherwise the process
                // would die and leave behind a hidden file, perhaps as large as all the data.
                asked = interrupted() => {
                    asked?;
                    say("interrupted: nothing was saved");
                    return Ok(ExitCode::from(INTERRUPTED));
                }
            },
            Self::Restore(restore) => restore.run().await?,
            Self::Check { file } => {
                let contents = read(&file).await?;
                let (file, contents) = (file.display(), summary(&contents));
                print_line(format_args!("{file}: complete, {contents}"))?;
            }
        }
        Ok(ExitCode::SUCCESS)
    }
}

impl Save {
    async fn run(self) -> Result<()> {
        let to = &self.to;
        if to.exists() {
            bail!("{}", taken(to));
        }
        // Write to a temporary file in the target's folder. Only its owner can read it, and it is
        // deleted if the backup fails.
        let folder = match to.parent() {
            Some(folder) if !folder.as_os_str().is_empty() => folder,
            _ => Path::new("."),
        };
        let file = NamedTempFile::new_in(folder);
        let file = file.with_context(|| format!("{}: cannot be written", folder.display()))?;
        let written = file.as_file().try_clone();
        let written = written.with_context(|| format!("{}: cannot be written", to.display()))?;
        match (&self.admin, &self.data_dir) {
            (Some(admin), _) => self.fetch(admin, written).await?,
            (None, Some(data_dir)) => save_stopped(data_dir, written).await?,
            (None, None) => bail!("--admin or --data-dir: must be given; see --help"),
        }
        let contents = read(file.path()).await?;
        file.as_file()
            .sync_all()
            .with_context(|| format!("{}: cannot be written", to.display()))?;
        let kept = file.persist_noclobber(to);
        kept.map_err(|error| match error.error.kind() {
            io::ErrorKind::AlreadyExists => anyhow!("{}", taken(to)),
            _ => anyhow!("{}: cannot be written: {}", to.display(), error.error),
        })?;
        let synced = File::open(folder).and_then(|folder| folder.sync_all());
        synced.with_context(|| format!("{}: cannot be synced", folder.display()))?;
        print_line(format_args!(
            "saved {} to {}",
            summary(&contents),
            to.display()
        ))
    }

    /// Fetches a backup from a running node and writes it to `file`.
    async fn fetch(&self, admin: &str, file: File) -> Result<()> {
        let silent = || format!("{admin}: no answer within {SILENCE:?}");
        let broken = || format!("{admin}: the backup was interrupted; see that node's log");
        let stream = timeout(CONNECT, TcpStream::connect(admin)).await;
        let stream = stream.with_context(|| format!("{admin}: no connection in {CONNECT:?}"))?;
        let stream = stream.with_context(|| {
            format!(
                "{admin}: nothing listens there; give the admin address of a running process, or \
                 save a stopped one with --data-dir"
            )
        })?;
        let (mut asked, connection) = http1::handshake(TokioIo::new(stream)).await?;
        tokio::spawn(connection);
        let request = self.request(admin)?;
        let answer = timeout(SILENCE, asked.send_request(request)).await;
        let answer = answer
            .with_context(silent)?
            .map_err(|error| anyhow!("{admin}: no HTTP answer ({error}); {WHICH_ADDRESS}"))?;
        let status = answer.status();
        if status == StatusCode::HTTP_VERSION_NOT_SUPPORTED {
            bail!("{admin}: this port is for gRPC clients; {WHICH_ADDRESS}");
        }
        let mut body: Incoming = answer.into_body();
        if !status.is_success() {
            let why = timeout(SILENCE, body.collect())
                .await
                .with_context(silent)?;
            let why = why.with_context(broken)?.to_bytes();
            let why = String::from_utf8_lossy(&why);
            let why = match why.trim() {
                "" => {
                    "it has no data to save: give the admin address of a node, or of a proxy with \
                     an embedded store"
                }
                summary => summary,
            };
            let advice = match (status, &self.token_file) {
                (StatusCode::FORBIDDEN, None) => "; name the token's file with --token-file",
                _ => "",
            };
            bail!("{admin}: {status}: {}{advice}", printable(why));
        }
        // Name the file in write errors, since the OS does not say which disk is full.
        let unwritable = || format!("{}: cannot be written", self.to.display());
        let mut file = tokio::fs::File::from_std(file);
        while let Some(frame) = timeout(SILENCE, body.frame()).await.with_context(silent)? {
            if let Ok(bytes) = frame.with_context(broken)?.into_data() {
                file.write_all(&bytes).await.with_context(unwritable)?;
            }
        }
        file.flush().await.with_context(unwritable)
    }

    fn request(&self, admin: &str) -> Result<Request<Empty<Bytes>>> {
        let path = match self.stale {
            true => "/snapshot?stale=true",
            false => "/snapshot",
        };
        let mut request = Request::post(path).header(header::HOST, admin);
        if let Some(path) = &self.token_file {
            let token = std::fs::read_to_string(path);
            let token = token.with_context(|| format!("{}: cannot be read", path.display()))?;
            let token = HeaderValue::try_from(format!("Bearer {}", token.trim()));
            let one_line = || format!("{}: must hold one line", path.display());
            request = request.header(header::AUTHORIZATION, token.with_context(one_line)?);
        }
        request
            .body(Empty::new())
            .with_context(|| format!("{admin}: must be HOST:PORT"))
    }
}

async fn save_stopped(data_dir: &Path, file: File) -> Result<()> {
    match backup::save_stopped(data_dir, file).await {
        Ok(_) => Ok(()),
        Err(SaveError::Open(OpenError::Directory(error)))
            if matches!(error.fault, DirectoryFault::InUse) =>
        {
            Err(anyhow!(
                "{error}; or save from that process while it runs, with --admin and its admin \
                 address"
            ))
        }
        Err(error) => Err(error.into()),
    }
}

impl Restore {
    async fn run(self) -> Result<()> {
        let (data_dir, node) = match (self.config, self.data_dir) {
            (Some(path), _) => {
                let (data_dir, node) = of_node(NodeFile::read_without_token(&path)?, &path)?;
                (data_dir, Some(node))
            }
            (None, Some(data_dir)) => (data_dir, None),
            (None, None) => bail!("--data-dir or --config: must be given; see --help"),
        };
        // Print an absolute path, since the service that will use the directory has another working
        // directory.
        let data_dir = path::absolute(&data_dir).with_context(|| {
            format!(
                "data directory {}: cannot resolve its absolute path",
                data_dir.display()
            )
        })?;
        let backup = Seekable::of(self.from, &data_dir)?;
        let target = match node {
            Some(node) => node,
            None => RestoreTarget {
                identity: Identity {
                    groups: read(&backup.path).await?.origin.identity.groups,
                    ..Identity::alone()
                },
                peer: None,
            },
        };
        let (into, of) = (data_dir.clone(), target.clone());
        let restoring = move || backup::restore(&backup.path, &into, &of);
        let contents = tokio::task::spawn_blocking(restoring).await??;
        let (restored, into) = (summary(&contents), data_dir.display());
        print_line(format_args!("restored {restored} into {into}"))?;
        if let Some(peer) = &target.peer {
            print_line(format_args!(
                "restored node {} is the only member of a new cluster, and the others will call it \
                 at {peer}; start it, then start the others with empty data directories and add \
                 each with `ferry cluster add`",
                target.identity.node
            ))?;
        }
        Ok(())
    }
}

/// The directory through which Linux lets a process reopen its open files. macOS's `/dev/fd` is no
/// substitute, because a reopened file shares the original's offset there.
const OPEN_FILES: &str = "/proc/self/fd";

/// The path of a backup that can be read more than once. For a pipe, that is a temporary copy.
struct Seekable {
    path: PathBuf,
    /// Keeps an unnamed temporary copy open.
    _unnamed: Option<File>,
    /// Owns a named temporary copy, and deletes it when dropped.
    _named: Option<NamedTempFile>,
}

impl Seekable {
    /// Makes the backup at `path` readable more than once. If it is not a regular file, copies it
    /// to a temporary file: on Linux in `data_dir` or its nearest existing ancestor, and elsewhere
    /// in the system's temporary directory.
    fn of(path: PathBuf, data_dir: &Path) -> Result<Self> {
        let is_pipe = path.metadata().is_ok_and(|about| !about.is_file());
        let folder = data_dir.ancestors().find(|folder| folder.is_dir());
        let Some(folder) = folder.filter(|_| is_pipe) else {
            return Ok(Self {
                path,
                _unnamed: None,
                _named: None,
            });
        };
        let failed = |folder: &Path| {
            format!(
                "{}: cannot be copied to {}",
                path.display(),
                folder.display()
            )
        };
        if Path::new(OPEN_FILES).is_dir() {
            Self::unnamed_copy(&path, folder).with_context(|| failed(folder))
        } else {
            // A named file cannot go into `folder`: that may be the data directory, which must stay
            // empty.
            let folder = std::env::temp_dir();
            Self::named_copy(&path, &folder).with_context(|| failed(&folder))
        }
    }

    /// Copies `pipe` to an unnamed file, which is not left behind even if the process is killed.
    fn unnamed_copy(pipe: &Path, folder: &Path) -> io::Result<Self> {
        let mut copy = tempfile::tempfile_in(folder)?;
        io::copy(&mut File::open(pipe)?, &mut copy)?;
        Ok(Self {
            path: format!("{OPEN_FILES}/{}", copy.as_raw_fd()).into(),
            _unnamed: Some(copy),
            _named: None,
        })
    }

    /// Copies `pipe` to a named temporary file, for systems without [`OPEN_FILES`].
    fn named_copy(pipe: &Path, folder: &Path) -> io::Result<Self> {
        let mut copy = NamedTempFile::new_in(folder)?;
        io::copy(&mut File::open(pipe)?, &mut copy)?;
        Ok(Self {
            path: copy.path().to_owned(),
            _unnamed: None,
            _named: Some(copy),
        })
    }
}

fn of_node(file: NodeFile, path: &Path) -> Result<(PathBuf, RestoreTarget)> {
    let own = file.members.get(&file.node).cloned();
    if own.is_none() && file.peer.ip().is_unspecified() {
        // The restored data records this address for the other nodes to call, so it must not be a
        // wildcard.
        bail!(
            "{}: peer.address {}: other nodes cannot call this address; list this node's own \
             address under members",
            path.display(),
            file.peer
        );
    }
    let target = RestoreTarget {
        identity: Identity {
            cluster: file.cluster,
            node: file.node,
            groups: file.groups.get(),
        },
        peer: Some(own.unwrap_or_else(|| file.peer.to_string())),
    };
    Ok((file.data_dir, target))
}

async fn read(file: &Path) -> Result<Contents> {
    let file = file.to_owned();
    Ok(tokio::task::spawn_blocking(move || backup::read(&file)).await??)
}

fn taken(file: &Path) -> String {
    format!(
        "{}: already exists and is not overwritten; choose another name, or remove it",
        file.display()
    )
}

fn summary(contents: &Contents) -> String {
    let Identity {
        cluster,
        node,
        groups,
    } = &contents.origin.identity;
    let records = match contents.records.iter().sum::<u64>() {
        1 => "1 record".to_owned(),
        records => format!("{records} records"),
    };
    let groups = match groups {
        1 => "1 group".to_owned(),
        groups => format!("{groups} groups"),
    };
    format!("{records} in {groups}, from node {node} of cluster {cluster:?}")
}

#[cfg(test)]
mod tests {
    use std::{fs, io::Write as _};

    use super::*;

    #[test]
    fn a_named_copy_of_a_pipe_is_readable_until_dropped() {
        let (reader, mut writer) = io::pipe().unwrap();
        writer.write_all(b"backup").unwrap();
        drop(writer);
        let pipe = PathBuf::from(format!("/dev/fd/{}", reader.as_raw_fd()));
        let folder = tempfile::tempdir().unwrap();
        let copy = Seekable::named_copy(&pipe, folder.path()).unwrap();
        for _ in 0..2 {
            assert_eq!(fs::read(&copy.path).unwrap(), b"backup");
        }
        drop(copy);
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 0);
    }
}
