"""The checks of a history. Each is named for its promise, and yields a sentence for each anomaly.

A record is *stored* if the final reading has it. That reading uses `read_committed`, after all transactions have ended.
"""

import bisect
import collections

import topics

CHECKS = []
# The event that shows that a worker does its job, by its role.
SUCCESS_EVENTS = {"produce": "acknowledged", "transact": "committed", "copy": "committed", "read": "received", "probe": "answer"}


def check(function):
    CHECKS.append(function)
    return function


def anomalies_in(history):
    """Returns the anomalies by the names of the checks that have failed."""
    store = Store(history)
    found = {each.__name__: list(each(history, store)) for each in CHECKS}
    return {name: anomalies for name, anomalies in found.items() if anomalies}


class Store:
    """The stored records, and the reasons for which a record may be absent."""

    def __init__(self, history):
        self.history = history
        # The first offset of each stored value.
        self.offsets = {}
        for reading in history.final.values():
            for offset, value in reading.records():
                self.offsets.setdefault(value, offset)

    def has(self, value):
        return value in self.offsets

    def outcome_of(self, value):
        """Returns "committed", "aborted" or "unknown" for a value that was sent."""
        transaction = self.history.sends[value].transaction
        if transaction is None:
            return "committed" if value in self.history.acknowledgements else "unknown"
        # A transaction without an outcome has never tried to commit.
        return self.history.outcomes.get(transaction, "aborted")

    def is_compacted_away(self, value):
        """Returns true if the value is absent, and a later record with its key may have replaced it."""
        send = self.history.sends[value]
        newest = self.history.newest_offsets.get((send.partition, send.key))
        if self.has(value) or newest is None:
            return False
        acknowledgement = self.history.acknowledgements.get(value)
        if acknowledgement is None or acknowledgement.offset is None:
            return True
        return acknowledgement.offset < newest

    def lacks(self, value):
        return not self.has(value) and not self.is_compacted_away(value)


def all_readings(history):
    return [*history.readings, *history.final.values()]


def sightings(history):
    """Yields the value, the partition and the offset from each acknowledgement and each record that was read."""
    for value, acknowledgement in history.acknowledgements.items():
        if acknowledgement.offset is not None:
            yield value, history.sends[value].partition, acknowledgement.offset
    for reading in all_readings(history):
        for offset, value in reading.records():
            yield value, reading.partition, offset


def values_in(readings):
    values = set()
    for reading in readings:
        values.update(reading.values)
    return values


# Records and their offsets.


@check
def offset_has_one_value(history, store):
    first_values = collections.defaultdict(dict)
    for value, partition, offset in sightings(history):
        first_value = first_values[partition].setdefault(offset, value)
        if value != first_value:
            yield f"offset {offset} of {partition} had {first_value}, and also {value}"


@check
def value_has_one_offset(history, store):
    first_places = {}
    for value, partition, offset in sightings(history):
        first_partition, first_offset = first_places.setdefault(value, (partition, offset))
        if (partition, offset) != (first_partition, first_offset):
            yield f"{value} was at offset {first_offset} of {first_partition}, and at {offset} of {partition}"


@check
def only_sent_records_are_read(history, store):
    for reading in all_readings(history):
        for value in reading.values:
            send = history.sends.get(value)
            if send is None or send.partition != reading.partition:
                yield f"{reading.worker} has read {value} from {reading.partition}, where nobody has sent it"


@check
def acknowledged_records_are_kept(history, store):
    for value, send in history.sends.items():
        if store.outcome_of(value) == "committed" and store.lacks(value):
            yield f"{value} was committed to {send.partition}, and is lost"


@check
def read_records_are_kept(history, store):
    for value in values_in(history.readings):
        if value in history.sends and store.outcome_of(value) != "aborted" and store.lacks(value):
            yield f"{value} was read from {history.sends[value].partition}, and is lost"


@check
def producers_keep_their_order(history, store):
    previous_values = {}
    for value, send in history.sends.items():
        # A record whose producer has given up may arrive at any later time.
        has_failed = send.transaction is None and value not in history.acknowledgements
        if has_failed or not store.has(value):
            continue
        previous = previous_values.get((send.producer, send.partition))
        if previous is not None and store.offsets[value] < store.offsets[previous]:
            yield f"{value} was sent after {previous}, and is stored before it in {send.partition}"
        previous_values[send.producer, send.partition] = value


@check
def replicas_agree(history, store):
    for partition, digests in history.digests.items():
        if len(set(digests.values())) > 1:
            yield f"the nodes have different records in {partition}: {digests}"


# Transactions.


@check
def aborted_records_are_hidden(history, store):
    for value in values_in(all_readings(history)):
        if value in history.sends and store.outcome_of(value) == "aborted":
            yield f"{value} was read, although {history.sends[value].transaction} was aborted"


@check
def transactions_are_whole(history, store):
    stored_values = {}
    for value, send in history.sends.items():
        if send.transaction is not None and store.has(value):
            stored_values[send.transaction] = value
    for value, send in history.sends.items():
        if send.transaction in stored_values and store.lacks(value):
            yield f"{send.transaction} has stored {stored_values[send.transaction]}, but not {value}"


@check
def transactions_end(history, store):
    yield from history.incidents["open-transaction"]


# Consumers.


def steps_of(history, reading):
    """Returns each pair of consecutive offsets. A reader begins before offset 0, and a copier anywhere."""
    start = [-1] if history.roles.get(reading.worker) == "read" else []
    offsets = start + reading.offsets
    return zip(offsets, offsets[1:])


@check
def consumers_move_forward(history, store):
    for reading in history.readings:
        for previous, offset in steps_of(history, reading):
            if offset <= previous:
                yield f"{reading.worker} has received offset {offset} of {reading.partition} after {previous}"


@check
def consumers_skip_nothing(history, store):
    for reading in history.readings:
        if reading.partition not in history.final:
            continue
        stored_offsets = history.final[reading.partition].offsets
        for previous, offset in steps_of(history, reading):
            following = bisect.bisect_right(stored_offsets, previous)
            if following < len(stored_offsets) and stored_offsets[following] < offset:
                yield f"{reading.worker} has skipped offset {stored_offsets[following]} of {reading.partition}"


@check
def readers_reach_the_end(history, store):
    reached = {(reading.worker, reading.partition): max(reading.offsets) for reading in history.readings}
    readers = [worker for worker, role in history.roles.items() if role == "read"]
    for reader in readers:
        for partition, final in history.final.items():
            if reached.get((reader, partition), -1) < final.offsets[-1]:
                yield f"{reader} has never received offset {final.offsets[-1]} of {partition}"


# Offsets that nodes report.


def regressions(history, kind, promised=None):
    """Yields each answer that is below an offset which was known before its question.

    `promised` has further lower bounds for each partition, as pairs of a time and an offset.
    """
    for (probed_kind, partition), probes in history.probes.items():
        if probed_kind != kind:
            continue
        bounds = [(probe.answered_at, probe.offset) for probe in probes]
        if promised:
            bounds += promised[partition]
        upcoming = collections.deque(sorted(bounds))
        highest = -1
        for probe in sorted(probes, key=lambda probe: probe.asked_at):
            while upcoming and upcoming[0][0] < probe.asked_at:
                _, offset = upcoming.popleft()
                highest = max(highest, offset)
            if probe.offset < highest:
                yield f"the {kind} offset of {partition} was {highest}, and {probe.offset} at time {probe.asked_at:.1f}"


@check
def end_offsets_never_fall(history, store):
    promised = collections.defaultdict(list)
    for value, acknowledgement in history.acknowledgements.items():
        if acknowledgement.offset is not None:
            promised[history.sends[value].partition].append((acknowledgement.time, acknowledgement.offset + 1))
    yield from regressions(history, "end", promised)


@check
def stable_offsets_never_fall(history, store):
    yield from regressions(history, "stable")


@check
def committed_offsets_never_fall(history, store):
    yield from regressions(history, "committed")


# Copies: exactly once, from the input to the output.


def copy_counts(store):
    """Returns the number of stored copies of each value."""
    sources = (topics.source_of(value) for value in store.offsets)
    return collections.Counter(source for source in sources if source is not None)


@check
def nothing_is_copied_twice(history, store):
    for source, count in copy_counts(store).items():
        if count > 1:
            yield f"{source} was copied {count} times"


@check
def copies_have_a_source(history, store):
    for source in copy_counts(store):
        if not store.has(source):
            yield f"{source} was copied, and is not stored"


@check
def all_input_is_copied(history, store):
    if "copy" not in history.roles.values():
        return
    counts = copy_counts(store)
    for partition, final in history.final.items():
        if topics.topic_of(partition) != topics.INPUT:
            continue
        for offset, value in final.records():
            if value not in counts:
                yield f"{value} at offset {offset} of {partition} was never copied"


# The run itself. Without these checks, a run in which nothing works would pass.


@check
def workers_recover(history, store):
    for worker, role in history.roles.items():
        event = SUCCESS_EVENTS[role]
        last_time = history.last_times.get((worker, event))
        if last_time is None or last_time < history.healed_at:
            yield f'{worker} has no event "{event}" after the last fault'


@check
def workers_keep_running(history, store):
    yield from history.incidents["worker-ended"]


@check
def nodes_keep_running(history, store):
    yield from history.incidents["node-ended"]


@check
def nodes_become_ready(history, store):
    yield from history.incidents["not-ready"]


@check
def every_replica_is_readable(history, store):
    yield from history.incidents["unreadable"]


@check
def run_has_evidence(history, store):
    roles = set(history.roles.values())
    evidence = {
        "fault while all workers were busy": history.faults["busy"],
        "stored record": store.offsets,
        "digest of a replica": history.digests,
    }
    if "transact" in roles:
        evidence["aborted transaction"] = "aborted" in history.outcomes.values()
        committed = (value for value in history.sends if store.outcome_of(value) == "committed")
        evidence["record that was compacted away"] = any(store.is_compacted_away(value) for value in committed)
    if "probe" in roles:
        answered = {kind for (kind, _), probes in history.probes.items() if any(probe.offset > 0 for probe in probes)}
        evidence["end offset"] = "end" in answered
        evidence["stable offset"] = "stable" in answered
        evidence["committed offset"] = "committed" in answered or "copy" not in roles
    for subject, is_present in evidence.items():
        if not is_present:
            yield f"the history has no {subject}"
