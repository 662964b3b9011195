"""Sends what librdkafka sends after it has aborted a transaction whose batch had no answer.

    reused_sequences.py JAR HOST:PORT

The batch of the next transaction has the sequences of the aborted one. It has to be refused, and a true retry must not be.
"""

import pathlib
import sys

sys.path.append(str(pathlib.Path(__file__).parent.parent / "compare"))
import batches  # noqa: E402
import records  # noqa: E402
from client import TRANSACTION, Client, errors_in  # noqa: E402
from wire import Codec  # noqa: E402

REFUSED = ["UNKNOWN_PRODUCER_ID"]
STORED = []


class Producer:
    """Has a topic of its own, and uses version 1 of the protocol."""

    def __init__(self, name):
        host, _, port = sys.argv[2].rpartition(":")
        self.name = name
        self.client = Client(Codec(sys.argv[1]), (host, int(port)), name, epoch_ms=0, quiet=1)
        records.create_topic(self.client)
        issued = self.coordinate("InitProducerId", TransactionalId=name, TransactionTimeoutMs=60_000)
        self.id, self.epoch = issued["ProducerId"], issued["ProducerEpoch"]
        self.fields = {"TransactionalId": name, "ProducerId": self.id, "ProducerEpoch": self.epoch}

    def coordinate(self, api, **message):
        answer = self.client.call((TRANSACTION, self.name), api, 3, **message)
        assert not errors_in(answer), f"{api}: {answer}"
        return answer

    def begin(self):
        fields = {f"V3AndBelow{name}": value for name, value in self.fields.items()}
        self.coordinate("AddPartitionsToTxn", V3AndBelowTopics=[{"Name": self.name, "Partitions": [0]}], **fields)

    def abort(self):
        self.coordinate("EndTxn", Committed=False, **self.fields)

    def sends(self, value, expected, count=1, timestamp=1, sequence=0, is_damaged=False):
        batch = batches.build([timestamp] * count, (self.id, self.epoch, sequence), is_transactional=True, value=value)
        if is_damaged:
            batch = batch[:-1] + b"\1"
        records.send(self.client, 11, 0, batch, transactional_id=self.name)
        errors = errors_in(self.client.history[-1].answer)
        assert list(errors) == expected, f"{self.name}: {value} got {errors} instead of {expected}"


for name, count in [("same-length", 2), ("shorter", 1), ("longer", 3)]:
    producer = Producer(name)
    producer.begin()
    producer.sends(b"aborted", STORED, count=2)
    producer.abort()
    producer.begin()
    producer.sends(b"next", REFUSED, count=count)

producer = Producer("delayed")
producer.begin()
producer.abort()
producer.begin()
producer.sends(b"delayed past its abort", STORED)
producer.sends(b"next", REFUSED)

# librdkafka takes the confirmation of a later batch for that of all earlier ones.
producer = Producer("overtaken")
producer.begin()
producer.sends(b"aborted", STORED)
producer.abort()
producer.begin()
producer.sends(b"next", ["CORRUPT_MESSAGE"], is_damaged=True)
producer.sends(b"behind it", ["REQUEST_TIMED_OUT"], sequence=1)
producer.sends(b"next", REFUSED)

producer = Producer("retried")
producer.begin()
producer.sends(b"once", STORED)
producer.sends(b"once", STORED)
producer.sends(b"once", STORED, timestamp=2)
