//! Renewal of positions that are neither claimed nor committed for long.
//!
//! Cursors expire if they are not used, and their fences with them. A log may be idle for longer
//! than that. Its member then claims the position again, under the same generation.

use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use quipu_protocol::Position;
use quipu_protocol::environment::{BoxFuture, Clock};

use super::PositionError;

/// Time without a claim or commit after which a position is claimed again. Far less than the
/// default time after which cursors expire, 7 days.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(24 * 60 * 60);

/// A claim under way.
pub(super) type Claim = BoxFuture<'static, Result<Option<Position>, PositionError>>;

/// Timer for the next claim of a position.
pub(super) struct Renewal {
    clock: Arc<dyn Clock>,
    /// Ends when the claim is due. `None` from then on.
    due: Option<BoxFuture<'static, ()>>,
    claim: Option<Claim>,
}

impl Renewal {
    pub(super) fn new(clock: Arc<dyn Clock>) -> Self {
        let due = Some(clock.sleep(RENEWAL_INTERVAL));
        Self { clock, due, claim: None }
    }

    /// Restarts the timer after a claim or a commit.
    pub(super) fn postpone(&mut self) {
        self.due = Some(self.clock.sleep(RENEWAL_INTERVAL));
    }

    /// Waits until the claim is due, then makes it with `claim`. After an error, the next poll
    /// makes it again.
    pub(super) fn poll(
        &mut self,
        cx: &mut Context<'_>,
        claim: impl FnOnce() -> Claim,
    ) -> Poll<Result<(), PositionError>> {
        if let Some(due) = &mut self.due {
            ready!(due.as_mut().poll(cx));
            self.due = None;
        }
        let claimed = ready!(self.claim.get_or_insert_with(claim).as_mut().poll(cx));
        self.claim = None;
        // The returned position is not needed: only this member commits under this generation.
        claimed?;
        self.postpone();
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use quipu_fakes::TestClock;

    use super::*;

    fn look(renewal: &mut Renewal, claimed: Result<Option<Position>, PositionError>) -> (Poll<bool>, usize) {
        let mut claims = 0;
        let mut cx = Context::from_waker(std::task::Waker::noop());
        let looked = renewal.poll(&mut cx, || {
            claims += 1;
            Box::pin(ready(claimed))
        });
        (looked.map(|renewed| renewed.is_ok()), claims)
    }

    #[test]
    fn idle_position_is_claimed_again_before_it_expires() {
        let clock = Arc::new(TestClock::stopped());
        let mut renewal = Renewal::new(clock.clone());
        assert_eq!(look(&mut renewal, Ok(None)), (Poll::Pending, 0));
        clock.advance(RENEWAL_INTERVAL / 2);
        renewal.postpone();
        clock.advance(RENEWAL_INTERVAL - Duration::from_millis(1));
        assert_eq!(look(&mut renewal, Ok(None)), (Poll::Pending, 0), "the interval has begun again");
        clock.advance(Duration::from_millis(1));
        assert_eq!(look(&mut renewal, Err(PositionError::Fenced)), (Poll::Ready(false), 1));
        assert_eq!(look(&mut renewal, Ok(None)), (Poll::Ready(true), 1), "what failed is tried again");
        assert_eq!(look(&mut renewal, Ok(None)), (Poll::Pending, 0), "and what succeeded is not");
        clock.advance(RENEWAL_INTERVAL);
        assert_eq!(look(&mut renewal, Ok(None)), (Poll::Ready(true), 1), "the next interval has passed");
    }
}
