//! The producers in a snapshot of their log. Decoding checks every bound.

use std::collections::VecDeque;

use quipu_formats::stored;
use quipu_protocol::{Offset, ProducerEpoch, ProducerId, Sequence, Timestamp};
use quipu_raft::machine::MachineError;

use super::accounts::{Account, MAX_PRODUCER_SLOTS};
use super::forgetting::AheadBatches;
use super::known::{EndedEpoch, Known, Remembered};
use super::{Producers, REMEMBERED_APPENDS};
use crate::log::offsets::MAX_OFFSET;

impl Producers {
    /// The accounts whose producers were crowded out; part of a snapshot.
    pub(crate) fn crowded_out(&self) -> Vec<stored::CrowdedOut> {
        let encode =
            |(account, until): (&Account, &Timestamp)| stored::CrowdedOut { account: account.0, until: until.get() };
        self.crowded_out.iter().map(encode).collect()
    }

    /// The accounts with batches from the future; part of a snapshot.
    pub(crate) fn ahead(&self) -> Vec<stored::AheadBatches> {
        let encode = |(account, batches): (&Account, &AheadBatches)| stored::AheadBatches {
            account: account.0,
            from: batches.from.get(),
            until: batches.until.get(),
        };
        self.ahead.iter().map(encode).collect()
    }

    /// Newest id that was ever forgotten; part of a snapshot.
    pub(crate) fn forgotten(&self) -> ProducerId {
        self.forgotten
    }

    /// Ids below this one have been issued; part of a snapshot.
    pub(crate) fn next(&self) -> ProducerId {
        self.next
    }

    /// Encodes the producers for a snapshot, by id.
    pub(crate) fn snapshot(&self) -> Vec<stored::Producer> {
        self.known
            .iter()
            .map(|(id, known)| stored::Producer {
                id: id.get(),
                account: known.account.0,
                epoch: known.epoch.get().into(),
                last_append: known.last_append.get(),
                ahead_span_ms: known.ahead_span_ms,
                appends: appends_snapshot(&known.appends),
                ended: known.ended.as_ref().map(|ended| stored::EndedEpoch {
                    epoch: ended.epoch.get().into(),
                    next_sequence: ended.next.get(),
                    appends: appends_snapshot(&ended.appends),
                }),
            })
            .collect()
    }

    /// Decodes the producers of a snapshot.
    pub(crate) fn from_snapshot(snapshot: &stored::LogState) -> Result<Self, MachineError> {
        let decode = |stored: &stored::CrowdedOut| (Account(stored.account), Timestamp::new(stored.until));
        let mut producers = Self {
            forgotten: ProducerId::new(snapshot.forgotten_producer),
            crowded_out: snapshot.crowded_out.iter().map(decode).collect(),
            ahead: snapshot.ahead.iter().map(ahead_of).collect(),
            ..Self::default()
        };
        for producer in &snapshot.producers {
            let id = ProducerId::new(producer.id);
            let epoch = epoch_of(producer.epoch)?;
            if producer.appends.is_empty() && producer.ended.is_none() {
                return Err(refuse(format!("producer {id} has no append")));
            }
            let appends = appends_of(&producer.appends)?;
            let last_append = Timestamp::new(producer.last_append);
            let ended = producer.ended.as_ref().map(ended_of).transpose()?;
            if ended.as_ref().is_some_and(|ended| ended.epoch > epoch) {
                return Err(refuse(format!("producer {id} has ended a later epoch than its own")));
            }
            if producers.known.contains_key(&id) {
                return Err(refuse(format!("producer {id} twice")));
            }
            let account = Account(producer.account);
            let ahead_span_ms = producer.ahead_span_ms;
            producers.insert(id, Known { account, epoch, last_append, ahead_span_ms, appends, ended });
        }
        if producers.slots() > MAX_PRODUCER_SLOTS {
            return Err(refuse(format!("{} slots", producers.slots())));
        }
        Ok(producers)
    }
}

fn appends_snapshot(appends: &VecDeque<Remembered>) -> Vec<stored::Remembered> {
    let remembered = |append: &Remembered| stored::Remembered {
        first_sequence: append.first.get(),
        last_sequence: append.last.get(),
        base_offset: append.base.get(),
    };
    appends.iter().map(remembered).collect()
}

fn ahead_of(stored: &stored::AheadBatches) -> (Account, AheadBatches) {
    let batches = AheadBatches { from: Timestamp::new(stored.from), until: Timestamp::new(stored.until) };
    (Account(stored.account), batches)
}

fn refuse(reason: String) -> MachineError {
    MachineError::new("a producer of a log's snapshot", reason)
}

fn epoch_of(epoch: i32) -> Result<ProducerEpoch, MachineError> {
    i16::try_from(epoch).map(ProducerEpoch::new).map_err(|_| refuse(format!("epoch {epoch}")))
}

fn sequence_of(sequence: i32) -> Result<Sequence, MachineError> {
    if sequence < 0 { Err(refuse("a negative sequence".to_owned())) } else { Ok(Sequence::new(sequence)) }
}

fn ended_of(ended: &stored::EndedEpoch) -> Result<EndedEpoch, MachineError> {
    Ok(EndedEpoch {
        epoch: epoch_of(ended.epoch)?,
        next: sequence_of(ended.next_sequence)?,
        appends: appends_of(&ended.appends)?,
    })
}

fn appends_of(snapshot: &[stored::Remembered]) -> Result<VecDeque<Remembered>, MachineError> {
    if snapshot.len() > REMEMBERED_APPENDS {
        return Err(refuse(format!("{} appends", snapshot.len())));
    }
    let mut appends = VecDeque::with_capacity(snapshot.len());
    for append in snapshot {
        if append.base_offset > MAX_OFFSET {
            return Err(refuse(format!("an append at offset {}", append.base_offset)));
        }
        appends.push_back(Remembered {
            first: sequence_of(append.first_sequence)?,
            last: sequence_of(append.last_sequence)?,
            base: Offset::new(append.base_offset),
        });
    }
    Ok(appends)
}
