//! The replicated map of `quipu-bench replica`, and its commands.
//!
//! A command is the number of a key (4 bytes, little-endian), followed by its new value.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::sync::Arc;

use bytes::{Buf as _, Bytes};
use quipu_cli::bench::Values;
use quipu_sdk::{BoxError, Environment, Image, ReadRecord, StateMachine};

/// Values by the number of their key.
#[derive(Default)]
pub(super) struct Map(Arc<BTreeMap<u32, Bytes>>);

impl Map {
    pub(super) fn get(&self, key: u32) -> Option<Bytes> {
        self.0.get(&key).cloned()
    }
}

impl StateMachine for Map {
    type Command = (u32, Bytes);
    /// The key's previous value.
    type Output = Option<Bytes>;

    fn empty(&self) -> Result<Self, BoxError> {
        Ok(Self::default())
    }

    fn decode(record: &ReadRecord) -> Result<Self::Command, BoxError> {
        let mut value = record.value.clone().unwrap_or_default();
        let key = value.try_get_u32_le()?;
        Ok((key, value))
    }

    fn apply(&mut self, (key, value): Self::Command) -> Self::Output {
        Arc::make_mut(&mut self.0).insert(key, value)
    }

    fn image(&self) -> Image {
        Image::new(Arc::clone(&self.0), |map, output| write(&map, output))
    }

    fn restore(&mut self, input: &mut dyn Read) -> Result<(), BoxError> {
        let mut image = Vec::new();
        input.read_to_end(&mut image)?;
        let (mut image, mut map) = (Bytes::from(image), BTreeMap::new());
        while !image.is_empty() {
            let (key, length) = (image.try_get_u32_le()?, usize::try_from(image.try_get_u64_le()?)?);
            if length > image.len() {
                return Err(format!("the value of key {key} has {} of {length} bytes", image.len()).into());
            }
            map.insert(key, image.split_to(length));
        }
        self.0 = Arc::new(map);
        Ok(())
    }
}

/// Writes each key (4 bytes), the length of its value (8 bytes), and the value.
fn write(map: &BTreeMap<u32, Bytes>, output: &mut dyn Write) -> io::Result<()> {
    for (key, value) in map {
        output.write_all(&key.to_le_bytes())?;
        output.write_all(&(value.len() as u64).to_le_bytes())?;
        output.write_all(value)?;
    }
    Ok(())
}

/// Commands that set one key after the other to random bytes.
pub(super) struct Commands {
    values: Values,
    keys: u32,
    key: u32,
}

impl Commands {
    pub(super) fn new(keys: u32, value_bytes: usize, environment: &Environment) -> Self {
        Self { values: Values::new(value_bytes, environment), keys, key: 0 }
    }

    pub(super) fn next_key(&mut self) -> u32 {
        self.key = (self.key + 1) % self.keys;
        self.key
    }

    pub(super) fn next_command(&mut self) -> Bytes {
        let (key, value) = (self.next_key().to_le_bytes(), self.values.next_value());
        Bytes::from([&key[..], &value[..]].concat())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restored_map_equals_the_one_of_the_image() {
        let (mut map, mut restored, mut image) = (Map::default(), Map::default(), Vec::new());
        map.apply((7, Bytes::from_static(b"seven")));
        map.apply((0, Bytes::new()));
        map.image().write_to(&mut image).expect("writes to memory");
        restored.restore(&mut image.as_slice()).expect("the image is complete");
        assert_eq!(restored.0, map.0);
        restored.restore(&mut &image[..image.len() - 1]).expect_err("the last value is incomplete");
    }
}
