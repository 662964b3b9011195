//! Share groups.

use quipu_formats::stored::Subscription;
use quipu_formats::stored::consumer_group_command::ShareHeartbeat;

use super::*;

impl Story {
    /// Sends a heartbeat of a member that subscribes to these topics. Returns the member's epoch afterwards.
    fn share(&mut self, id: &str, epoch: i32, topics: &[u64]) -> Result<i32, Refused> {
        let last_partitions = topics.iter().map(|topic| TopicPartition { topic: *topic, number: 0 }).collect();
        let subscription = Some(Subscription { last_partitions, ..Subscription::default() });
        let member = Some(Consumer { subscription, ..Consumer::default() });
        self.run(Some((id, epoch)), Action::ShareHeartbeat(ShareHeartbeat { member }))?;
        let progress = self.group().members.get(id).and_then(|member| member.progress.as_ref());
        Ok(progress.map_or(epoch, |progress| progress.epoch))
    }
}

#[test]
fn epoch_of_a_member_changes_only_with_its_own_topics() {
    let mut story = Story::default();
    assert_eq!(
        [story.share("a", 0, &[1]), story.share("b", 0, &[1]), story.share("a", 1, &[1])],
        [Ok(1), Ok(2), Ok(1)]
    );
    // The client misses two answers in a row.
    assert_eq!([story.share("a", 1, &[1, 2]), story.share("a", 1, &[2])], [Ok(3), Ok(4)]);
    assert_eq!(story.share("a", 3, &[2]), Err(ConsumerRefusal::FencedEpoch.into()));
    assert_eq!(story.commit(None, 1), Err(ConsumerRefusal::ShareGroup.into()));
}

#[test]
fn empty_share_group_expires_only_after_its_topics_are_deleted() {
    let mut story = Story::default();
    assert_eq!([story.share("a", 0, &[1, 2]), story.share("a", -1, &[])], [Ok(1), Ok(-1)]);
    assert_eq!(story.join("b", None, &["range"]), Err(ConsumerRefusal::InconsistentProtocol.into()));
    let much_later = Timestamp::new(i64::MAX);
    story.0.sweep(&[1], much_later);
    assert_eq!((story.group().state, story.0.usage().offsets), (Empty, 1));
    story.0.sweep(&[2], much_later);
    assert_eq!(story.0.usage(), Usage::default());
}
