//! One `quipu serve` process, its data directory and its log file.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, ExitStatus, Stdio};

use quipu_protocol::NodeId;
use quipu_protocol::transport::{ChannelOptions, channel};
use rustix::process::{Pid, Signal, kill_process};
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;

use crate::binary::variables_of_quipu;
use crate::{Build, eventually};

/// Bytes of a node's log that a failing test shows.
const LOG_TAIL: usize = 24_000;

/// A node of a cluster under test. Dropping it kills the process.
pub struct Node {
    id: NodeId,
    address: String,
    data: PathBuf,
    log: PathBuf,
    /// The program of its next start; `None` for the binary under test.
    build: Mutex<Option<Build>>,
    arguments: Vec<OsString>,
    /// Further arguments, which may differ from one start to the next.
    flags: Mutex<Vec<String>>,
    /// Values that replace those of flags in `arguments`.
    replaced: Mutex<BTreeMap<OsString, OsString>>,
    variables: Vec<(OsString, OsString)>,
    /// Network namespace of the process, if it is not the test's own.
    namespace: Option<String>,
    process: Mutex<Option<Child>>,
}

impl Node {
    pub(crate) fn new(
        id: NodeId,
        address: String,
        data: PathBuf,
        directory: &Path,
        arguments: Vec<OsString>,
        variables: Vec<(OsString, OsString)>,
    ) -> Self {
        let log = directory.join(format!("node-{id}.log"));
        let (flags, process) = (Mutex::default(), Mutex::default());
        Self {
            id,
            address,
            data,
            log,
            build: Mutex::default(),
            arguments,
            flags,
            replaced: Mutex::default(),
            variables,
            namespace: None,
            process,
        }
    }

    pub(crate) fn within(mut self, namespace: Option<String>) -> Self {
        self.namespace = namespace;
        self
    }

    /// Number of the node.
    pub fn id(&self) -> NodeId {
        self.id
    }

    /// Address at which it serves clients and other nodes.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Data directory.
    pub fn data_directory(&self) -> &Path {
        &self.data
    }

    /// The arguments of `quipu` that run this node.
    pub fn arguments(&self) -> &[OsString] {
        &self.arguments
    }

    /// Gives it another program, for all later starts.
    pub fn install(&self, build: &Build) -> &Self {
        *self.build.lock() = Some(build.clone());
        self
    }

    /// Adds arguments for all later starts.
    pub fn add_flags(&self, flags: &[&str]) -> &Self {
        self.flags.lock().extend(flags.iter().map(|&flag| flag.to_owned()));
        self
    }

    /// Removes an argument that [`Self::add_flags`] has added.
    pub fn remove_flag(&self, flag: &str) -> &Self {
        self.flags.lock().retain(|added| added != flag);
        self
    }

    /// Gives a flag among its [arguments](Self::arguments) another value, for all later starts.
    pub fn replace_argument(&self, flag: &str, value: &str) -> &Self {
        self.replaced.lock().insert(flag.into(), value.into());
        self
    }

    /// Id of its process, if it runs.
    pub fn pid(&self) -> Option<u32> {
        let pid = self.process.lock().as_ref().map(Child::id);
        pid.filter(|_| self.runs())
    }

    /// Starts the process. [`Self::serves`] waits until it takes part in its cluster.
    pub fn start(&self) -> &Self {
        let mut process = self.process.lock();
        assert!(process.is_none(), "node {} runs already", self.id);
        let log = File::options().create(true).append(true).open(&self.log).expect("the node's log");
        let build = self.build.lock().clone().unwrap_or_else(Build::under_test);
        let mut command = match &self.namespace {
            None => std::process::Command::new(&build.program),
            Some(namespace) => {
                // `ip` replaces itself by `quipu`, in the same process.
                let mut command = std::process::Command::new("ip");
                command.args(["netns", "exec", namespace]).arg(&build.program);
                command
            }
        };
        for name in variables_of_quipu() {
            command.env_remove(name);
        }
        let flags = self.flags.lock().clone();
        let replaced = self.replaced.lock().clone();
        let values = self.arguments.windows(2).map(|pair| replaced.get(&pair[0]).unwrap_or(&pair[1]));
        let child = command
            .args(self.arguments.first().into_iter().chain(values))
            .args(flags)
            // The node ends with the test, even if the test is killed.
            .args(["--ends-with", &std::process::id().to_string()])
            .envs(self.variables.iter().map(|(name, value)| (name, value)))
            .envs(build.variable())
            .stdin(Stdio::null())
            .stdout(log.try_clone().expect("a second handle"))
            .stderr(log)
            .spawn()
            .unwrap_or_else(|error| panic!("{}: {error}", build.program.display()));
        *process = Some(child);
        self
    }

    /// Waits until its health check returns SERVING.
    pub async fn serves(&self) -> &Self {
        eventually(&format!("node {} serves", self.id), async || {
            if let Some(status) = self.ended() {
                panic!("node {} ended ({status}) instead of serving", self.id);
            }
            self.health().await
        })
        .await;
        self
    }

    /// Requests the health of its services once.
    pub async fn health(&self) -> Result<(), String> {
        self.health_of("quipu.v1.Records").await
    }

    /// Requests the health of the node as a whole once, which is its readiness.
    pub async fn readiness(&self) -> Result<(), String> {
        self.health_of("").await
    }

    async fn health_of(&self, service: &str) -> Result<(), String> {
        let channel = channel(&quipu_sdk::system::environment(), &self.address, ChannelOptions::default())
            .expect("the test's own address");
        match HealthClient::new(channel).check(HealthCheckRequest { service: service.to_owned() }).await {
            Ok(answer) if answer.get_ref().status() == ServingStatus::Serving => Ok(()),
            Ok(answer) => Err(format!("its health is {}", answer.get_ref().status().as_str_name())),
            Err(status) => Err(status.to_string()),
        }
    }

    /// Returns true if the process was started and has not ended.
    pub fn runs(&self) -> bool {
        self.process.lock().is_some() && self.ended().is_none()
    }

    /// Sends SIGKILL: the process ends at once.
    pub fn kill(&self) -> &Self {
        if let Some(mut child) = self.process.lock().take() {
            child.kill().expect("a child can be killed");
            child.wait().expect("a killed child can be awaited");
        }
        self
    }

    /// Sends SIGTERM and waits for the end of the process.
    pub async fn terminates(&self) -> ExitStatus {
        self.signal(Signal::TERM);
        self.exits().await
    }

    /// Sends SIGSTOP: the process is paused until [`Self::goes_on`].
    pub fn pause(&self) -> &Self {
        self.signal(Signal::STOP)
    }

    /// Lets all its threads run only on the first core that this process may use.
    pub fn confine_to_one_core(&self) -> &Self {
        let status = fs::read_to_string("/proc/self/status").expect("Linux");
        let allowed = status.lines().find_map(|line| line.strip_prefix("Cpus_allowed_list:")).expect("its cores");
        let core = allowed.trim().split([',', '-']).next().expect("one core at least");
        let pid = self.pid().expect("it runs").to_string();
        let done =
            std::process::Command::new("taskset").args(["--all-tasks", "--cpu-list", "--pid", core, &pid]).output();
        assert!(done.as_ref().is_ok_and(|done| done.status.success()), "taskset: {done:?}");
        self
    }

    /// Sends SIGCONT.
    pub fn goes_on(&self) -> &Self {
        self.signal(Signal::CONT)
    }

    fn signal(&self, signal: Signal) -> &Self {
        if let Some(child) = &*self.process.lock() {
            kill_process(Pid::from_child(child), signal).expect("a child can be signalled");
        }
        self
    }

    /// Waits until the process has ended.
    pub async fn exits(&self) -> ExitStatus {
        let status = eventually(&format!("node {} exits", self.id), async || {
            self.ended().ok_or_else(|| "it still runs".to_owned())
        })
        .await;
        self.process.lock().take();
        status
    }

    /// Deletes the data directory of a node that does not run.
    pub fn erase_data(&self) -> &Self {
        assert!(!self.runs(), "node {} still runs", self.id);
        fs::remove_dir_all(&self.data).expect("the data directory can be removed");
        self
    }

    /// Last bytes of its log.
    pub fn log_tail(&self) -> String {
        let bytes = fs::read(&self.log).unwrap_or_default();
        let tail = bytes.len().saturating_sub(LOG_TAIL);
        String::from_utf8_lossy(&bytes[tail..]).into_owned()
    }

    fn ended(&self) -> Option<ExitStatus> {
        let mut process = self.process.lock();
        process.as_mut()?.try_wait().expect("a child can be looked at")
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if std::thread::panicking() {
            print_log(self.id, &self.log_tail());
        }
        if let Some(child) = self.process.get_mut() {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

#[expect(clippy::print_stderr, reason = "a failing test shows what its nodes logged")]
fn print_log(node: NodeId, log: &str) {
    eprintln!("── last lines of node {node}'s log ──\n{log}");
}
