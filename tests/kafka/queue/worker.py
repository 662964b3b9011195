"""One worker with librdkafka, which speaks version 1 of the transaction protocol. Worker.java is its twin.

workers.py starts it, with arguments of the form NAME=VALUE. Each role is a method of `Worker`, and never returns.
"""

import itertools
import logging
import pathlib
import random
import sys
import time

from confluent_kafka import Consumer, TopicPartition

import topics
from history import Recorder
from member import Member
from probes import Probes
from senders import CLIENT_ERRORS, Sender, TransactionalSender

# Short timeouts let a client leave a silent node while the fault still lasts.
CONNECTION = {
    "socket.timeout.ms": 6_000,
    "socket.connection.setup.timeout.ms": 3_000,
    "reconnect.backoff.max.ms": 1_000,
    "topic.metadata.refresh.interval.ms": 5_000,
}
# Times in seconds.
TRANSACTION_INTERVAL = 0.05
PROBE_INTERVAL = 0.03
# A producer pauses while it has this many records without an outcome.
MAX_UNACKNOWLEDGED = 1_000
MAX_PARTITIONS_IN_A_PROBE = 12


class Worker:
    def __init__(self, settings):
        self.settings = settings
        self.name = settings["worker"]
        self.process = settings["process"]
        self.folder = pathlib.Path(settings["folder"])
        self.partitions = int(settings["partitions"])
        self.mistake = settings["mistake"]
        self.chance = random.Random(settings["seed"])
        self.record = Recorder(self.folder, self.process).record
        self.numbers = itertools.count()

    # The roles.

    def produce(self):
        """Sends records to the input with an idempotent producer."""
        while self.may_send():
            sender = Sender(self, {"enable.idempotence": self.mistake != "no-idempotence", "message.timeout.ms": 90_000})
            try:
                self.produce_with(sender)
            except CLIENT_ERRORS as error:
                self.record("error", error)
        self.finish()

    def produce_with(self, sender):
        interval = 1 / int(self.settings["rate"])
        due_at = time.monotonic()
        while self.may_send():
            if len(sender.producer) < MAX_UNACKNOWLEDGED:
                sender.send(topics.INPUT, self.chance.randrange(self.partitions))
            sender.producer.poll(0)
            due_at += interval
            time.sleep(max(0, due_at - time.monotonic()))
        sender.producer.flush()

    def transact(self):
        """Sends transactions to the input and to the compacted topic, and aborts a fifth of them."""
        sender = TransactionalSender(self, transactional_id=self.name)
        while self.may_send():
            sender.run_transaction(self.send_some_records, commits=self.chance.random() < 0.8)
            time.sleep(TRANSACTION_INTERVAL)
        self.finish()

    def send_some_records(self, sender):
        for _ in range(self.chance.randint(1, 4)):
            sender.send(topics.INPUT, self.chance.randrange(self.partitions))
        for _ in range(self.chance.randint(0, 3)):
            # A few keys are frequent, and most are rare.
            key = f"k{int(self.chance.paretovariate(0.4))}"
            sender.send(topics.KEYED, self.chance.randrange(topics.KEYED_PARTITIONS), key=key)

    def copy(self):
        """Copies the input to the output exactly once. It uses the producers of a pool in turn, as Spring does."""
        senders = [TransactionalSender(self, f"{self.name}-{number}") for number in range(int(self.settings["pool"]))]
        pool = itertools.cycle(senders)
        while True:
            # An abort does not rewind a consumer (KAFKA-17582). A new one begins at the committed offsets.
            member = Member(self)
            try:
                while member.is_usable:
                    member.copy_next_records(pool)
            except CLIENT_ERRORS as error:
                self.record("error", error)
            member.consumer.close()

    def read(self):
        """Reads all partitions from their start."""
        consumer = self.new_consumer({"group.id": self.name, "auto.offset.reset": "error"})
        counts = topics.partition_counts(self.partitions)
        consumer.assign([TopicPartition(topic, index, 0) for topic in counts for index in range(counts[topic])])
        while True:
            for message in consumer.consume(2_000, 0.2):
                self.record_message(message)

    def probe(self):
        """Asks any node for offsets of the input, whether it leads or not."""
        probes = Probes(pathlib.Path(self.settings["jars"]), self.settings["brokers"], timeout=1)
        while True:
            broker = self.chance.choice(probes.brokers)
            indexes = self.chance.sample(range(self.partitions), min(self.partitions, MAX_PARTITIONS_IN_A_PROBE))
            for kind in (self.chance.choice(["end", "stable"]), "committed"):
                self.record("ask")
                for partition, offset in probes.offsets(broker, kind, topics.INPUT, indexes).items():
                    self.record("answer", kind, partition, offset)
            time.sleep(PROBE_INTERVAL)

    # The parts that several roles use.

    def unique_name(self):
        return f"{self.process}.{next(self.numbers)}"

    def may_send(self):
        return not (self.folder / "stop-sending").exists()

    def finish(self):
        self.record("finished")
        while True:
            time.sleep(60)

    def client_settings(self):
        settings = {**CONNECTION, "bootstrap.servers": self.settings["brokers"], "logger": logging.getLogger()}
        if self.settings["trace"]:
            settings["debug"] = self.settings["trace"]
        return settings

    def new_consumer(self, settings):
        isolation = "read_uncommitted" if self.mistake == "uncommitted" else "read_committed"
        return Consumer({**self.client_settings(), "enable.auto.commit": False, "isolation.level": isolation, **settings})

    def record_message(self, message):
        if message.error():
            self.record("error", message.error())
            return
        partition = topics.partition_name(message.topic(), message.partition())
        self.record("received", topics.value_in(message.value()), partition, message.offset())


def add_history_time(entry):
    entry.history_time = time.monotonic()
    return True


if __name__ == "__main__":
    logging.basicConfig(level=logging.DEBUG, format="%(history_time).3f %(message)s")
    logging.getLogger().addFilter(add_history_time)
    arguments = dict(argument.split("=", 1) for argument in sys.argv[1:])
    getattr(Worker(arguments), arguments["role"])()
