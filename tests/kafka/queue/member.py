"""The consumer of a copier with librdkafka."""

import time

from confluent_kafka import KafkaError, TopicPartition

import topics

CLASSIC_GROUP = {"session.timeout.ms": 6_000, "heartbeat.interval.ms": 1_000, "partition.assignment.strategy": "range"}
MAX_RECORDS_IN_A_COPY = 1_000
# A copier spends most of its time between its offsets and its commit, so that most faults strike there.
SECONDS_BEFORE_COMMIT = 0.1


class Member:
    """A consumer in the group of the copiers."""

    def __init__(self, worker):
        self.worker = worker
        self.is_usable = True
        self.commits_separately = worker.mistake == "plain-offsets"
        # The messages that were received, and are not yet part of a transaction.
        self.messages = []
        protocols = {
            "classic": CLASSIC_GROUP,
            "cooperative": {**CLASSIC_GROUP, "partition.assignment.strategy": "cooperative-sticky"},
            "static": {**CLASSIC_GROUP, "group.instance.id": worker.name},
            "consumer": {"group.protocol": "consumer"},
        }
        settings = {
            "group.id": topics.COPIERS_GROUP,
            "auto.offset.reset": "earliest",
            "max.poll.interval.ms": 20_000,
            "enable.auto.commit": self.commits_separately,
            **protocols[worker.settings["group"]],
        }
        self.consumer = worker.new_consumer(settings)
        worker.record("rebalance")
        self.consumer.subscribe([topics.INPUT], on_assign=self.on_rebalance, on_revoke=self.on_rebalance, on_lost=self.on_rebalance)

    def on_rebalance(self, consumer, partitions):
        self.worker.record("rebalance")
        moved = {partition.partition for partition in partitions}
        self.messages = [message for message in self.messages if message.partition() not in moved]

    def copy_next_records(self, pool):
        while len(self.messages) < MAX_RECORDS_IN_A_COPY:
            message = self.consumer.poll(0 if self.messages else 0.3)
            if message is None:
                break
            self.worker.record_message(message)
            if not message.error():
                self.messages.append(message)
            elif message.error().code() == KafkaError._FATAL or message.error().fatal():
                self.is_usable = False
                return
        if not self.messages:
            return
        # The position of the consumer is right only if the transaction has committed.
        self.is_usable = next(pool).run_transaction(self.send_copies, commits=self.worker.chance.random() < 0.995)
        self.messages = []

    def send_copies(self, sender):
        next_offsets = {}
        for message in self.messages:
            sender.send(topics.OUTPUT, message.partition(), source=topics.value_in(message.value()))
            next_offsets[message.partition()] = message.offset() + 1
        if not self.commits_separately:
            offsets = [TopicPartition(topics.INPUT, index, offset) for index, offset in next_offsets.items()]
            sender.retry(sender.producer.send_offsets_to_transaction, offsets, self.consumer.consumer_group_metadata())
        time.sleep(SECONDS_BEFORE_COMMIT)
