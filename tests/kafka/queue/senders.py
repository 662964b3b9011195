"""The producers of a worker with librdkafka."""

import time

from confluent_kafka import KafkaError, KafkaException, Producer

import topics
from history import ABSENT

# Longest time for one call of the client, in seconds.
CALL_TIMEOUT = 10
# The binding raises a fatal error bare, or inside a SystemError if further callbacks follow it.
CLIENT_ERRORS = (KafkaException, KafkaError, SystemError)


class Sender:
    """A producer that records its sends and their outcomes."""

    def __init__(self, worker, settings):
        self.worker = worker
        self.settings = {**worker.client_settings(), "linger.ms": 2, "request.timeout.ms": 5_000, **settings}
        self.transaction = ABSENT
        self.open_producer()

    def open_producer(self):
        self.name = self.worker.unique_name()
        self.producer = Producer(self.settings)

    def send(self, topic, index, key=None, source=None):
        value = self.worker.unique_name()
        if source is not None:
            value += topics.COPY_MARK + source
        padding = "x" * self.worker.chance.randint(0, int(self.worker.settings["padding"]))
        self.worker.record("send", value, topics.partition_name(topic, index), key or ABSENT, self.transaction, self.name)
        self.producer.produce(topic, f"{value} {padding}", key, partition=index, on_delivery=self.on_delivery)

    def on_delivery(self, error, message):
        if error:
            self.worker.record("error", error.name())
            return
        has_offset = message.offset() is not None and message.offset() >= 0
        self.worker.record("acknowledged", topics.value_in(message.value()), message.offset() if has_offset else ABSENT)


class TransactionalSender(Sender):
    """A sender that replaces its producer if that is fenced, or has another fatal error."""

    def __init__(self, worker, transactional_id):
        super().__init__(worker, {"transactional.id": transactional_id, "transaction.timeout.ms": 15_000})

    def open_producer(self):
        while True:
            super().open_producer()
            try:
                return self.retry(self.producer.init_transactions)
            except CLIENT_ERRORS as error:
                self.worker.record("error", error)
                time.sleep(0.5)

    def run_transaction(self, fill, commits):
        """Calls `fill` with this sender inside a transaction. Returns true if that is known to be committed."""
        self.transaction = self.worker.unique_name()
        try:
            self.producer.begin_transaction()
            fill(self)
            if commits:
                self.worker.record("committing", self.transaction)
                self.retry(self.producer.commit_transaction)
                self.worker.record("committed", self.transaction)
                return True
            # Most aborts find their records in the log, and the others overtake them.
            if self.worker.chance.random() < 0.8:
                self.producer.flush(CALL_TIMEOUT)
        except CLIENT_ERRORS as error:
            self.worker.record("error", error)
        self.abort()
        return False

    def abort(self):
        try:
            self.retry(self.producer.abort_transaction)
            self.worker.record("aborted", self.transaction)
        except CLIENT_ERRORS as error:
            self.worker.record("error", error)
            self.open_producer()

    def retry(self, call, *arguments):
        while True:
            try:
                return call(*arguments, CALL_TIMEOUT)
            except KafkaException as error:
                # An abort conflicts for ever with a commit that has ended in a fatal error.
                if not error.args[0].retriable() or error.args[0].code() == KafkaError._CONFLICT:
                    raise
                self.worker.record("error", error)
                time.sleep(0.1)
