//! The built binary as users run it: on ports that the system chooses, in a temporary
//! directory. It is ready when `/ready` says so, and is killed when dropped.

use std::{
    net::{SocketAddr, TcpListener as StdListener},
    path::{Path, PathBuf},
    process::{ExitStatus, Stdio},
    sync::{Arc, Mutex},
};

#[cfg(feature = "store")]
use ferry::raft::crash_point;
use tempfile::TempDir;
use tokio::{
    io::{AsyncBufReadExt, BufReader, Lines},
    process::{Child, ChildStderr, Command},
};

use crate::support::{admin, signal, soon, until};

/// The directory in which the shipped policy keeps its group.
const DATA_DIR: &str = "ferry-data";

/// The file name of a test's own policy.
const POLICY: &str = "policy.yaml";

/// What a process prints on stderr, line by line.
pub(crate) type Told = Lines<BufReader<ChildStderr>>;

/// A running `ferry proxy`.
pub(crate) struct Sidecar {
    /// Where gRPC is served.
    pub(crate) address: SocketAddr,
    /// The admin address.
    pub(crate) admin: SocketAddr,
    process: Child,
    home: TempDir,
    /// What it has said since it announced its addresses.
    said: Arc<Mutex<String>>,
}

impl Sidecar {
    /// Starts with the shipped `policies/embedded.yaml`, and waits until it takes traffic.
    pub(crate) async fn start() -> Self {
        let home = tempfile::tempdir().expect("a temporary directory can be made");
        Self::start_again(home).await
    }

    /// Like `start`, in a directory in which a sidecar may have run before.
    pub(crate) async fn start_again(home: TempDir) -> Self {
        let root = crate::support::root();
        Self::run(home, &root.join("policies/embedded.yaml")).await
    }

    /// What it has logged since it announced its addresses.
    pub(crate) fn said(&self) -> String {
        self.said.lock().expect("nobody panics under it").clone()
    }

    /// Starts with a policy of the test's own.
    pub(crate) async fn with_policy(policy: &str) -> Self {
        let home = tempfile::tempdir().expect("a temporary directory can be made");
        Self::with_policy_again(home, policy).await
    }

    /// Starts with a policy of the test's own, in a directory in which a sidecar has run before.
    pub(crate) async fn with_policy_again(home: TempDir, policy: &str) -> Self {
        let path = write_policy(&home, policy);
        Self::run(home, &path).await
    }

    /// Starts another `binary` than the one that is tested.
    pub(crate) async fn of_binary(binary: &Path, policy: &str) -> Self {
        let home = tempfile::tempdir().expect("a temporary directory can be made");
        let path = write_policy(&home, policy);
        let mut command = Command::new(binary);
        command.arg("proxy").stdin(Stdio::null());
        let started = Self::run_command(home, &path, command).await;
        started.expect("it runs until it is ready; what it said is above")
    }

    /// Starts with a policy in a used directory, armed to die by itself at `place`.
    ///
    /// # Errors
    /// If it dies before it is ready: the directory that it leaves behind.
    #[cfg(feature = "store")]
    pub(crate) async fn armed(home: TempDir, policy: &str, place: &str) -> Result<Self, TempDir> {
        let path = write_policy(&home, policy);
        Self::run_with(home, &path, Some((crash_point::VARIABLE, place))).await
    }

    async fn run(home: TempDir, policy: &Path) -> Self {
        let started = Self::run_with(home, policy, None).await;
        started.expect("it runs until it is ready; what it said is above")
    }

    async fn run_with(
        home: TempDir,
        policy: &Path,
        variable: Option<(&str, &str)>,
    ) -> Result<Self, TempDir> {
        let mut command = Command::new(env!("CARGO_BIN_EXE_ferry"));
        command.args(["proxy", "--listen", "127.0.0.1:0"]);
        command.envs(variable).stdin(Stdio::null());
        Self::run_command(home, policy, command).await
    }

    /// Starts with a policy of the test's own, and with these variables.
    pub(crate) async fn with_variables(policy: &str, variables: &[(&str, &str)]) -> Self {
        let home = tempfile::tempdir().expect("a temporary directory can be made");
        let path = write_policy(&home, policy);
        let mut command = Command::new(env!("CARGO_BIN_EXE_ferry"));
        command.args(["proxy", "--listen", "127.0.0.1:0"]);
        command.envs(variables.iter().copied()).stdin(Stdio::null());
        let started = Self::run_command(home, &path, command).await;
        started.expect("it runs until it is ready; what it said is above")
    }

    /// Starts with a policy of the test's own on sockets that are handed to it, as
    /// systemd's socket activation does: one for calls, and one for the admin address.
    pub(crate) async fn on_sockets(sockets: [&StdListener; 2], policy: &str) -> Self {
        let home = tempfile::tempdir().expect("a temporary directory can be made");
        let path = write_policy(&home, policy);
        let admin = sockets[1].local_addr().expect("it is bound");
        let mut command = handed(&sockets);
        command.args(["--admin", &admin.to_string()]);
        let started = Self::run_command(home, &path, command).await;
        started.expect("it runs until it is ready; what it said is above")
    }

    /// Starts with a policy of the test's own, in a process that `ulimit` bounds by the
    /// flags in `limit`: how many descriptors it has, or how large a file may grow.
    pub(crate) async fn within(limit: &str, policy: &str) -> Self {
        let home = tempfile::tempdir().expect("a temporary directory can be made");
        let path = write_policy(&home, policy);
        let mut command = Command::new("sh");
        // Without the signal, a write past the bound fails, and does not end the process.
        let bounded = format!("trap '' XFSZ; ulimit {limit}; exec \"$0\" \"$@\"");
        command.args(["-c", &bounded, env!("CARGO_BIN_EXE_ferry"), "proxy"]);
        command
            .args(["--listen", "127.0.0.1:0"])
            .stdin(Stdio::null());
        let started = Self::run_command(home, &path, command).await;
        started.expect("it runs until it is ready; what it said is above")
    }

    /// What it says when it refuses to start on this socket.
    pub(crate) async fn refusal_on_socket(socket: &StdListener, policy: &str) -> String {
        let home = tempfile::tempdir().expect("a temporary directory can be made");
        let path = write_policy(&home, policy);
        let mut command = handed(&[socket]);
        command.arg("--policy").arg(path).kill_on_drop(true);
        let output = soon("it ends", command.output()).await;
        let output = output.expect("cargo built the binary");
        assert!(!output.status.success(), "it serves");
        String::from_utf8_lossy(&output.stderr).into_owned()
    }

    async fn run_command(
        home: TempDir,
        policy: &Path,
        mut command: Command,
    ) -> Result<Self, TempDir> {
        if (command.as_std().get_envs()).all(|(name, _)| name != "FERRY_LOG") {
            command.env("FERRY_LOG", "warn");
        }
        let (sidecar, mut told) = Self::launch(home, policy, &mut command).await?;
        let said = Arc::clone(&sidecar.said);
        tokio::spawn(async move {
            while let Some(line) = next(&mut told).await {
                said.lock()
                    .expect("nobody panics under it")
                    .push_str(&(line + "\n"));
            }
        });
        sidecar.ready().await
    }

    /// Starts with a policy of the test's own, and logs what ferry logs by default. Whether
    /// anybody reads that log is up to the test.
    pub(crate) async fn unread(policy: &str) -> (Self, Told) {
        let home = tempfile::tempdir().expect("a temporary directory can be made");
        let path = write_policy(&home, policy);
        let mut command = Command::new(env!("CARGO_BIN_EXE_ferry"));
        command.args(["proxy", "--listen", "127.0.0.1:0"]);
        command.stdin(Stdio::null()).env_remove("FERRY_LOG");
        let launched = Self::launch(home, &path, &mut command).await;
        let (sidecar, told) = launched.expect("it runs until it says where it listens");
        let ready = sidecar.ready().await;
        (ready.expect("it runs until it is ready"), told)
    }

    /// Starts it, and waits until it announces its addresses.
    ///
    /// # Errors
    /// If it dies before that: the directory that it leaves behind.
    async fn launch(
        home: TempDir,
        policy: &Path,
        command: &mut Command,
    ) -> Result<(Self, Told), TempDir> {
        let mut process = command
            // A flag that the test sets outranks this.
            .env("FERRY_PROXY_ADMIN", "127.0.0.1:0")
            .arg("--policy")
            .arg(policy)
            .current_dir(home.path())
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .expect("cargo built the binary");
        let stderr = process.stderr.take().expect("it is piped");
        let mut told = BufReader::new(stderr).lines();
        let places = soon("ferry says where it listens", announced(&mut told)).await;
        let Some((address, admin)) = places else {
            return Err(home);
        };
        let sidecar = Self {
            address,
            admin,
            process,
            home,
            said: Arc::default(),
        };
        Ok((sidecar, told))
    }

    /// Waits until it takes traffic.
    async fn ready(mut self) -> Result<Self, TempDir> {
        let admin = self.admin;
        until("ferry is ready, or has died", async || {
            self.is_dead() || matches!(admin::fetch(admin, "/ready").await, Ok((200, _)))
        })
        .await;
        match self.is_dead() {
            true => Err(self.home),
            false => Ok(self),
        }
    }

    /// Waits until it has said this. Of no use to a test that reads the log itself.
    pub(crate) async fn until_said(&self, words: &str) {
        until(words, async || {
            let said = self.said.lock().expect("nobody panics under it");
            said.contains(words)
        })
        .await;
    }

    /// The memory that is resident now, in KiB.
    pub(crate) fn resident_kib(&self) -> u64 {
        let process = self.process.id().expect("it was not waited for");
        let status = std::fs::read_to_string(format!("/proc/{process}/status"));
        let status = status.expect("a process that runs has a status");
        let resident = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
        let kib = resident.and_then(|line| line.split_whitespace().next());
        kib.expect("the kernel counts it")
            .parse()
            .expect("a number")
    }

    /// How many files it may have open now.
    pub(crate) fn descriptors(&self) -> u64 {
        let process = self.process.id().expect("it was not waited for");
        let limits = std::fs::read_to_string(format!("/proc/{process}/limits"));
        let limits = limits.expect("a process that runs has limits");
        let files = limits
            .lines()
            .find_map(|line| line.strip_prefix("Max open files"));
        let soft = files.and_then(|line| line.split_whitespace().next());
        soft.expect("the kernel lists it")
            .parse()
            .expect("a number")
    }

    /// The data directory of its group.
    pub(crate) fn data_dir(&self) -> PathBuf {
        self.home.path().join(DATA_DIR)
    }

    /// The path of a test's own policy.
    pub(crate) fn policy(&self) -> PathBuf {
        self.home.path().join(POLICY)
    }

    /// Sends SIGTERM, as every supervisor does first.
    pub(crate) async fn terminate(&self) {
        signal(&self.process, "TERM").await;
    }

    /// Sends SIGHUP, as an operator does after changing the policy.
    pub(crate) async fn hang_up(&self) {
        signal(&self.process, "HUP").await;
    }

    /// Whether it has died, for whatever reason.
    pub(crate) fn is_dead(&mut self) -> bool {
        let status = self.process.try_wait().expect("it is our child");
        status.is_some()
    }

    /// Waits until it has ended by itself. Its directory stays.
    pub(crate) async fn ended(mut self) -> (ExitStatus, TempDir) {
        let status = soon("ferry ends", self.process.wait()).await;
        (status.expect("it is our child"), self.home)
    }

    /// Kills it as `kill -9` does. Its directory stays.
    pub(crate) async fn kill(mut self) -> TempDir {
        self.process.kill().await.expect("it is our child");
        self.home
    }
}

/// What `ferry init` writes for one of two tiers, `--gateway` or `--sidecar`, from this `policy`.
pub(crate) async fn tier_policy(tier: &str, policy: &str, upstream: Option<SocketAddr>) -> String {
    let home = tempfile::tempdir().expect("a temporary directory can be made");
    let mut init = Command::new(env!("CARGO_BIN_EXE_ferry"));
    init.args(["init", tier]).arg(write_policy(&home, policy));
    init.args(upstream.map(|address| format!("--upstream={address}")));
    let output = init.output().await.expect("cargo built the binary");
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    String::from_utf8(output.stdout).expect("a policy is text")
}

/// `ferry proxy` with one or two sockets that are handed to it.
fn handed(sockets: &[&StdListener]) -> Command {
    let descriptor = |socket: &&StdListener| {
        let socket = socket.try_clone().expect("descriptors are left");
        std::os::fd::OwnedFd::from(socket)
    };
    let mut command = Command::new("sh");
    // Handed-over sockets begin at descriptor 3.
    let hand_over = format!(
        "exec 3<&0 4<&1 0</dev/null 1>/dev/null; export LISTEN_FDS={} LISTEN_PID=$$; \
         exec \"$0\" \"$@\"",
        sockets.len()
    );
    command.args(["-c", &hand_over, env!("CARGO_BIN_EXE_ferry"), "proxy"]);
    command.stdin(descriptor(&sockets[0]));
    if let Some(second) = sockets.get(1) {
        command.stdout(descriptor(second));
    }
    command
}

fn write_policy(home: &TempDir, policy: &str) -> PathBuf {
    let path = home.path().join(POLICY);
    std::fs::write(&path, policy).expect("the temporary directory is writable");
    path
}

/// The addresses on the line that announces them; `None` if the process ended before.
pub(crate) async fn announced(told: &mut Told) -> Option<(SocketAddr, SocketAddr)> {
    let address = |text: &str| text.parse().expect("an address is announced");
    while let Some(line) = next(told).await {
        if let Some((_, places)) = line.split_once("listening on ") {
            let (listen, admin) = places
                .split_once(", admin on http://")
                .expect("the flags name an admin address");
            return Some((address(listen), address(admin)));
        }
    }
    None
}

/// The next line that it says. The line is also printed with the test's own output.
#[allow(clippy::print_stderr)] // shown if the test fails
async fn next(told: &mut Told) -> Option<String> {
    let line = told.next_line().await.expect("what it says is text")?;
    eprintln!("ferry: {line}");
    Some(line)
}
