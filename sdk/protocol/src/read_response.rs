//! The message `quipu.v1.ReadResponse` of `records.proto`.
//!
//! Written by hand: prost's own type has each batch as one piece of memory, so that a server would
//! have to copy every batch for every reader, only to insert its offset. This type writes
//! [`PlacedBatch`]es without such a copy.

use prost::DecodeError;
use prost::bytes::{Buf, BufMut, Bytes};
use prost::encoding::{
    DecodeContext, WireType, bytes, encode_key, encode_varint, encoded_len_varint, key_len, message, skip_field, uint64,
};

use crate::batch::PlacedBatch;
use crate::v1::{KeyCompaction, Staleness};

/// Answer of a Read stream. `records.proto` describes its fields.
#[derive(Clone, Debug, Default)]
pub struct ReadResponse {
    /// Batches with their offsets, in order. The first one may begin before the requested offset,
    /// and the last one may end after `max_records`.
    pub batches: Vec<PlacedBatch>,
    /// First readable offset at this answer.
    pub start: u64,
    /// Offset after the last record.
    pub end: u64,
    /// Offset at which the next answer continues.
    pub next: u64,
    /// Id of the log.
    pub log_id: u64,
    /// Maximum age of the answer. Set for local reads.
    pub staleness: Option<Staleness>,
    /// Set if key compaction has changed the log.
    pub compaction: Option<KeyCompaction>,
}

const BATCHES: u32 = 1;
const START: u32 = 2;
const END: u32 = 3;
const NEXT: u32 = 4;
const LOG_ID: u32 = 5;
const STALENESS: u32 = 6;
const COMPACTION: u32 = 7;

impl ReadResponse {
    fn numbers(&self) -> [(u32, &u64); 4] {
        [(START, &self.start), (END, &self.end), (NEXT, &self.next), (LOG_ID, &self.log_id)]
    }
}

impl prost::Message for ReadResponse {
    fn encode_raw(&self, buffer: &mut impl BufMut) {
        for batch in &self.batches {
            encode_key(BATCHES, WireType::LengthDelimited, buffer);
            encode_varint(batch.len() as u64, buffer);
            batch.write(buffer);
        }
        for (tag, number) in self.numbers() {
            if *number != 0 {
                uint64::encode(tag, number, buffer);
            }
        }
        if let Some(staleness) = &self.staleness {
            message::encode(STALENESS, staleness, buffer);
        }
        if let Some(compaction) = &self.compaction {
            message::encode(COMPACTION, compaction, buffer);
        }
    }

    fn merge_field(
        &mut self,
        tag: u32,
        wire_type: WireType,
        buffer: &mut impl Buf,
        context: DecodeContext,
    ) -> Result<(), DecodeError> {
        match tag {
            BATCHES => {
                let mut batch = Bytes::new();
                bytes::merge(wire_type, &mut batch, buffer, context)?;
                self.batches.push(batch.into());
                Ok(())
            }
            START => uint64::merge(wire_type, &mut self.start, buffer, context),
            END => uint64::merge(wire_type, &mut self.end, buffer, context),
            NEXT => uint64::merge(wire_type, &mut self.next, buffer, context),
            LOG_ID => uint64::merge(wire_type, &mut self.log_id, buffer, context),
            COMPACTION => message::merge(wire_type, self.compaction.get_or_insert_default(), buffer, context),
            STALENESS => message::merge(wire_type, self.staleness.get_or_insert_default(), buffer, context),
            _ => skip_field(wire_type, tag, buffer, context),
        }
    }

    fn encoded_len(&self) -> usize {
        let batch = |batch: &PlacedBatch| key_len(BATCHES) + encoded_len_varint(batch.len() as u64) + batch.len();
        let batches: usize = self.batches.iter().map(batch).sum();
        let numbers = self.numbers().into_iter().filter(|(_, number)| **number != 0);
        let numbers: usize = numbers.map(|(tag, number)| uint64::encoded_len(tag, number)).sum();
        let staleness = self.staleness.as_ref().map_or(0, |staleness| message::encoded_len(STALENESS, staleness));
        let compaction = self.compaction.as_ref().map_or(0, |compaction| message::encoded_len(COMPACTION, compaction));
        batches + numbers + staleness + compaction
    }

    fn clear(&mut self) {
        *self = Self::default();
    }
}

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use super::*;
    use crate::batch::with_position;
    use crate::{DESCRIPTORS, Offset};

    /// The message as prost would generate it.
    #[derive(Clone, PartialEq, prost::Message)]
    struct Generated {
        #[prost(bytes = "bytes", repeated, tag = "1")]
        batches: Vec<Bytes>,
        #[prost(uint64, tag = "2")]
        start: u64,
        #[prost(uint64, tag = "3")]
        end: u64,
        #[prost(uint64, tag = "4")]
        next: u64,
        #[prost(uint64, tag = "5")]
        log_id: u64,
        #[prost(message, optional, tag = "6")]
        staleness: Option<Staleness>,
    }

    fn response() -> ReadResponse {
        let batch = Bytes::from((0_u8..200).collect::<Vec<u8>>());
        let batches = (0..3).map(|n| PlacedBatch::new(batch.clone(), Offset::new(1000 * n), 9)).collect();
        let staleness = Some(Staleness { leader_end: 3001, age_ms: Some(0) });
        ReadResponse { compaction: None, batches, start: 7, end: 3000, next: 0, log_id: u64::MAX, staleness }
    }

    fn generated(response: ReadResponse) -> Generated {
        let ReadResponse { batches, start, end, next, log_id, staleness, .. } = response;
        let batches = batches.into_iter().map(PlacedBatch::into_bytes).collect();
        Generated { batches, start, end, next, log_id, staleness }
    }

    #[test]
    fn read_response_is_encoded_as_the_generated_message() {
        for response in [response(), ReadResponse::default()] {
            let twin = generated(response.clone());
            let written = response.encode_to_vec();
            assert_eq!(written, twin.encode_to_vec());
            assert_eq!(written.len(), response.encoded_len());
            let read = ReadResponse::decode(written.as_slice()).expect("what was written");
            assert_eq!(generated(read), twin);
        }
        let first = generated(response()).batches.swap_remove(0);
        assert_eq!(first, with_position(response().batches[0].shared(), Offset::ZERO, 9));
    }

    #[test]
    fn decoded_batches_are_slices_of_the_received_bytes() {
        let received = Bytes::from(response().encode_to_vec());
        let lies_in = received.as_ptr_range();
        let read = ReadResponse::decode(received).expect("what was written");
        assert!(read.batches.iter().all(|batch| lies_in.contains(&batch.shared().as_ptr())));
    }

    #[test]
    fn unknown_fields_are_skipped_and_invalid_ones_refused() {
        let mut longer = response().encode_to_vec();
        uint64::encode(77, &5, &mut longer);
        assert_eq!(ReadResponse::decode(longer.as_slice()).expect("a field more").end, 3000);
        for cut in [1, 2, 100, 250] {
            ReadResponse::decode(&longer[..longer.len() - cut]).expect_err("it is cut");
        }
    }

    #[test]
    fn fields_of_a_read_response_match_the_proto_file() {
        let files = prost_types::FileDescriptorSet::decode(DESCRIPTORS).expect("descriptors");
        let messages = files.file.iter().flat_map(|file| &file.message_type);
        let documented = messages.filter(|message| message.name() == "ReadResponse").flat_map(|message| &message.field);
        let documented: Vec<(i32, &str)> = documented.map(|field| (field.number(), field.name())).collect();
        let here =
            [(1, "batches"), (2, "start"), (3, "end"), (4, "next"), (5, "log_id"), (6, "staleness"), (7, "compaction")];
        assert_eq!(documented, here);
    }
}
