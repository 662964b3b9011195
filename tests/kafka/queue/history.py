"""The history of a run: all that the workers and the driver have attempted and observed.

Each process appends to a file of its own, named `WORKER.PROCESS.history`. A line is `TIME EVENT FIELD...`, with the
seconds of the machine's monotonic clock. An attempt is written before it is made, so a kill cannot hide it.
Each method `on_EVENT` of `Parser` defines an event and its fields. A field without a value is `-`.
"""

import collections
import sys
import time
from dataclasses import dataclass, field

ABSENT = "-"
SUFFIX = ".history"


class Recorder:
    def __init__(self, folder, process):
        self.file = open(folder / f"{process}{SUFFIX}", "a", buffering=1)

    def record(self, event, *fields):
        words = " ".join(str(each) for each in fields).split()
        self.file.write(f"{time.monotonic():.6f} {event} {' '.join(words)}\n")


@dataclass(slots=True)
class Send:
    partition: str
    key: str
    # None for a record outside of transactions.
    transaction: str | None
    producer: str


@dataclass(slots=True)
class Acknowledgement:
    # None if the broker has reported a retry as a duplicate, without its offset.
    offset: int | None
    time: float


@dataclass(slots=True)
class Reading:
    """The records that one consumer has received from one partition, with no rebalance in between."""

    worker: str
    partition: str
    offsets: list = field(default_factory=list)
    values: list = field(default_factory=list)

    def add(self, offset, value):
        self.offsets.append(offset)
        self.values.append(value)

    def records(self):
        return zip(self.offsets, self.values)


@dataclass(slots=True)
class Probe:
    asked_at: float
    answered_at: float
    offset: int


class History:
    def __init__(self):
        # The role of each worker, by its name.
        self.roles = {}
        # The number of faults, by the activity of the workers before them.
        self.faults = collections.Counter()
        self.healed_at = None
        # Sends and acknowledgements by their values. The sends of a producer are in its order.
        self.sends = {}
        self.acknowledgements = {}
        # The outcome of each transaction that has one: "committed", "aborted" or "unknown".
        self.outcomes = {}
        self.readings = []
        # Lists of probes by the kind of offset and the partition.
        self.probes = collections.defaultdict(list)
        # The reading of each partition after the run.
        self.final = {}
        # The offset of the newest record in the final reading, by partition and key.
        self.newest_offsets = {}
        # The digest of each replica's records, by partition and node.
        self.digests = collections.defaultdict(dict)
        # Descriptions of the incidents that the driver has observed, by their kind.
        self.incidents = collections.defaultdict(list)
        # The number of each error of the clients. Errors are expected, and only help to explain an anomaly.
        self.errors = collections.Counter()
        # The time of the last event, by worker and event.
        self.last_times = {}


def sizes(folder):
    """Returns the present end of each file, for `load`."""
    return {path: path.stat().st_size for path in folder.glob(f"*{SUFFIX}")}


def load(folder, since=None):
    """Reads all events, or only those behind the `sizes` in `since`."""
    history = History()
    for path in sorted(folder.glob(f"*{SUFFIX}")):
        parser = Parser(history, worker=path.name.partition(".")[0])
        with open(path) as file:
            if since and since.get(path):
                # The size may have been measured in the middle of a line.
                file.seek(since[path] - 1)
                file.readline()
            for line in file:
                # A process may be writing its last line, or was killed while it did.
                if not line.endswith("\n"):
                    break
                parser.parse(line)
    return history


class Parser:
    """Adds the lines of one process to a history."""

    def __init__(self, history, worker):
        self.history = history
        self.worker = worker
        self.time = None
        self.asked_at = None
        self.readings = {}

    def parse(self, line):
        # A long run names each value several times. Interning keeps one copy of it.
        time_text, event, *fields = map(sys.intern, line.split())
        self.time = float(time_text)
        key = (self.worker, event)
        self.history.last_times[key] = max(self.time, self.history.last_times.get(key, self.time))
        getattr(self, f"on_{event}")(*fields)

    # Events of producers.

    def on_send(self, value, partition, key, transaction, producer):
        transaction = None if transaction == ABSENT else transaction
        self.history.sends[value] = Send(partition, key, transaction, producer)

    def on_acknowledged(self, value, offset):
        offset = None if offset == ABSENT else int(offset)
        self.history.acknowledgements[value] = Acknowledgement(offset, self.time)

    def on_committing(self, transaction):
        self.history.outcomes[transaction] = "unknown"

    def on_committed(self, transaction):
        self.history.outcomes[transaction] = "committed"

    def on_aborted(self, transaction):
        self.history.outcomes[transaction] = "aborted"

    def on_finished(self):
        """The worker sends no more records."""

    def on_error(self, *words):
        self.history.errors[self.worker, " ".join(words)] += 1

    # Events of consumers and probes.

    def on_received(self, value, partition, offset):
        if partition not in self.readings:
            self.readings[partition] = Reading(self.worker, partition)
            self.history.readings.append(self.readings[partition])
        self.readings[partition].add(int(offset), value)

    def on_rebalance(self):
        """The consumer may continue at other offsets."""
        self.readings = {}

    def on_ask(self):
        self.asked_at = self.time

    def on_answer(self, kind, partition, offset):
        """A node has answered the last `ask`. `kind` is "end", "stable" or "committed"."""
        self.history.probes[kind, partition].append(Probe(self.asked_at, self.time, int(offset)))

    # Events of the driver.

    def on_worker(self, name, role):
        self.history.roles[name] = role

    def on_fault(self, name, activity):
        """`activity` is "busy" if each worker has succeeded since the previous fault, and "stalled" otherwise."""
        self.history.faults[activity] += 1

    def on_healed(self):
        self.history.healed_at = self.time

    def on_incident(self, kind, *words):
        self.history.incidents[kind].append(" ".join(words))

    def on_final(self, value, partition, offset, key):
        if partition not in self.history.final:
            self.history.final[partition] = Reading(self.worker, partition)
        self.history.final[partition].add(int(offset), value)
        if key != ABSENT:
            self.history.newest_offsets[partition, key] = int(offset)

    def on_replica(self, partition, node, digest):
        self.history.digests[partition][node] = digest
