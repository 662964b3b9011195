use super::*;

fn broken(outcome: Result<(), Violation>) -> String {
    outcome.err().map(|violation| violation.promise).unwrap_or_default()
}

#[test]
fn each_wrong_copy_of_a_partition_breaks_its_promise() {
    let batch = |values: &[u64], expected_offset| Batch { stream: 1, values: values.to_vec(), expected_offset };
    let batches = [batch(&[1], None), batch(&[2, 3], None), batch(&[4], None), batch(&[5], Some(1))];
    let mut history = PartitionHistory::default();
    batches.iter().for_each(|batch| history.on_sent(batch));
    history.on_acknowledged(&batches[0], 0);
    history.on_refused(&batches[2]);
    assert_eq!(broken(history.judge(&[1, 2, 3])), "");
    assert_eq!(broken(history.judge(&[2, 3])), "kafka-acknowledged-is-stored");
    assert_eq!(broken(history.judge(&[1, 1])), "kafka-batches-are-stored-once");
    assert_eq!(broken(history.judge(&[1, 2])), "kafka-batches-are-stored-once");
    assert_eq!(broken(history.judge(&[1, 4])), "kafka-refused-is-not-stored");
    assert_eq!(broken(history.judge(&[1, 2, 3, 5])), "kafka-expected-offset-holds");
    assert_eq!(broken(history.judge(&[1, 5, 2, 3])), "kafka-batches-keep-their-order");
    assert_eq!(broken(history.on_fetched(1, &[(1, 5)], 2)), "");
    assert_eq!(broken(history.judge(&[1, 2, 3])), "kafka-fetched-is-stored");
    assert_eq!(broken(history.on_fetched(0, &[(1, 5)], 2)), "kafka-fetched-is-stored");
}

#[test]
fn read_returns_neither_an_overwritten_commit_nor_one_of_an_ended_generation() {
    let read = |offset| {
        let mut group = GroupHistory::default();
        let overwritten = group.begin_commit(1);
        group.on_acknowledged(overwritten);
        let [_late, _unanswered, newest] = [1, 2, 2].map(|generation| group.begin_commit(generation));
        group.on_acknowledged(newest);
        group.on_read(group.begin_read(), offset);
        broken(group.judge())
    };
    assert_eq!([-1, 0, 4].map(read), ["kafka-commits-are-kept"; 3]);
    assert_eq!([1, 2, 3].map(read), ["kafka-fenced-commit-has-no-effect", "", ""]);
}
