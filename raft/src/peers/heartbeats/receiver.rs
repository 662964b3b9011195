//! Passes the claims of one peer to the local replicas.

use std::collections::BTreeMap;
use std::time::Duration;

use quipu_formats::peer::refusal::Reason;
use quipu_formats::peer::{Claim, NodeHeartbeat, NodeHeartbeatReply, Refusal};
use quipu_protocol::LogId;

use crate::peers::bounds::MAX_CLAIMS;
use crate::peers::{Peers, convert, refusal};

/// State of the heartbeats on one stream.
#[derive(Default)]
pub(in crate::peers) struct HeartbeatReceiver {
    /// The peer's current claims, by the replica id of their follower.
    claims: BTreeMap<u64, Claim>,
    /// Stamp and time of the last answer.
    answered: Option<(u64, Duration)>,
}

impl HeartbeatReceiver {
    /// Updates the claims of the peer, passes each one to its follower, and reports those that were refused.
    pub(in crate::peers) fn answer(
        &mut self,
        peers: &Peers,
        heartbeat: &NodeHeartbeat,
    ) -> Result<NodeHeartbeatReply, Refusal> {
        let majority_as_of = self.update(heartbeat)?;
        let catalog = peers.registry().get(LogId::CATALOG).filter(|local| !local.endpoint.is_stalled());
        let catalog = catalog.ok_or_else(|| refusal(Reason::NotNow, "the node has not started, or its disk hangs"))?;
        let now = peers.environment().clock.monotonic();
        let mut is_read = false;
        let mut newly_read = Vec::new();
        let mut refused = Vec::new();
        for claim in self.claims.values() {
            let as_of = majority_as_of.and_then(|as_of| as_of.checked_sub(Duration::from_millis(claim.further_ms)));
            let local = peers.registry().get(LogId::new(claim.group));
            if let Some(local) = &local
                && local.endpoint.readers().include_clients()
            {
                is_read = true;
                if local.endpoint.readers().are_new() {
                    newly_read.push(claim.group);
                }
            }
            let is_accepted = local
                .is_some_and(|local| local.replica.get() == claim.to && local.endpoint.accept_claim(claim, as_of, now));
            if !is_accepted {
                refused.push(claim.to);
            }
        }
        let stamp = peers.environment().random.next().max(1);
        self.answered = Some((stamp, now));
        let low_space = catalog.endpoint.low_space().map(convert::send_low_space);
        Ok(NodeHeartbeatReply { stamp, refused, low_space, is_read, newly_read })
    }

    /// Applies the heartbeat's changes to the claims. Returns a moment of this node's clock at or after which the
    /// peer's leaders had their majorities, or `None` if the heartbeat echoes no stamp. A claim's `further_ms`
    /// moves that moment back for its own leader.
    fn update(&mut self, heartbeat: &NodeHeartbeat) -> Result<Option<Duration>, Refusal> {
        let answered = self.answered.take().filter(|(stamp, _)| *stamp == heartbeat.echo);
        if heartbeat.echo == 0 {
            self.claims.clear();
        } else if answered.is_none() {
            return Err(refusal(Reason::NotNow, "the heartbeat repeats claims that this stream does not have"));
        }
        for follower in &heartbeat.withdrawn {
            self.claims.remove(follower);
        }
        for claim in &heartbeat.changed {
            self.claims.insert(claim.to, *claim);
            if self.claims.len() > MAX_CLAIMS {
                return Err(refusal(Reason::Malformed, format!("the heartbeat has more than {MAX_CLAIMS} claims")));
            }
        }
        Ok(answered.and_then(|(_, at)| at.checked_sub(Duration::from_millis(heartbeat.majority_ms))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_apply_only_to_the_heartbeat_that_was_answered_last() {
        let mut receiver = HeartbeatReceiver::default();
        let all = NodeHeartbeat {
            changed: [4, 5].map(|to| Claim { to, ..Claim::default() }).into(),
            ..NodeHeartbeat::default()
        };
        assert_eq!(receiver.update(&all), Ok(None), "nothing dates it");
        receiver.answered = Some((7, Duration::from_secs(1)));
        let next = NodeHeartbeat { echo: 7, majority_ms: 150, withdrawn: vec![4], changed: Vec::new() };
        assert_eq!(receiver.update(&next), Ok(Some(Duration::from_millis(850))));
        assert!(receiver.claims.keys().eq(&[5]));
        assert!(receiver.update(&next).is_err());
    }
}
