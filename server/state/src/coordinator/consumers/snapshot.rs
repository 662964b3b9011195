//! A consumer group in a coordinator's snapshot.

use std::collections::BTreeMap;

use quipu_formats::stored;
use quipu_protocol::{LogId, Timestamp};

use super::group::{ConsumerGroup, bytes_of};
use crate::coordinator::Owner;

impl ConsumerGroup {
    pub(super) fn to_stored(&self, id: &str) -> stored::ConsumerGroup {
        let mut pending = Vec::new();
        for ((producer, _), offset) in &self.pending {
            pending.push(stored::PendingOffset { producer: *producer, offset: Some(offset.clone()) });
        }
        stored::ConsumerGroup {
            id: id.to_owned(),
            state: self.state.into(),
            step: self.step,
            generation: self.generation,
            protocol_type: self.protocol_type.clone(),
            protocol: self.protocol.clone(),
            leader: self.leader.clone(),
            delay_ms: self.delay_ms,
            members: self.members.values().cloned().collect(),
            offsets: self.offsets.values().cloned().collect(),
            used_at: self.used_at.get(),
            is_server_assigned: self.is_server_assigned,
            pending,
            retention_ms: self.retention_ms,
            last_arrival: self.last_arrival,
            shared_topics: self.shared_topics.iter().map(|topic| topic.get()).collect(),
            owner: self.owner.to_stored(),
        }
    }

    pub(super) fn from_stored(stored: stored::ConsumerGroup) -> Self {
        let state = stored.state();
        let members: BTreeMap<_, _> = stored.members.into_iter().map(|member| (member.id.clone(), member)).collect();
        let offsets: BTreeMap<_, _> =
            stored.offsets.into_iter().map(|offset| (LogId::new(offset.log), offset)).collect();
        let mut pending = BTreeMap::new();
        for stored::PendingOffset { producer, offset } in stored.pending {
            if let Some(offset) = offset {
                pending.insert((producer, LogId::new(offset.log)), offset);
            }
        }
        let member_bytes: usize = members.values().map(bytes_of).sum();
        let metadata_bytes: usize = offsets.values().chain(pending.values()).map(|offset| offset.metadata.len()).sum();
        Self {
            state,
            generation: stored.generation,
            protocol_type: stored.protocol_type,
            protocol: stored.protocol,
            leader: stored.leader,
            members,
            offsets,
            pending,
            shared_topics: stored.shared_topics.into_iter().map(LogId::new).collect(),
            is_server_assigned: stored.is_server_assigned,
            owner: Owner::from_stored(stored.owner),
            step: stored.step,
            delay_ms: stored.delay_ms,
            used_at: Timestamp::new(stored.used_at),
            retention_ms: stored.retention_ms,
            last_arrival: stored.last_arrival,
            bytes: stored.id.len() + member_bytes + metadata_bytes,
        }
    }
}
