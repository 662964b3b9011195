//! The requests of an Append stream, after the checks of their quota and their permission.
//!
//! Appends that a quota delays wait here in their order, while the stream is read on. Unread
//! requests would fill the connection's window, and block its other streams.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::stream::BoxStream;
use futures_util::{FutureExt as _, Stream};
use prost::Message as _;
use quipu_protocol::access::Action;
use quipu_protocol::environment::{BoxFuture, Clock};
use quipu_protocol::{LogName, v1};

use super::parse;
use crate::security::{Caller, Need, Traffic};

/// Minimum size that an append is charged, in bytes. It limits the number of tiny appends that can be delayed at once.
const MIN_CHARGE_BYTES: usize = 64;

/// An append that may be proposed, or the number of its request and its refusal.
pub(super) type Admitted = Result<v1::AppendRequest, (u64, v1::Error)>;

/// The requests of a stream of appends. An error ends it.
pub type Requests<E> = BoxStream<'static, Result<v1::AppendRequest, E>>;

/// The checked requests of a stream.
pub(super) struct Admission<E> {
    caller: Caller,
    clock: Arc<dyn Clock>,
    requests: Requests<E>,
    /// True once `requests` has ended.
    has_ended: bool,
    /// The error that has ended `requests`. It is returned after the delayed appends.
    failure: Option<E>,
    /// Appends with the time at which each is due. Bounded by two seconds of the quota, and one batch.
    delayed: VecDeque<(Duration, v1::AppendRequest)>,
    /// Completes when the first delayed append is due.
    timer: Option<BoxFuture<'static, ()>>,
    /// The check of a permission that waits for newer rules.
    checking: Option<BoxFuture<'static, Admitted>>,
}

impl<E> Admission<E> {
    pub(super) fn new(caller: Caller, clock: Arc<dyn Clock>, requests: Requests<E>) -> Box<Self> {
        Box::new(Self {
            caller,
            clock,
            requests,
            has_ended: false,
            failure: None,
            delayed: VecDeque::new(),
            timer: None,
            checking: None,
        })
    }

    /// Returns the first delayed append if it is due.
    fn take_due(&mut self, cx: &mut Context<'_>) -> Option<v1::AppendRequest> {
        let (due_at, _) = self.delayed.front()?;
        let wait = due_at.saturating_sub(self.clock.monotonic());
        if !wait.is_zero() {
            let timer = self.timer.get_or_insert_with(|| self.clock.sleep(wait));
            if timer.poll_unpin(cx).is_pending() {
                return None;
            }
        }
        self.timer = None;
        self.delayed.pop_front().map(|(_, request)| request)
    }

    /// Checks the caller's permission for an append, and its quota of stored bytes.
    ///
    /// Returns `None` if the permission check has to wait for newer access rules. It then continues in `self.checking`.
    fn authorize(&mut self, request: v1::AppendRequest) -> Option<Admitted> {
        let number = request.request;
        let bytes = request.encoded_len() as u64;
        let log = match parse::<LogName>("log", &request.log) {
            Ok(log) => log,
            Err(error) => return Some(Err((number, error))),
        };
        let need = Need::Log(&[Action::Append], log.clone());
        if self.caller.is_authorized(&need) {
            return match self.caller.store(&log, bytes) {
                Ok(()) => Some(Ok(request)),
                Err(error) => Some(Err((number, error))),
            };
        }
        let caller = self.caller.clone();
        self.checking = Some(Box::pin(async move {
            let refused = |error| (number, error);
            caller.authorize(&need).await.map_err(refused)?;
            caller.store(&log, bytes).map_err(refused)?;
            Ok(request)
        }));
        None
    }

    /// Charges a new append to the caller's rate quota, and authorizes it. Returns `None` if the append was put in
    /// `delayed` or `checking`.
    fn admit(&mut self, request: v1::AppendRequest) -> Option<Admitted> {
        // All fields count, since a delayed request occupies memory.
        let bytes = request.encoded_len().max(MIN_CHARGE_BYTES) as u64;
        match self.caller.reserve(Traffic::Append, bytes) {
            Ok(Duration::ZERO) if self.delayed.is_empty() => self.authorize(request),
            Ok(wait) => {
                self.delayed.push_back((self.clock.monotonic() + wait, request));
                None
            }
            Err(throttled) => Some(Err((request.request, throttled))),
        }
    }
}

impl<E: Unpin> Stream for Admission<E> {
    type Item = Result<Admitted, E>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if self.caller.is_unchecked() {
            return Pin::new(&mut self.requests).poll_next(cx).map_ok(Ok);
        }
        // Appends keep their order: the one that is being checked comes first, then the delayed ones, then new ones.
        loop {
            let admitted = if let Some(checking) = &mut self.checking {
                let admitted = ready!(checking.poll_unpin(cx));
                self.checking = None;
                Some(admitted)
            } else if let Some(request) = self.take_due(cx) {
                self.authorize(request)
            } else if !self.has_ended {
                match ready!(Pin::new(&mut self.requests).poll_next(cx)) {
                    Some(Ok(request)) => self.admit(request),
                    ended => {
                        self.has_ended = true;
                        self.failure = ended.and_then(Result::err);
                        None
                    }
                }
            } else if self.delayed.is_empty() {
                return Poll::Ready(self.failure.take().map(Err));
            } else {
                // The timer of the first delayed append wakes this task.
                return Poll::Pending;
            };
            if let Some(admitted) = admitted {
                return Poll::Ready(Some(Ok(admitted)));
            }
        }
    }
}
