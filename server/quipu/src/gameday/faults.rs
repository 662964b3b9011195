//! The faults that a game can cause. Each affects only the processes and files of a [`LocalCluster`].

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::time::Duration;

use clap::ValueEnum;
use quipu::local_cluster::LocalCluster;
use quipu_admin::failure::Failure;
use quipu_sdk::system::tls::{Authority, CERTIFICATE_FILE, KEY_FILE, Validity};
use quipu_sdk::{
    Bytes, Client, Compression, Consistency, LogConfig, LogName, NodeId, Offset, Producer, ProducerConfig,
    ReaderConfig, Subject,
};
use rustix::process::Signal;

/// Flags that give the nodes small disks, and a frequent search for damage. Every game uses all of them, so that the
/// nodes' settings do not reveal which fault was chosen.
pub(super) const NODE_FLAGS: [&str; 4] = [
    "--internal=storage.capacity_bytes=268435456",
    "--set=journal.segment_bytes=4194304",
    "--set=storage.low_space_bytes=33554432",
    "--set=storage.scrub_interval_ms=5000",
];

const CERTIFICATE_LIFETIME: Duration = Duration::from_secs(10);
/// Size of the records that only take up space.
const FILLER_BYTES: usize = 500_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Fault {
    DeadNode,
    FrozenNode,
    FullDisk,
    FlippedBit,
    LostDirectory,
    ForgottenHold,
    ExpiredCertificate,
}

impl Fault {
    pub(super) fn needs_tls(self) -> bool {
        self == Self::ExpiredCertificate
    }

    /// Returns the name of the doctor's check that finds this fault.
    pub(super) fn check(self) -> &'static str {
        match self {
            Self::DeadNode => "dead-node",
            Self::FrozenNode => "frozen-node",
            Self::FullDisk => "full-disk",
            Self::FlippedBit => "damage",
            Self::LostDirectory => "lost-directory",
            Self::ForgottenHold => "hold",
            Self::ExpiredCertificate => "invalid-certificate",
        }
    }

    /// Causes the fault, on `node` if it concerns a single node. Returns the explanation that is shown at the end of
    /// the game.
    pub(super) async fn cause(
        self,
        node: NodeId,
        cluster: &mut LocalCluster,
        client: &Client,
    ) -> Result<String, Failure> {
        let data = cluster.data_directory(node);
        let failed = |error| Failure::system("cause the fault", &error as &io::Error);
        Ok(match self {
            Self::DeadNode => {
                cluster.kill(node).await?;
                format!("node {node} was killed. The other two kept their majority.")
            }
            Self::FrozenNode => {
                cluster.signal(node, Signal::STOP)?;
                format!("node {node} was frozen by SIGSTOP. Its ports stayed open, and nothing answered.")
            }
            Self::LostDirectory => {
                cluster.kill(node).await?;
                fs::remove_dir_all(data).map_err(failed)?;
                format!("node {node} lost its data directory. An empty node copies all logs from its peers.")
            }
            Self::FlippedBit => {
                let value = b"the record with the flipped bit";
                store_on(node, value, client).await?;
                flip(&data, value).map_err(failed)?;
                format!("a bit flipped on the disk of node {node}. A checksum finds that, and a peer has the record.")
            }
            Self::FullDisk => {
                fill(client).await?;
                "the log debug, which had no retention, filled the disks. Appends were refused.".to_owned()
            }
            Self::ForgottenHold => {
                let (log, producer) = create("clicks", Some(1_000_000), client).await?;
                client.cursor(&log, &"migration".parse()?).hold(Offset::ZERO, Duration::from_secs(86_400)).await?;
                for _ in 0..30 {
                    producer.append(vec![producer.record(vec![b'.'; FILLER_BYTES])]).await?;
                }
                "a migration left its hold on the log clicks, which grew to 15 times its retention.".to_owned()
            }
            Self::ExpiredCertificate => {
                shorten_certificate(node, cluster).map_err(failed)?;
                cluster.kill(node).await?;
                cluster.start(node)?;
                cluster.environment().clock.sleep(CERTIFICATE_LIFETIME).await;
                format!("the certificate of node {node} expired. Its peers and its clients refused it.")
            }
        })
    }
}

/// Creates a log. Returns it with a producer that does not compress, so that records take their full size on disk.
async fn create(name: &str, retention_bytes: Option<u64>, client: &Client) -> Result<(LogName, Producer), Failure> {
    let log = name.parse()?;
    client.create_log(&log, LogConfig::default().retention_bytes(retention_bytes)).await?;
    let producer = client.producer(
        &log,
        ProducerConfig::default().compression(Compression::None).delivery_timeout(Duration::from_secs(10)),
    )?;
    Ok((log, producer))
}

/// Appends to a log without a retention until a node's disk is too full.
async fn fill(client: &Client) -> Result<(), Failure> {
    let (_, producer) = create("debug", None, client).await?;
    let value = Bytes::from(vec![b'.'; FILLER_BYTES]);
    loop {
        if let Err(error) = producer.append(vec![producer.record(value.clone())]).await {
            let is_full = client.status().await?.nodes.iter().any(|node| node.low_space.is_some());
            return if is_full { Ok(()) } else { Err(error.into()) };
        }
    }
}

/// Appends `value`, and then enough filler to complete the journal segment that contains it. Waits until `node` has all
/// of it.
async fn store_on(node: NodeId, value: &'static [u8], client: &Client) -> Result<(), Failure> {
    let (log, producer) = create("invoices", Some(64_000_000), client).await?;
    producer.append(vec![producer.record(value)]).await?;
    for _ in 0..20 {
        producer.append(vec![producer.record(vec![b'.'; FILLER_BYTES])]).await?;
    }
    let after = Some(client.barrier(&log).await?);
    let after_wait = ReaderConfig::MAX_AFTER_WAIT;
    let config = ReaderConfig::default()
        .consistency(Consistency::Local)
        .node(node)
        .after(after)
        .after_wait(after_wait)
        .max_records(1);
    Ok(client.reader(&log, config)?.next().await.map(drop)?)
}

/// Flips one bit of `value` in each journal file below `data` that contains it. Fails if none does.
fn flip(data: &Path, value: &[u8]) -> io::Result<()> {
    let mut flipped = Err(io::Error::other("the record is not in the journal"));
    for entry in fs::read_dir(data.join("journal"))? {
        let path = entry?.path();
        // A file that cannot be read counts as empty, because the running node may just have renamed it.
        let content = fs::read(&path).unwrap_or_default();
        if let Some(at) = content.windows(value.len()).position(|window| window == value) {
            let file = File::options().write(true).open(path)?;
            file.write_all_at(&[value[0] ^ 1], at as u64)?;
            flipped = file.sync_data();
        }
    }
    flipped
}

/// Replaces the certificate of `node` by one that expires after [`CERTIFICATE_LIFETIME`].
fn shorten_certificate(node: NodeId, cluster: &LocalCluster) -> io::Result<()> {
    let directory = cluster.certificates().expect("this fault implies TLS").node(node);
    let validity = Validity::starting(cluster.environment().clock.wall(), CERTIFICATE_LIFETIME);
    let issued = Authority::read(&directory.with_file_name("ca"))
        .and_then(|authority| authority.issue(&Subject::Node(node), &["127.0.0.1".to_owned()], validity));
    let issued = issued.map_err(io::Error::other)?;
    fs::write(directory.join(KEY_FILE), issued.key)?;
    fs::write(directory.join(CERTIFICATE_FILE), issued.certificate)
}
