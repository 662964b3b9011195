//! Requests and appends to an address share one connection. Readers use others, up to [`READERS`]
//! readers each. The window of such a connection is large enough for all of them, so that a reader
//! that is not polled does not block the others.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use quipu_protocol::environment::Environment;
use quipu_protocol::trace::TraceContext;
use quipu_protocol::transport::{AddressError, ChannelOptions, MAX_WINDOW_BYTES, channel};

use super::append_stream::AppendStream;
use super::binding::{Binding, Channel};
use crate::{ClientConfig, ProducerConfig};

/// Maximum size of a message: the largest batch and its envelope.
pub(crate) const MAX_MESSAGE_BYTES: usize = ProducerConfig::MAX_BATCH_BYTES + (1 << 20);

/// Maximum number of addresses with a cached connection. Addresses come from responses, which must
/// not make a client open connections without bound.
const MAX_SHARED: usize = 1024;

/// Maximum number of readers per connection.
const READERS: u8 = 64;

/// Opens connections, and caches the shared ones.
pub(super) struct Channels {
    environment: Environment,
    options: ChannelOptions,
    binding: Binding,
    /// The shared connection to each address, with the Append stream that new producers join.
    shared: Mutex<BTreeMap<String, (Channel, Weak<AppendStream>)>>,
    /// Connections that have readers.
    reading: Mutex<BTreeMap<String, Vec<ReadingChannel>>>,
}

/// A reader's place on a connection. The connection closes when its last reader is dropped.
#[derive(Clone)]
pub(crate) struct ReadingChannel {
    pub(crate) channel: Channel,
    /// Reference count: one for each reader, and one for [`Channels`].
    places: Arc<()>,
}

impl ReadingChannel {
    fn readers(&self) -> usize {
        Arc::strong_count(&self.places) - 1
    }
}

impl Channels {
    pub(super) fn new(environment: Environment, config: &ClientConfig, binding: Binding) -> Self {
        let defaults = ChannelOptions::default();
        let options = ChannelOptions {
            connect_timeout: defaults.connect_timeout.min(config.request_timeout),
            keep_alive: config.keep_alive,
            ..defaults
        };
        Self { environment, options, binding, shared: Mutex::default(), reading: Mutex::default() }
    }

    fn open(&self, address: &str, options: ChannelOptions) -> Result<Channel, AddressError> {
        Ok(Channel::new(channel(&self.environment, address, options)?, self.binding.clone()))
    }

    /// Returns a new connection to `address`, which nothing else uses.
    pub(super) fn dedicated(&self, address: &str) -> Result<Channel, AddressError> {
        self.open(address, self.options)
    }

    /// Returns the shared connection to `address`.
    pub(super) fn shared(&self, address: &str) -> Result<Channel, AddressError> {
        let mut shared = self.shared.lock();
        if let Some((channel, _)) = shared.get(address) {
            return Ok(channel.clone());
        }
        let channel = self.open(address, self.options)?;
        if shared.len() >= MAX_SHARED {
            shared.pop_first();
        }
        shared.insert(address.to_owned(), (channel.clone(), Weak::new()));
        Ok(channel)
    }

    /// Returns the Append stream on the shared connection to `address`. A trace context applies to a whole stream, so a
    /// producer with a `trace` gets a stream of its own.
    pub(super) fn append_stream(
        &self,
        address: &str,
        trace: Option<TraceContext>,
    ) -> Result<Arc<AppendStream>, AddressError> {
        let channel = self.shared(address)?;
        let open = || AppendStream::open(&self.environment, channel, trace);
        let mut shared = self.shared.lock();
        let Some((_, cached)) = shared.get_mut(address).filter(|_| trace.is_none()) else { return Ok(open()) };
        let stream = cached.upgrade().filter(|stream| !stream.has_ended()).unwrap_or_else(open);
        *cached = Arc::downgrade(&stream);
        Ok(stream)
    }

    /// Returns a place for another reader of `address`.
    pub(super) fn reading(&self, address: &str) -> Result<ReadingChannel, AddressError> {
        let mut reading = self.reading.lock();
        reading.retain(|_, connections| {
            connections.retain(|connection| connection.readers() > 0);
            !connections.is_empty()
        });
        let connections = reading.entry(address.to_owned()).or_default();
        if let Some(connection) = connections.iter().find(|connection| connection.readers() < usize::from(READERS)) {
            return Ok(connection.clone());
        }
        let window_bytes = self.options.window_bytes.saturating_mul(READERS.into()).min(MAX_WINDOW_BYTES);
        let options = ChannelOptions { connection_window_bytes: window_bytes, ..self.options };
        let opened = ReadingChannel { channel: self.open(address, options)?, places: Arc::default() };
        connections.push(opened.clone());
        Ok(opened)
    }

    /// Assigns no further readers to this connection.
    pub(super) fn discard_reading(&self, address: &str, discarded: &ReadingChannel) {
        let mut reading = self.reading.lock();
        if let Some(connections) = reading.get_mut(address) {
            connections.retain(|connection| !Arc::ptr_eq(&connection.places, &discarded.places));
        }
    }

    /// Assigns no further calls and readers to any connection to `address`.
    pub(super) fn discard_all(&self, address: &str) {
        self.discard(address);
        self.reading.lock().remove(address);
    }

    /// Removes the shared connection to `address` from the cache. Its present users keep it.
    pub(super) fn discard(&self, address: &str) {
        self.shared.lock().remove(address);
    }
}
