//! The protobuf encoding of a log's configuration and of its alterations. Every field is a varint.

use prost::DecodeError;
use prost::bytes::{Buf, BufMut};
use prost::encoding::{DecodeContext, WireType, skip_field, uint64};

use super::{LOG_SETTINGS, LogAlteration, LogConfig};

/// Encodes the settings that are set, in the order of their numbers, according to `log_config.proto`.
/// `$number` is the method that returns the number of a field, `$set` the one that sets it.
macro_rules! message {
    ($message:ident, $number:ident, $set:ident) => {
        impl prost::Message for $message {
            fn encode_raw(&self, buffer: &mut impl BufMut) {
                for (setting, value) in self.settings() {
                    uint64::encode(setting.$number(), &value, buffer);
                }
            }

            fn merge_field(
                &mut self,
                number: u32,
                wire_type: WireType,
                buffer: &mut impl Buf,
                context: DecodeContext,
            ) -> Result<(), DecodeError> {
                let Some(setting) = LOG_SETTINGS.iter().find(|setting| setting.$number() == number) else {
                    return skip_field(wire_type, number, buffer, context);
                };
                let mut value = 0;
                uint64::merge(wire_type, &mut value, buffer, context)?;
                setting.$set(self, value);
                Ok(())
            }

            fn encoded_len(&self) -> usize {
                self.settings().map(|(setting, value)| uint64::encoded_len(setting.$number(), &value)).sum()
            }

            fn clear(&mut self) {
                *self = Self::default();
            }
        }
    };
}

message!(LogConfig, number, set);
message!(LogAlteration, number_in_alterations, alter);
