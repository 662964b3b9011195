//! The kinds of faults, by name.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Declares the kinds and their list together.
macro_rules! kinds {
    ($($kind:ident = $name:literal, $about:literal;)*) => {
        /// A kind of fault.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        pub enum Kind {
            $(#[doc = $about] #[serde(rename = $name)] $kind,)*
        }

        impl Kind {
            /// All kinds.
            pub const ALL: &[Self] = &[$(Self::$kind,)*];

            /// Name, which stays the same from version to version.
            pub const fn name(self) -> &'static str {
                match self { $(Self::$kind => $name,)* }
            }

            /// Description, for a person.
            pub const fn about(self) -> &'static str {
                match self { $(Self::$kind => $about,)* }
            }
        }
    };
}

kinds! {
    Partition = "partition", "Two parts of the cluster cannot reach each other.";
    PartitionOneWay = "partition-one-way", "Messages from one part of the cluster to the other are lost, in one direction only.";
    PartitionBridge = "partition-bridge", "Two parts of the cluster cannot reach each other, but one node reaches both.";
    IsolatedLeader = "isolated-leader", "A leader cannot reach any other node, but clients can reach it.";
    DeposedLeader = "deposed-leader", "Messages between the leader of the first log and its peers are held back, but clients can reach it.";
    CutOffClients = "cut-off-clients", "Clients cannot reach a node, but its peers can.";
    LostReplies = "lost-replies", "A node's responses to clients are lost, after it executed their requests.";
    Delay = "delay", "All messages take much longer than usual.";
    SlowLink = "slow-link", "One link is much slower than the others.";
    Hold = "hold", "Messages to and from a node are held back, and arrive all at once later.";
    Loss = "loss", "Links break at random, and come back.";
    Reset = "reset", "All connections of a node are reset in the middle of their data.";
    PeerDuplicate = "peer-duplicate", "Requests of a node's peers arrive twice: in a row, or once more much later.";
    PeerReorder = "peer-reorder", "Single requests of a node's peers arrive late, after requests that were sent later.";
    PeerDrop = "peer-drop", "Single requests of a node's peers are lost.";
    PeerReplyLost = "peer-reply-lost", "Single responses of a node to its peers are lost, after it executed their requests.";
    Kill = "kill", "A node's process is killed. All written data remains, synced or not.";
    KillMany = "kill-many", "Several nodes' processes are killed at once.";
    KillAll = "kill-all", "All nodes' processes are killed at once.";
    PowerLoss = "power-loss", "A node loses power. Data that was not synced may be lost, sector by sector.";
    PowerLossMany = "power-loss-many", "Several nodes lose power at once.";
    PowerLossAll = "power-loss-all", "All nodes lose power at once.";
    KillAtPoint = "kill-at-point", "A node's process is killed when it reaches a named point of the code.";
    PowerLossAtPoint = "power-loss-at-point", "A node loses power when it reaches a named point of the code.";
    PowerLossInWrite = "power-loss-in-write", "A node loses power in the middle of a change to its disk.";
    KillInRecovery = "kill-in-recovery", "A node's process is killed, and killed again while it recovers.";
    Freeze = "freeze", "A node neither sends, receives, writes nor reads for longer than an election takes.";
    Pause = "pause", "A node's process is paused as by SIGSTOP, and continues as by SIGCONT: its timers find that time has passed.";
    ClockSkew = "clock-skew", "A node's wall clock is off by seconds.";
    ClockJump = "clock-jump", "A node's wall clock jumps by hours or by a year, and back.";
    SlowDisk = "slow-disk", "A node's disk is many times slower than usual.";
    StalledDisk = "stalled-disk", "A node's disk completes nothing for a while.";
    Restart = "restart", "A node is shut down in order and started again.";
    LeaderTransfer = "leader-transfer", "A node transfers all its leaderships.";
    FsyncError = "fsync-error", "An fsync fails: the node has to stop, and its machine is started again.";
    DiskFull = "disk-full", "A node's disk has no space for more files.";
    BadSector = "bad-sector", "A sector of a node's disk cannot be read.";
    Rot = "rot", "A bit of a payload flips in a sealed segment: the node has to find the damage and to repair it from a peer.";
    Misread = "misread", "A byte of a sealed segment is read wrong once: the node has to read it again.";
    BitFlip = "bit-flip", "A bit on a node's disk flips.";
    MisdirectedWrite = "misdirected-write", "A write goes to a wrong place of its file.";
    LostWrite = "lost-write", "A write is acknowledged and never happens.";
    StaleFile = "stale-file", "A file of a node returns to an earlier state.";
    OldDisk = "old-disk", "A node is started on an old copy of its disk.";
    SwappedDisks = "swapped-disks", "Two nodes are started on each other's disks, and then on their own.";
    EmptyDisk = "empty-disk", "A node is started on an empty disk under its old number.";
    LostMetadata = "lost-metadata", "A node loses its key-value store, which can be rebuilt from the journal.";
    ClientCrash = "client-crash", "A client is killed with calls in progress, and started again.";
    AddressPasses = "address-passes", "Clients that connect to a node's address reach a node of another cluster.";
    SecondProcess = "second-process", "Processes with empty disks start on other machines under the numbers of nodes.";
    RecoveredCopy = "recovered-copy", "A copy of a node's disk is recovered twice on another machine, and used beside its original.";
    Suspend = "suspend", "Machines are suspended for seconds to hours: nothing runs, but clocks advance.";
    FailingMetadata = "failing-metadata", "Operations of a node's key-value store fail.";
    ChunkRot = "chunk-rot", "A bit flips in a chunk of a checkpoint: the node has to find the damage and to fetch the chunk again.";
    ClientPause = "client-pause", "A client that competes for a leadership is paused as by SIGSTOP, and continues.";
    ClientCutOff = "client-cut-off", "A client that competes for a leadership cannot reach some or all nodes, or gets no responses.";
    LeaderTransferAll = "leader-transfer-all", "All nodes transfer all their leaderships at once.";
    CertificatesExpire = "certificates-expire", "Connections use certificates that are renewed and then expire.";
    KeysRevoked = "keys-revoked", "Nodes and the administrator get new keys, and the old ones are revoked.";
    AuthorityRotated = "authority-rotated", "A new CA is trusted and signs all certificates, and the old one is retired.";
    UnnoticedCopy = "unnoticed-copy", "One node is down or cut off. The others are killed, and one of them is started on a recent copy of its disk.";
    Upgrade = "upgrade", "One node, or all that are left, are restarted with the build of the next release.";
    RollBack = "roll-back", "A node is restarted with the build of the former release, even during or after a finalization.";
    Finalize = "finalize", "An operator asks a node to finalize the upgrade, whatever builds the other nodes run.";
    UnknownField = "unknown-field", "The next release has a defect, and writes one of its new fields before its level.";
}

impl Kind {
    /// Returns true if it may damage a node's copy of committed records.
    pub(crate) const fn spoils(self) -> bool {
        matches!(
            self,
            Self::BadSector
                | Self::Rot
                | Self::BitFlip
                | Self::MisdirectedWrite
                | Self::LostWrite
                | Self::StaleFile
                | Self::OldDisk
                | Self::UnnoticedCopy
                | Self::EmptyDisk
                | Self::SecondProcess
        )
    }

    /// Returns true if a node that it affects may stop replicas, or end, by itself.
    pub(crate) const fn may_stop(self) -> bool {
        self.spoils()
            || matches!(
                self,
                Self::FsyncError
                    | Self::DiskFull
                    | Self::PowerLossInWrite
                    | Self::Misread
                    | Self::SwappedDisks
                    | Self::FailingMetadata
            )
    }

    /// Returns true if it affects single messages between nodes, which pass through relays then.
    pub(crate) const fn needs_relays(self) -> bool {
        matches!(self, Self::PeerDuplicate | Self::PeerReorder | Self::PeerDrop | Self::PeerReplyLost)
    }

    /// Returns true if nodes find it only by scrubs, which take settings of their own.
    pub(crate) const fn needs_scrubs(self) -> bool {
        matches!(self, Self::Rot | Self::Misread)
    }

    /// Returns true if it needs another cluster, which only some scenarios have.
    pub(crate) const fn needs_another_cluster(self) -> bool {
        matches!(self, Self::AddressPasses)
    }

    /// Returns true if only some scenarios have it, with random numbers of their own.
    pub(crate) const fn is_drawn_apart(self) -> bool {
        self.needs_relays()
            || self.needs_scrubs()
            || self.needs_another_cluster()
            || matches!(self, Self::RecoveredCopy | Self::DeposedLeader | Self::UnnoticedCopy)
            || matches!(self, Self::SecondProcess | Self::Suspend | Self::FailingMetadata | Self::ChunkRot)
            || matches!(self, Self::ClientPause | Self::ClientCutOff | Self::LeaderTransferAll)
            || matches!(self, Self::CertificatesExpire | Self::KeysRevoked | Self::AuthorityRotated)
            || self.is_of_an_upgrade()
    }

    /// Returns true if it needs the builds of two releases.
    pub(crate) const fn is_of_an_upgrade(self) -> bool {
        matches!(self, Self::Upgrade | Self::RollBack | Self::Finalize | Self::UnknownField)
    }

    /// Minimum number of nodes.
    pub(crate) const fn least_nodes(self) -> u64 {
        match self {
            Self::PartitionBridge | Self::AddressPasses => 3,
            Self::Partition
            | Self::PartitionOneWay
            | Self::IsolatedLeader
            | Self::SlowLink
            | Self::PeerDuplicate
            | Self::PeerReorder
            | Self::PeerDrop
            | Self::PeerReplyLost
            | Self::KillMany
            | Self::PowerLossMany
            | Self::SwappedDisks
            | Self::LeaderTransfer
            | Self::LeaderTransferAll => 2,
            spoiling if spoiling.spoils() => 3,
            _ => 1,
        }
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}
