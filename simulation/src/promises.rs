//! All promises that a run checks, with their meanings for readers of a report.
//!
//! A test compares the names with those in the sources.

/// Names of promises with their meanings, by the kind of check.
pub const ALL: &[(&str, &str)] = &[
    // At each step of a replica, by what the disks have synced.
    ("granted-votes-are-stored", "A vote is on stable storage when its grant leaves the node."),
    ("one-vote-a-term", "A replica grants its vote to one candidate in a term."),
    ("no-vote-for-a-shorter-log", "No vote goes to a candidate whose log is behind the voter's."),
    (
        "acknowledged-entries-are-stored",
        "An entry is on stable storage when its replica acknowledges it, or relies on it.",
    ),
    ("logs-match", "Entries with the same term and index are equal, and so are all before them."),
    ("commits-are-of-the-own-term", "A leader commits only through an entry of its own term."),
    ("only-committed-entries-take-effect", "A replica applies only committed entries, also after a restart."),
    (
        "stored-states-follow-the-entries",
        "Snapshots and saved states as of one entry are equal, and have the membership that the entries have set.",
    ),
    (
        "deposed-leaders-renew-nothing",
        "No session is renewed by a leader whose successor had committed an entry before the request came.",
    ),
    ("saved-state-is-backed", "A saved state reflects only entries on the replica's own stable storage."),
    (
        "purged-entries-have-a-snapshot",
        "A snapshot is on stable storage before the entries that it replaces are purged.",
    ),
    ("refused-appends-are-in-no-entry", "A client may repeat a batch without a producer only if no entry has it."),
    ("answers-count-for-their-request", "A leader counts a follower as of no later time than that of its answer."),
    ("group-time-counts-no-jump", "An entry advances the time of its group by no more than has really passed."),
    ("failed-steps-pause", "A change of a membership that has failed is not repeated at once."),
    (
        "recovery-keeps-synced-commits",
        "A journal continues after its last synced commit, even if earlier ones are damaged.",
    ),
    (
        "recovery-finds-what-was-synced",
        "A recovered journal has the synced votes, snapshots and entries, and no others.",
    ),
    (
        "commits-follow-synced-ones",
        "A commit is written only after the one before it is synced, also after a recovery.",
    ),
    ("segments-are-listed-before-use", "The manifest lists a segment before a commit is written to it."),
    ("files-are-synced-before-a-rename", "A file gets its final name only after its content is synced."),
    // With an archive.
    ("archives-are-on-a-majority", "A majority of the disks has each chunk of the committed archive."),
    ("purges-follow-the-archive", "A replica purges archived entries only after it has all chunks itself."),
    ("archived-records-stay-the-same", "Each read returns the record that was appended at that offset, up to the end."),
    (
        "only-replaced-records-are-removed",
        "A record is missing only for a newer one of its key, or as an expired tombstone.",
    ),
    ("compaction-stops-at-holds", "Key compaction removes no record from a hold on."),
    (
        "compacted-logs-yield-the-state",
        "A resync from a compacted log, and its restored copy, have the last value of each key.",
    ),
    ("archives-lose-nothing", "No read finds archived records lost, damaged or trimmed without a request."),
    ("deleted-logs-leave-no-objects", "The objects of a deleted log disappear from the store."),
    ("backups-keep-their-objects", "No object is deleted while a backup names it."),
    ("backups-have-one-history", "After a rollback of its cluster, a backup has exactly the records of the log."),
    (
        "backups-have-one-key",
        "After a change of the key, each backup that has reported success needs only the new one.",
    ),
    (
        "backups-have-whole-transactions",
        "A backup has each transaction with all its records and its offset, or not at all, and all that committed before.",
    ),
    ("restores-are-complete", "A repeated restore ends, with all records that were acknowledged before the backup."),
    // At every moment, on every node.
    ("new-voters-have-the-chunks", "A learner gets its vote only after it has the chunks of all checkpoints."),
    ("stopped-leader-needs-a-new-term", "A leader that has slept or restarted never leads in its old term again."),
    ("one-leader-a-term", "No two replicas ever lead a group in the same term."),
    ("votes-are-kept", "A replica that voted for a leader never returns to an earlier term, even after a crash."),
    ("term-never-goes-back", "A replica's term never decreases while its process lives."),
    ("commit-never-goes-back", "A replica's commit index never decreases while its process lives."),
    ("applied-never-goes-back", "A replica's applied index never decreases while its process lives."),
    ("applied-lies-within-the-log", "A replica applies only entries that its own log has."),
    ("fsynced-survives", "Entries that a replica had fsynced exist again after its process ended or its power failed."),
    ("terms-go-up", "Terms never decrease along a log, or after a snapshot, and do not exceed the stored vote."),
    ("committed-never-changes", "A committed entry is the same on every replica, for ever."),
    ("leader-has-all-that-is-committed", "A new leader has all entries that were committed before."),
    ("committed-is-durable-on-a-majority", "Committed entries are fsynced on a majority of the group's voters."),
    (
        "new-voters-have-the-log",
        "A learner gets its vote only after it has all entries from before it became a member.",
    ),
    ("moves-keep-their-copies", "No voter is deleted, and no log has fewer voters than it ever asked for."),
    ("drained-nodes-have-no-vote", "A drained or removed node votes in no group."),
    (
        "moves-and-drains-end",
        "Without faults, all moves and drains end, and a removed node can join with an empty disk.",
    ),
    ("bounds-hold", "No queue, window or cache of a node exceeds its bound."),
    ("tasks-are-bounded", "A node has no more tasks than its replicas, peers, connections and requests need."),
    (
        "old-copies-take-no-part",
        "A node on an old copy of its disk ends if a peer remembers commits that the copy lacks.",
    ),
    ("no-damage-without-a-cause", "No replica finds damaged entries unless a fault damaged its disk."),
    (
        "nothing-stops-without-a-cause",
        "No replica stops, and no node ends, unless a fault affected its disk or another process took its number.",
    ),
    (
        "stopped-replicas-start-again",
        "A replica that stopped because its key-value store failed is soon restarted when the store works again.",
    ),
    (
        "running-nodes-keep-their-place",
        "A running node is not replaced by another process that was started under its number.",
    ),
    ("replaced-nodes-keep-their-data", "A node that was replaced by another process removes nothing from its disk."),
    ("ready-nodes-vote", "A ready node has no failed replica, and none that has yet to replace a lost voter."),
    // Of the run as a whole.
    ("cluster-bootstraps", "Without any fault, all nodes bootstrap a cluster or join it."),
    ("logs-are-created", "Without any fault, logs can be created."),
    ("live-after-healing", "Once all faults are over, every log accepts an append within ten election timeouts."),
    ("calls-end", "Every client call ends, if only with an unknown outcome."),
    ("all-replicas-come-back", "Once all faults are over, every replica runs, votes and has everything again."),
    ("nodes-become-ready", "Once all faults are over, every node is ready, and none reports a log as lost."),
    ("internal-groups-match-the-catalog", "The coordinators and the audit log vote on the same nodes as the catalog."),
    ("every-copy-can-be-read", "Once all faults are over, every replica's copy can be read."),
    (
        "a-leader-stays",
        "Without any fault, a leader stays in its term, unless the balancing moves it or its node keeps failing.",
    ),
    (
        "waiting-readers-are-notified",
        "Without any fault, a reader that waits at a log's end soon receives the next record.",
    ),
    (
        "readers-leave-a-hung-disk",
        "While only the disk of a leader hangs, records are appended, and reach a waiting reader.",
    ),
    ("a-leader-outlasts-a-pause", "A leader stays if its followers are paused for a little more than its lease."),
    ("killed-leader-is-replaced-early", "Without other faults, a killed leader is replaced before its lease ends."),
    ("sleeping-replicas-catch-up", "After the faults, every replica gets all committed entries without any request."),
    (
        "a-burst-is-served",
        "Hundreds of logs that are needed at once are all served, although the nodes' processors are overloaded.",
    ),
    ("a-bystander-is-served", "Meanwhile, each append of another client to another log takes at most 2 s."),
    ("idle-logs-sleep", "Once there are no more requests, all logs without retention fall asleep and stay so."),
    ("tasks-end", "Once there are no more requests, a node has only the tasks of its replicas and peers."),
    ("full-disks-heal", "Whichever disks are full, a trim or a deletion frees them, and all replicas catch up."),
    (
        "snapshots-restore-their-state",
        "A replica that installs a snapshot has the state of which it was made, field by field.",
    ),
    ("budgets-are-returned", "A node without requests holds no permit, and has nothing queued."),
    ("equal-states", "Replicas that have applied the same entries have the same state, byte for byte."),
    // Of the clients' calls and the final contents of the replicas.
    ("created-log-exists", "A log exists once its creation was acknowledged."),
    ("deleted-log-stays-gone", "A log never comes back once its deletion was acknowledged."),
    ("late-calls-keep-to-their-log", "A late call for a deleted log does not affect a later log of the same name."),
    ("contiguous-offsets", "A log's offsets begin at 0 and have no gaps."),
    ("replicas-agree", "All replicas of a log hold the same records in the same order."),
    ("no-lost-record", "An acknowledged record is never lost."),
    ("no-doubled-record", "A record that was appended once exists once, however often the append was retried."),
    ("no-invented-record", "A log holds only records that were appended to it."),
    ("failed-append-is-not-stored", "An append that was reported as failed is never stored."),
    ("batch-is-atomic", "A batch is in the log completely and in order, or not at all."),
    ("range-fits-batch", "An acknowledgement has as many offsets as the batch has records."),
    ("offset-never-changes-meaning", "A record stays at its acknowledged offset."),
    ("producer-order", "A producer's batches are in the log in the order in which it sent them."),
    ("reads-agree", "A read returns the records that the log holds."),
    ("reads-miss-nothing", "A read that is not local returns all records that were acknowledged before it began."),
    ("end-covers-acknowledged", "A log's end offset is behind all records that were acknowledged before the request."),
    ("end-within-log", "A log's end offset is not beyond its last record."),
    ("end-never-goes-back", "A log's end offset never decreases."),
    ("barrier-sees-all", "A read after a barrier returns everything before the barrier, from any replica."),
    (
        "staleness-is-an-upper-bound",
        "A replica has all records that were acknowledged before the time for which it reports to be up to date.",
    ),
    ("epoch-is-given-once", "No two acquisitions of a log's writer get the same epoch."),
    (
        "fenced-append-is-not-stored",
        "Once a newer writer epoch was acknowledged, no append under an older one is stored.",
    ),
    (
        "resolutions-are-final",
        "An append that was resolved as appended is in the log, and one that was resolved as not appended is not.",
    ),
    ("writer-is-required", "A log with exclusive writers accepts no append without a writer epoch."),
    (
        "a-cursor-is-what-was-committed",
        "A cursor is at its last acknowledged commit, and no older generation moves it.",
    ),
    (
        "pipeline-once",
        "Records that pipelines copy to another log are there once and in order, whichever pipeline ran.",
    ),
    ("no-group-skips-a-record", "A reader group commits only positions up to which its members received all records."),
    (
        "a-group-goes-on-where-it-committed",
        "A member that takes over a log of a reader group begins at the last acknowledged commit, or later.",
    ),
    (
        "members-read-on-from-their-claims",
        "A member of a reader group receives all records in order, from the position that it claimed.",
    ),
    ("one-member-a-generation", "No two members of a reader group commit in a log under the same generation."),
    ("a-fenced-member-commits-nothing", "Once a higher generation has claimed a log's position, no lower one commits."),
    ("members-read-what-the-log-holds", "Members of a reader group receive the records that the log holds."),
    ("members-can-go-on", "A member of a reader group gets only errors that go away with a retry."),
    (
        "groups-read-everything",
        "Once all faults are over, the last member of a reader group reads all logs of its group.",
    ),
    ("start-is-what-was-asked", "A log starts where it was trimmed, and no earlier record can be read."),
    ("checkpoints-are-on-a-majority", "Every chunk of a checkpoint that exists is on the disks of a majority."),
    (
        "checkpoints-are-kept-whole",
        "The newest acknowledged checkpoint stays, and each one has the bytes of its upload.",
    ),
    ("uploads-keep-their-chunks", "Unless a disk is lost, no chunk of a running upload disappears."),
    (
        "replicas-have-exactly-their-chunks",
        "In the end, each replica has all chunks of the checkpoints intact, and no others.",
    ),
    (
        "resync-has-no-gap-and-no-repeat",
        "A session delivers each record after its position or checkpoint once, in order.",
    ),
    ("one-leader-may-answer", "Once a campaign has returned, no leadership with a lower epoch may answer."),
    ("fenced-leader-stops-answering", "One session timeout after a plain acquisition, no older leadership may answer."),
    ("commands-are-applied-once", "All replicas of a state machine apply the same commands, each once and in order."),
    (
        "proposals-get-their-own-outcome",
        "A proposal returns its own command's output. A rejected one is never applied.",
    ),
    (
        "state-reads-miss-nothing",
        "A linearizable read of a state, and a leader's local one, include all earlier proposals.",
    ),
    ("state-machines-can-go-on", "A replica of a state machine stops only if it is closed, or because of a fault."),
    ("a-candidate-leads", "Once all faults are over, a candidate becomes the leader and proposes a command."),
    ("held-records-are-kept", "Records that a cursor holds are not trimmed, and its hold does not end early."),
    ("records-are-what-was-appended", "A reader gets the bytes that were appended."),
    ("readers-see-no-gap-and-no-damage", "A reader never gets an error about a gap or damage."),
    ("made-up-producers-are-rejected", "No log accepts a producer id that the catalog has not issued."),
    ("a-retry-gets-the-first-answer", "All copies of one append are answered with the same offsets."),
    ("linearizable", "One order of all calls explains every answer and agrees with real time."),
    ("cursors-linearizable", "One order of all calls to a cursor explains every answer and agrees with real time."),
    (
        "holds-linearizable",
        "One order of all calls to the hold of a cursor explains every answer and agrees with real time.",
    ),
    ("linearizable-undecided", "The search for such an order ends within its bounds."),
    // Of components that run alone.
    ("journal-follows-its-model", "A running journal returns what was staged, and calls only synced entries durable."),
    ("journal-answers-in-order", "A journal completes writes in their order, and without faults all calls."),
    ("damage-is-noticed", "After any damage to a journal's files, a replica is unchanged or reported as damaged."),
    ("damage-is-repaired", "Damaged entries are found, and intact copies repair them."),
    ("garbage-is-collected", "A journal without live entries shrinks to a few segments."),
    ("confirmed-chunks-stay", "A synced chunk is intact and durable while an upload or a checkpoint needs it."),
    // Of access control.
    (
        "access-needs-a-permission",
        "No call succeeds without a login and a permission. Their end holds within the rules' maximum age and 1 s.",
    ),
    ("valid-calls-are-not-denied", "No call is denied while its login and its permission are valid."),
    ("changes-are-audited", "An acknowledged change of access is in the audit log, unless a node has ended since."),
    ("audit-log-has-no-secret", "No record of the audit log contains a secret."),
    // Of PostgreSQL's WAL.
    ("flushed-wal-is-committed", "WAL is committed on a majority before a receiver reports it as flushed."),
    (
        "flushed-wal-is-kept",
        "The log has all WAL that was reported as flushed, with the bytes of the surviving timeline.",
    ),
    (
        "wal-has-no-gap-and-no-repeat",
        "Each record of WAL begins at the end of the previous one, from the first LSN on.",
    ),
    ("fenced-primary-gets-no-report", "No WAL beyond the end of a fence is ever reported to the old primary."),
    (
        "wal-receivers-can-go-on",
        "A receiver ends only if it is fenced, its primary is superseded, or a call to Quipu fails.",
    ),
    (
        "a-wal-receiver-catches-up",
        "Once all faults are over, a receiver reports all WAL that the newest primary had then.",
    ),
    // Of transactions.
    ("no-aborted-read", "No reader gets a record or an offset of a transaction that is open or aborted."),
    ("transactions-are-whole", "Readers get all records of a transaction that is committed, or of which they get one."),
    ("transactions-are-stored-once", "A record of a transaction has one offset, the acknowledged one."),
    ("ended-transactions-stay-ended", "No batch of a transaction follows its marker."),
    (
        "transactional-offsets-are-kept",
        "A stable OffsetFetch returns the offset that a committed transaction has sent last, or a later one.",
    ),
    ("transactions-fence-members", "A member that has left its group commits no offset in a transaction."),
    (
        "no-transaction-hangs",
        "Without faults, all transactions end, and each last stable offset reaches the end, within 30 s.",
    ),
    ("majorities-suffice", "Within 5 s of the cut of one link, new transactions commit and become readable."),
    // Of work queues.
    ("no-job-is-lost", "In the end, each queue has accepted each acknowledged record, or has its dead letter."),
    ("jobs-are-locked-once", "A job goes to another worker only after a release, or after the whole time of its lock."),
    (
        "finished-jobs-stay-finished",
        "A job is finished once, and is not delivered after a confirmed acceptance or rejection.",
    ),
    ("jobs-are-their-records", "A job and its dead letter have the bytes that were appended."),
    ("aborted-records-are-no-jobs", "No record of an open or aborted transaction becomes a job or a dead letter."),
    ("dead-letters-are-stored-once", "A job has at most one dead letter."),
    ("dead-letters-have-a-cause", "A dead letter names its origin, and follows a rejection or the last attempt."),
    ("dead-letters-return-once", "A dead letter that is sent back becomes exactly one new job."),
    ("workers-can-go-on", "A client of a queue gets no errors but failed requests and lost locks."),
    ("queues-finish-their-jobs", "Without faults, one worker finishes all jobs, and all dead letters are stored."),
    // Of Kafka's clients.
    ("kafka-acknowledged-is-stored", "Every replica has an acknowledged batch at its offset."),
    ("kafka-batches-are-stored-once", "A partition has only whole batches that were sent, each once."),
    ("kafka-refused-is-not-stored", "A batch is not stored after any error but REQUEST_TIMED_OUT."),
    ("kafka-batches-keep-their-order", "Batches of a connection, or of an idempotent producer, are stored in order."),
    ("kafka-expected-offset-holds", "A batch with an expected offset is stored there or nowhere."),
    ("kafka-batches-outlive-their-connection", "Without faults, batches with acks=0 are stored after a close."),
    ("kafka-producers-can-go-on", "The next sequence of a producer is accepted, even after a day."),
    ("kafka-fetched-is-stored", "A fetch returns the stored records from its offset on, without gaps."),
    ("kafka-end-covers-acknowledged", "ListOffsets returns at least the end that any earlier answer has shown."),
    ("kafka-no-false-out-of-range", "No node answers OFFSET_OUT_OF_RANGE for an offset that exists."),
    ("kafka-referrals-end-in-the-rack", "A referral has no records, needs a rack, and is not simply passed on."),
    ("kafka-topics-keep-their-records", "Retention trims neither a compact topic nor one without limits."),
    ("kafka-one-assignment-a-generation", "All assignments of a generation come from one SyncGroup request."),
    ("kafka-fenced-commit-has-no-effect", "A commit of an ended generation is refused, and overwrites nothing."),
    ("kafka-commits-are-kept", "OffsetFetch returns the last acknowledged commit, or a later one."),
    ("kafka-errors-are-retriable", "Faults cause only errors after which Kafka's clients try again."),
    ("kafka-clients-make-progress", "Without faults, clients produce, fetch, join and commit within 30 s."),
    // Of a backup that is restored beside its cluster.
    (
        "a-recovered-copy-stands-alone",
        "A recovered copy has its own id and addresses, serves reads and appends, and refuses lost positions.",
    ),
    (
        "no-number-is-issued-twice",
        "A recovered copy issues higher log ids and writer epochs than its original, and than an earlier copy.",
    ),
    ("survived-records-are-the-same", "Records that a recovered copy claims to share with its original are the same."),
    // Of upgrades.
    ("way-back-stays-open", "Until a finalization, every node can run the former release with its data."),
    ("levels-rise-only-by-finalization", "No node has a higher level unless an operator has finalized the upgrade."),
    (
        "finalization-needs-every-member",
        "The level rises only if every member has run a build with it since the request.",
    ),
    ("nothing-unknown-is-applied", "No node applies an entry with a field that its build does not know."),
    ("queues-wait-for-their-level", "Before a finalization, no queue is created, and no disk has a command to one."),
    ("upgrades-can-be-finalized", "Without faults, a cluster of upgraded nodes gets the new level on all of them."),
    // Of a user's program.
    (
        "program-is-linearizable",
        "The model explains all answers, with each call taking effect between its request and its answer.",
    ),
    ("program-states-agree", "All replicas have the same state at an offset, and each image restores its state."),
    (
        "program-reaches-checkpoints",
        "Replicas that write checkpoints and compare their states have done so in some run.",
    ),
    ("program-can-be-judged", "The search for an order of the calls ends."),
    ("program-gets-answers", "A run with a model has an answer to judge."),
    ("program-recovers", "The steps of each process succeed again once the faults are over."),
    ("program-ends", "Each process returns Ok once it has no next step."),
    ("program-is-deterministic", "Two runs of one seed are equal."),
    // Of the process that ran it.
    ("no-panic", "No assertion fails, and nothing panics."),
    ("no-hang", "A run ends within its limit of processor time."),
    ("no-crash", "The process of the run ends in order."),
];

/// Returns the meaning of a promise, if there is one.
pub fn meaning(promise: &str) -> Option<&'static str> {
    ALL.iter().find(|(name, _)| *name == promise).map(|(_, meaning)| *meaning)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::ALL;
    use crate::sources;

    #[test]
    fn table_of_promises_matches_the_source_code() {
        let openings = ["Violation::new(", "violated(", "findings.add(", "require("];
        let found: BTreeSet<String> =
            openings.iter().flat_map(|opening| sources::literals(&["simulation/src"], opening)).collect();
        let listed: BTreeSet<String> = ALL.iter().map(|(promise, _)| (*promise).to_owned()).collect();
        assert_eq!(found, listed, "promises in the sources, and promises in simulation/src/promises.rs");
        assert_eq!(listed.len(), ALL.len(), "no promise is listed twice");
    }
}
