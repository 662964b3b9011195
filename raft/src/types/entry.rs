//! Converts entries between openraft and the journal.
//!
//! Command bytes are not copied in either direction. The journal stores the bytes that were
//! proposed, and a decoded command is a slice of the bytes that the journal returned. Applying
//! entries and reading the tail therefore touch only the journal's cache.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use bytes::Bytes;
use openraft::EntryPayload;
use prost::Message;
use quipu_formats::stored;
use quipu_protocol::{NodeId, lossless};

use crate::types::{self, Command, Entry, Member};

/// openraft's membership type for our groups.
pub(crate) type Membership = openraft::Membership<u64, Member>;

/// Converts an openraft entry to a journal entry.
pub(crate) fn to_stored(entry: Entry) -> quipu_storage::journal::Entry {
    use stored::entry::Payload;
    let encoded = |payload| stored::Entry { payload: Some(payload) }.encode_to_vec().into();
    let payload = match entry.payload {
        EntryPayload::Blank => encoded(Payload::Blank(stored::Blank {})),
        EntryPayload::Normal(command) => command.into_stored(),
        EntryPayload::Membership(membership) => encoded(Payload::Membership(stored_membership(&membership))),
    };
    quipu_storage::journal::Entry { id: types::entry_id(&entry.log_id), payload }
}

/// Converts a journal entry to an openraft entry.
pub(crate) fn from_stored(entry: quipu_storage::journal::Entry) -> io::Result<Entry> {
    use stored::entry::Payload;
    let refuse = |reason: String| {
        let term = entry.id.term;
        let index = entry.id.index;
        io::Error::new(io::ErrorKind::InvalidData, format!("entry {index} of term {term}: {reason}"))
    };
    let decoded: stored::Entry = lossless::decode(entry.payload.clone()).map_err(|error| refuse(error.to_string()))?;
    let payload = match decoded.payload {
        Some(Payload::Blank(_)) => EntryPayload::Blank,
        Some(Payload::Command(bytes)) => EntryPayload::Normal(Command::of_stored(entry.payload, &bytes)),
        Some(Payload::Membership(membership)) => {
            let membership = membership_of(&membership).map_err(|error| refuse(error.to_string()))?;
            EntryPayload::Membership(membership)
        }
        None => return Err(refuse("it has no payload".to_owned())),
    };
    Ok(Entry { log_id: types::log_id(entry.id), payload })
}

/// Command in a journal entry; `None` for a blank or a membership.
pub fn command_of(entry: quipu_storage::journal::Entry) -> io::Result<Option<Bytes>> {
    Ok(match from_stored(entry)?.payload {
        EntryPayload::Normal(command) => Some(command.body()),
        EntryPayload::Blank | EntryPayload::Membership(_) => None,
    })
}

/// Converts a membership to its stored form.
pub(crate) fn stored_membership(membership: &Membership) -> stored::Membership {
    let configs = membership.get_joint_config().iter();
    stored::Membership {
        configs: configs.map(|voters| stored::Voters { replicas: voters.iter().copied().collect() }).collect(),
        members: membership
            .nodes()
            .map(|(replica, member)| stored::Member { replica: *replica, node: member.node.get() })
            .collect(),
    }
}

/// Converts a stored membership. Fails if openraft considers it invalid.
pub(crate) fn membership_of(membership: &stored::Membership) -> Result<Membership, impl std::error::Error + use<>> {
    let configs: Vec<BTreeSet<u64>> =
        membership.configs.iter().map(|voters| voters.replicas.iter().copied().collect()).collect();
    let nodes: BTreeMap<u64, Member> =
        membership.members.iter().map(|member| (member.replica, Member { node: NodeId::new(member.node) })).collect();
    Membership::new(configs, nodes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::RaftLogId;

    fn round_trip(payload: EntryPayload<Command, Membership>) {
        let entry = Entry { log_id: RaftLogId::new_term_index(3, 7), payload };
        assert_eq!(from_stored(to_stored(entry.clone())).unwrap(), entry);
    }

    #[test]
    fn every_kind_of_entry_survives_a_round_trip() {
        round_trip(EntryPayload::Blank);
        round_trip(EntryPayload::Normal(Bytes::from_static(b"append").into()));
        let nodes: BTreeMap<u64, Member> = (1..=4).map(|n| (n, Member { node: NodeId::new(n * 10) })).collect();
        let joint = vec![BTreeSet::from([1, 2, 3]), BTreeSet::from([2, 3, 4])];
        round_trip(EntryPayload::Membership(Membership::new(joint, nodes).unwrap()));
    }

    #[test]
    fn command_is_a_slice_of_the_bytes_from_the_journal() {
        let command = Bytes::from(vec![7; 100]);
        let stored =
            to_stored(Entry { log_id: RaftLogId::new_term_index(1, 1), payload: EntryPayload::Normal(command.into()) });
        let kept = stored.payload.as_ptr_range();
        let returned = command_of(stored.clone()).unwrap().unwrap();
        assert!(kept.contains(&returned.as_ptr()), "the command was copied");
    }

    #[test]
    fn unknown_field_beside_a_command_is_refused() {
        let id = types::entry_id(&RaftLogId::new_term_index(1, 1));
        let mut payload = Command::from(Bytes::from_static(b"command")).into_stored().to_vec();
        prost::encoding::uint64::encode(100, &1, &mut payload);
        let error = from_stored(quipu_storage::journal::Entry { id, payload: payload.into() }).unwrap_err();
        assert!(error.to_string().contains("a field that this build does not know"), "{error}");
    }

    #[test]
    fn unknown_kind_is_refused() {
        let id = types::entry_id(&RaftLogId::new_term_index(1, 1));
        from_stored(quipu_storage::journal::Entry { id, payload: Bytes::new() }).unwrap_err();
        from_stored(quipu_storage::journal::Entry { id, payload: Bytes::from_static(&[0xff; 9]) }).unwrap_err();
    }
}
