//! Rare states that every large sweep has to reach.
//!
//! A check of a path that no seed takes proves nothing. This list has the points in the code under
//! test (`point!("…")`) and the marks of the simulator. A test compares it with the sources, so
//! that neither grows without the other.

/// Every mark with its meaning.
pub const ALL: &[(&str, &str)] = &[
    ("a-copy-was-answered-as-a-duplicate", "a repeated append got the offsets of the first one"),
    ("a-cursor-was-fenced", "a commit was refused because a higher generation had claimed the cursor"),
    (
        "a-group-member-lost-a-log",
        "a member of a reader group lost a log before it had committed all records that it had received",
    ),
    ("a-group-member-vanished", "a member left a reader group without a message"),
    ("a-group-member-was-fenced", "a member of a reader group lost its position in a log to another member"),
    ("a-late-append-was-refused", "an append arrived after its producer's epoch was over, and was refused"),
    ("a-paused-leader-came-back", "a paused leader continued when there was already another leader"),
    ("a-primary-was-fenced", "an append was refused because another client had acquired the writer epoch"),
    ("a-replaced-disk-was-resynced", "a node with a new disk has everything again"),
    ("all-nodes-down-at-once", "no node was running"),
    ("an-append-with-a-cursor-came-again", "an append with a cursor commit was repeated after the cursor had moved on"),
    ("append-repeated", "an append that was stored was applied again, and changed nothing"),
    ("catalog-copy-lags", "a node could not answer because its copy of the catalog was too old"),
    ("cluster-bootstrapped", "a node bootstrapped the cluster"),
    ("cluster-joined", "a node joined an existing cluster"),
    ("commit-notice-replaced", "an append carried the commit index in place of an append without entries"),
    ("compaction-point-advanced", "a replica wrote a snapshot to its journal, to purge the entries before it"),
    ("corruption-found", "damaged entries were found while their journal was open"),
    ("corruption-repaired", "a node found bit rot on its disk, and is complete again"),
    ("cursor-carried", "an append was stored together with its cursor commit"),
    ("cursor-commit-repeated", "a cursor commit was repeated, and changed nothing"),
    ("cursor-committed", "a cursor was moved"),
    ("cursor-fenced", "a cursor commit under a lower generation was refused when it was applied"),
    ("damage-found", "recovery found damage in an entry that had been synced"),
    ("damaged-header-survived", "recovery continued behind a segment's damaged header"),
    ("damaged-replica-replaced", "a replica with damage that could not be repaired was replaced by a new one"),
    (
        "deleted-log-accepted-an-append",
        "replicas accepted an append because they did not know yet that their log was deleted",
    ),
    ("disk-replaced", "a node got an empty disk in place of one that was in doubt"),
    ("disk-stalled", "a node's disk completed nothing for 2 s while writes waited"),
    ("early-election", "a follower campaigned at once, because a majority had lost its leader's process"),
    ("silent-leader-challenged", "a follower began a pre-vote in its turn, because its leader was silent"),
    ("emergency-gc-reclaimed", "below the low-space mark, a segment was released before any other was sealed"),
    ("emergency-gc-round", "below the low-space mark, live entries of old segments were relocated to free space"),
    ("entries-trimmed", "a client trimmed a log that others read"),
    ("entries-truncated", "a follower truncated entries that were never committed"),
    ("entry-applied", "a committed entry changed a group's state"),
    ("entry-relocated", "live entries of an old segment were written again"),
    ("frame-repaired", "repaired entries were on stable storage again"),
    ("handed-over-for-damage", "a leader with damaged entries transferred its leadership"),
    ("identity-written", "a data directory got its identity, or a new one"),
    ("index-caught-up", "sealed segments were indexed after earlier attempts had failed"),
    ("index-rebuilt", "recovery built a segment's index from the segment itself"),
    ("index-written", "a sealed segment's index was saved"),
    ("journal-commit", "the committer began to write staged frames"),
    ("journal-stopped", "the journal stopped for good after a failed write or fdatasync"),
    ("journal-synced", "an fdatasync returned, before its completion was reported"),
    ("journal-written", "a write returned, before it was synced"),
    ("late-change-refused", "a late change of a deleted log was refused"),
    ("late-message-ignored", "a message of a leader arrived after that leader had put its log to sleep"),
    ("hold-begun", "a cursor began to hold records"),
    ("hold-expired", "a hold ended because its cursor was not committed in time"),
    ("hold-moved", "a commit moved a hold"),
    ("log-deleted", "a client deleted a log, to create another one of the same name"),
    ("low-space-refused", "an append was refused because the disk was nearly full"),
    ("manifest-written", "the journal's list of segments was replaced"),
    ("membership-step", "a group's membership moved a step towards its target"),
    ("misread-retried", "a disk returned wrong bytes, and the right ones when they were read again"),
    ("no-space", "there was no space for another segment"),
    ("old-copy-started", "a node was started on an old copy of its disk while its peers could report later commits"),
    ("old-disk-refused", "a node refused to start because its peers remembered later commits than its disk had"),
    ("peer-reply-lost", "a node executed a peer's request, and its response was lost"),
    ("peer-request-doubled", "a peer's request arrived twice in a row"),
    ("peer-request-lost", "a peer's request was lost, while later ones arrived"),
    ("peer-request-overtaken", "a peer's request arrived after later ones"),
    ("peer-request-repeated-later", "a peer's request arrived, and once more much later"),
    ("pipeline-cursor-conflict", "an append was refused because another pipeline had moved the cursor that it carried"),
    ("power-lost-with-disk-operations-under-way", "a node lost power while disk operations were in progress"),
    ("producer-epoch-raised", "a resolution ended a producer's epoch"),
    ("read-below-start-refused", "a read below a trimmed log's start was refused with the start offset"),
    ("read-while-asleep", "a client read from a sleeping replica"),
    ("reader-assignments-released", "a member of a reader group had released the logs that it should release"),
    ("reader-assignments-revoked", "a member of a reader group lost logs that it had not released in time"),
    ("reader-expired", "members of a reader group were removed because they missed heartbeats"),
    ("reader-joined", "a member joined a reader group"),
    ("refetched", "a peer returned entries to replace damaged ones"),
    ("replica-restarted", "a replica that had stopped without damage was started again"),
    ("replica-started", "a node started a replica that it was given"),
    ("replica-unloaded", "a replica stopped to sleep"),
    ("reserve-used", "a journal segment used space of the low-space reserve"),
    ("resolved-as-appended", "an append of unknown outcome was resolved, and was stored"),
    ("resolved-as-not-appended", "an append of unknown outcome was resolved as not appended"),
    ("scrub-found-corruption", "a scrub found a damaged frame"),
    ("second-process-joined", "a process with an empty disk replaced a node that its peers could not reach"),
    ("second-process-refused", "a process was refused because a running node had its number"),
    ("segment-prepared", "a segment was written ahead of its use"),
    ("segment-reclaimed", "the manifest released a segment without live entries"),
    ("segment-recycled", "a released segment became a spare"),
    ("segment-removed", "a released segment was removed, since there were enough spares"),
    ("segment-reused", "a segment's file had its next name, before any manifest listed it"),
    ("segment-sealed", "a segment was full, and the next one begun"),
    ("sleeping-replica-behind", "a comparison showed that a sleeping replica lacks entries"),
    ("slept-without-a-member", "a log fell asleep although a member had not answered"),
    ("slept-without-leader", "an unused replica found no leader, and fell asleep by itself"),
    ("slow-follower-cut-off", "a follower's stream was ended because it delayed a purge"),
    ("snapshot-installed", "a replica installed another one's state"),
    ("snapshot-kept", "a snapshot of another replica was in the journal, before it was installed"),
    (
        "snapshot-over-another-branch",
        "a replica with uncommitted entries of its own received a snapshot for the same indexes",
    ),
    ("space-back", "a disk that had been nearly full had space again"),
    ("space-low", "a disk was nearly full"),
    ("state-saved", "a group's state was saved"),
    ("torn-commit-dropped", "recovery dropped a commit that was never synced"),
    ("trimmed-before-it-was-read", "retention removed records before a client had read them"),
    ("vote-saved", "a vote was on stable storage, before it was sent"),
    ("woken-by-request", "a request of a client woke a replica"),
    ("woken-for-retention", "a sleeping log was woken to be trimmed"),
    ("writer-acquired", "a log's writer epoch was raised"),
    ("writer-acquired-again", "an acquisition of the writer epoch was repeated, and changed nothing"),
    ("writer-fenced", "an append under an older writer epoch was refused when it was applied"),
    ("zeroed-ahead", "a small commit was written together with zeros for the next ones"),
];

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::ALL;
    use crate::sources;

    #[test]
    fn list_of_marks_matches_the_source_code() {
        let mut found = sources::literals(&["storage/src", "raft/src"], "point!(");
        found.extend(sources::literals(&["simulation/src"], ".mark("));
        let listed: BTreeSet<String> = ALL.iter().map(|(mark, _)| (*mark).to_owned()).collect();
        assert_eq!(found, listed, "marks in the sources, and marks in simulation/src/marks.rs");
        assert_eq!(listed.len(), ALL.len(), "no mark is listed twice");
    }
}
