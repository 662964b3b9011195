//! Trace context of a request, as in W3C Trace Context (<https://www.w3.org/TR/trace-context/>).

use std::str::FromStr;

use super::Random;

/// Key of a context in a request's metadata.
pub const TRACEPARENT: &str = "traceparent";

/// Size of an encoded context, bytes.
const ENCODED: usize = 24;

/// Trace of a request, and the span that sent the request. Shown as a `traceparent`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, derive_more::Display)]
#[display("00-{trace:032x}-{span:016x}-{:02x}", u8::from(*sampled))]
pub struct TraceContext {
    /// Never 0.
    trace: u128,
    /// Never 0.
    span: u64,
    sampled: bool,
}

impl TraceContext {
    /// Starts a new trace, which is recorded.
    pub fn begin(random: &dyn Random) -> Self {
        let trace = u128::from(random.next()) << 64 | u128::from(random.next());
        Self { trace: trace.max(1), span: random.next().max(1), sampled: true }
    }

    /// Returns the same trace with another span.
    #[must_use]
    pub fn child(self, random: &dyn Random) -> Self {
        Self { span: random.next().max(1), ..self }
    }

    /// Id of the trace.
    pub const fn trace(self) -> u128 {
        self.trace
    }

    /// Id of the span.
    pub const fn span(self) -> u64 {
        self.span
    }

    /// Returns true if the trace is recorded.
    pub const fn is_sampled(self) -> bool {
        self.sampled
    }

    /// Encodes the ids of trace and span in 24 bytes, big-endian. Only contexts of recorded traces
    /// need to be sent.
    pub fn to_bytes(self) -> [u8; ENCODED] {
        let mut bytes = [0; ENCODED];
        bytes[..16].copy_from_slice(&self.trace.to_be_bytes());
        bytes[16..].copy_from_slice(&self.span.to_be_bytes());
        bytes
    }

    /// Decodes the result of [`to_bytes`](Self::to_bytes). `None` for anything else.
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let bytes: &[u8; ENCODED] = bytes.try_into().ok()?;
        let (trace, span) = bytes.split_at(16);
        let trace = u128::from_be_bytes(trace.try_into().ok()?);
        let span = u64::from_be_bytes(span.try_into().ok()?);
        (trace != 0 && span != 0).then_some(Self { trace, span, sampled: true })
    }
}

/// The text is not a traceparent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid traceparent: expected a text such as 00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01")]
pub struct TraceContextError;

impl FromStr for TraceContext {
    type Err = TraceContextError;

    /// Later versions may have more fields after the flags, which are ignored.
    fn from_str(text: &str) -> Result<Self, TraceContextError> {
        let mut fields = text.split('-');
        let mut hex = |digits: usize| {
            let field = fields.next().filter(|field| field.len() == digits);
            let is_lowercase_hex = |field: &&str| field.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
            let field = field.filter(is_lowercase_hex).ok_or(TraceContextError)?;
            u128::from_str_radix(field, 16).map_err(|_| TraceContextError)
        };
        let version = hex(2)?;
        let trace = hex(32)?;
        let span = hex(16)?;
        let flags = hex(2)?;
        let has_more_fields = fields.next().is_some();
        let span = u64::try_from(span).map_err(|_| TraceContextError)?;
        if version == 0xff || trace == 0 || span == 0 || (version == 0 && has_more_fields) {
            return Err(TraceContextError);
        }
        Ok(Self { trace, span, sampled: flags & 1 == 1 })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const EXAMPLE: &str = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";

    #[test]
    fn trace_context_survives_a_round_trip_as_text_and_as_bytes() {
        let context: TraceContext = EXAMPLE.parse().expect("the standard's own example");
        assert_eq!(context.to_string(), EXAMPLE);
        assert_eq!(
            (context.trace() >> 96, context.span() >> 32, context.is_sampled()),
            (0x4bf9_2f35, 0x00f0_67aa, true)
        );
        assert_eq!(TraceContext::from_bytes(&context.to_bytes()), Some(context));
        let unsampled = EXAMPLE.replace("-01", "-00").parse::<TraceContext>().expect("is one");
        assert!(!unsampled.is_sampled());
    }

    #[test]
    fn invalid_trace_context_is_refused() {
        let zero_trace = "00-00000000000000000000000000000000-00f067aa0ba902b7-01";
        let zero_span = "00-4bf92f3577b34da6a3ce929d0e0e4736-0000000000000000-01";
        let upper = EXAMPLE.to_uppercase();
        let (longer, version) = (format!("{EXAMPLE}-00"), EXAMPLE.replacen("00", "ff", 1));
        let signed = EXAMPLE.replacen("4b", "+b", 1);
        for bad in ["", "00", "ä", zero_trace, zero_span, &upper, &longer, &version, &signed, &EXAMPLE[..54]] {
            assert_eq!(bad.parse::<TraceContext>(), Err(TraceContextError), "{bad:?}");
        }
        let later = format!("{}-what-comes-later", EXAMPLE.replacen("00", "01", 1));
        assert!(later.parse::<TraceContext>().is_ok(), "a later version may say more");
        for bad in [&[][..], &[0; 24], &[1; 23], &[1; 25]] {
            assert_eq!(TraceContext::from_bytes(bad), None);
        }
    }
}
