//! Reader groups in a coordinator's snapshot. A snapshot comes from a disk or a peer, so its invariants are checked.

use std::collections::BTreeMap;

use quipu_formats::stored;
use quipu_protocol::{Generation, LogId, MemberId, NameError, ReaderGroupName, Timestamp};

use super::ReaderGroups;
use super::group::{LogAssignment, Member, ReaderGroup, SharedLog};
use crate::coordinator::{MAX_CLIENT_BYTES, MAX_SESSION_MS, MIN_SESSION_MS, Owner};

/// A defect in a stored reader group.
#[derive(Debug, thiserror::Error)]
pub(in crate::coordinator) enum InvalidReaderGroup {
    #[error("{name:?}: {defect}")]
    Malformed { name: String, defect: Defect },
    #[error("{name:?} has a member or a generation that there never was")]
    AheadOfCounters { name: String },
}

/// The part of a stored reader group that is malformed.
#[derive(Debug, thiserror::Error)]
pub(in crate::coordinator) enum Defect {
    #[error(transparent)]
    Name(NameError),
    #[error("{pattern:?}: {error}")]
    Pattern { pattern: String, error: NameError },
    #[error("member {id} has a session of {session_ms} ms and a name of {name_bytes} bytes")]
    Member { id: u64, session_ms: u64, name_bytes: usize },
    #[error("log {log} is assigned to {member}, which is not a member")]
    Holder { log: u64, member: MemberId },
}

impl ReaderGroups {
    pub(in crate::coordinator) fn to_stored(&self) -> Vec<stored::ReaderGroup> {
        self.by_name.iter().map(|(name, readers)| readers.to_stored(name)).collect()
    }

    pub(in crate::coordinator) fn from_stored(
        stored: Vec<stored::ReaderGroup>,
        next_member: u64,
        generation: Generation,
    ) -> Result<Self, InvalidReaderGroup> {
        let mut by_name = BTreeMap::new();
        for readers in stored {
            let name = readers.name.clone();
            let malformed = |defect| InvalidReaderGroup::Malformed { name: name.clone(), defect };
            let parsed_name = name.parse().map_err(Defect::Name).map_err(malformed)?;
            let readers = ReaderGroup::from_stored(readers).map_err(malformed)?;
            let newest_member = readers.members.keys().max().map_or(0, |member| member.get());
            if newest_member >= next_member || readers.highest_generation() > generation {
                return Err(InvalidReaderGroup::AheadOfCounters { name });
            }
            by_name.insert(parsed_name, readers);
        }
        Ok(Self { by_name, next_member, generation })
    }
}

impl ReaderGroup {
    fn highest_generation(&self) -> Generation {
        let assignments = self.logs.values().filter_map(|shared_log| shared_log.held);
        assignments.map(|held| held.generation).fold(self.generation, Ord::max)
    }

    fn to_stored(&self, name: &ReaderGroupName) -> stored::ReaderGroup {
        let member = |(id, member): (&MemberId, &Member)| stored::ReaderMember {
            id: id.get(),
            client: member.client.clone(),
            session_ms: member.session_ms,
            joined: member.joined.get(),
            request_id: member.request_id.clone(),
            user: member.user.clone(),
        };
        let assignment = |(log, shared_log): (&LogId, &SharedLog)| {
            let held = shared_log.held.as_ref();
            stored::LogAssignment {
                log: log.get(),
                member: held.map_or(0, |held| held.member.get()),
                generation: held.map_or(0, |held| held.generation.get()),
                returning: held.is_some_and(|held| held.returning),
            }
        };
        stored::ReaderGroup {
            name: name.as_str().to_owned(),
            pattern: self.pattern.as_str().to_owned(),
            generation: self.generation.get(),
            members: self.members.iter().map(member).collect(),
            assignments: self.logs.iter().map(assignment).collect(),
            version: self.version,
            left_out: self.left_out,
            empty_since: self.empty_since.get(),
            owner: self.owner.to_stored(),
        }
    }

    fn from_stored(group: stored::ReaderGroup) -> Result<Self, Defect> {
        let mut members = BTreeMap::new();
        for stored::ReaderMember { id, client, session_ms, joined, request_id, user } in group.members {
            if !(MIN_SESSION_MS..=MAX_SESSION_MS).contains(&session_ms) || client.len() > MAX_CLIENT_BYTES {
                return Err(Defect::Member { id, session_ms, name_bytes: client.len() });
            }
            let member = Member { client, session_ms, joined: Generation::new(joined), request_id, user };
            members.insert(MemberId::new(id), member);
        }
        let mut logs = BTreeMap::new();
        for stored::LogAssignment { log, member, generation, returning } in group.assignments {
            let member = MemberId::new(member);
            let generation = Generation::new(generation);
            // While there are members, every log is assigned.
            if !members.contains_key(&member) {
                return Err(Defect::Holder { log, member });
            }
            logs.insert(LogId::new(log), SharedLog { held: Some(LogAssignment { member, generation, returning }) });
        }
        Ok(Self {
            pattern: group
                .pattern
                .parse()
                .map_err(|error| Defect::Pattern { pattern: group.pattern.clone(), error })?,
            generation: Generation::new(group.generation),
            members,
            logs,
            version: group.version,
            left_out: group.left_out,
            empty_since: Timestamp::new(group.empty_since),
            owner: Owner::from_stored(group.owner),
        })
    }
}
