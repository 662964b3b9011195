"""Deliberate mistakes, which show that a real run can fail. checks_test.py shows it for each check, without a cluster."""

from dataclasses import dataclass

# The mistakes of clients are made by the workers with librdkafka.
WORKERS = ["librdkafka:produce", "librdkafka:transact", "librdkafka:copy", "librdkafka:read", "raw:probe"]


@dataclass
class Mistake:
    description: str
    # The faults that turn the mistake into an anomaly.
    faults: list
    # The check that has to notice it.
    check: str
    minutes: float = 0.25


MISTAKES = {
    "uncommitted": Mistake("consumers use read_uncommitted", ["kill-worker"], "aborted_records_are_hidden"),
    "no-idempotence": Mistake("a producer is not idempotent", ["drop-responses-and-kill"], "value_has_one_offset", minutes=0.5),
    "plain-offsets": Mistake("copiers commit offsets outside of transactions", ["cut-link-and-kill-copiers"], "nothing_is_copied_twice"),
    "rollback": Mistake("all disks go back in time", ["roll-back-all-disks"], "acknowledged_records_are_kept", minutes=0.1),
}
