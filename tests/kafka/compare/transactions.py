"""Steps of two transactional producers, in version 1 or 2 of the protocol. Some are those of a zombie."""

import batches
import offsets
import records
from client import TRANSACTION, errors_in

TIMEOUT_MS = 120_000


class Version:
    """The versions of the requests that differ."""

    def __init__(self, number):
        self.adds_explicitly = number == 1
        self.produce = 10 + number
        self.end = 3 + number
        self.commit = 3 + number


def use_version(number):
    def step(client, _chance):
        client.state["version"] = Version(number)

    return step


class Sender:
    """One of the producers in one step. Now and then it has the epoch before its present one."""

    def __init__(self, client, chance):
        self.client = client
        self.id = f"{client.name}-{chance.randrange(2)}"
        self.place = (TRANSACTION, self.id)
        self.version = client.state["version"]
        if self.id not in client.state:
            self.init(5, TIMEOUT_MS)
        self.producer = client.state[self.id]
        issued = client.epochs[self.producer.id]
        self.is_zombie = chance.random() < 0.1 and len(issued) > 1
        self.epoch = issued[-2] if self.is_zombie else issued[-1]
        if self.is_zombie:
            client.situation = "under the previous epoch"
        self.fields = {"TransactionalId": self.id, "ProducerId": self.producer.id, "ProducerEpoch": self.epoch}

    def init(self, version, timeout_ms, **fields):
        message = {**fields, "TransactionalId": self.id, "TransactionTimeoutMs": timeout_ms}
        answer = self.client.call(self.place, "InitProducerId", version, **message)
        if not errors_in(answer):
            self.on_issued(answer["ProducerId"], answer["ProducerEpoch"])

    def on_issued(self, producer_id, epoch):
        issued = self.client.epochs.setdefault(producer_id, [])
        if epoch not in issued:
            issued.append(epoch)
            self.client.state[self.id] = records.Producer(producer_id, epoch)

    def state(self):
        answer = self.client.call_quietly(self.place, "DescribeTransactions", 0, TransactionalIds=[self.id])
        return answer["TransactionStates"][0]["TransactionState"]

    def await_markers(self):
        self.client.await_true(lambda: not self.state().startswith("Prepare"), "the markers")


def init(client, chance):
    sender = Sender(client, chance)
    timeout_ms = chance.choices([TIMEOUT_MS, 0, 100_000_000], [18, 1, 1])[0]
    sender.init(chance.randint(3, 5), timeout_ms, **chance.choice([{}, sender.fields]))
    sender.await_markers()
    client.note("InitProducerId", None, {}, {"IsOngoing": sender.state() == "Ongoing"})


def produce(client, chance):
    """A partition that is added always gets a record. Otherwise only Kafka would write a marker, and all offsets would differ."""
    sender, partition = Sender(client, chance), chance.randrange(records.PARTITIONS)
    producer = sender.producer
    if sender.version.adds_explicitly and chance.random() < 0.9:
        fields = {f"V3AndBelow{name}": value for name, value in sender.fields.items()}
        topics = [{"Name": client.name, "Partitions": chance.choices([[partition], [partition, 7]], [19, 1])[0]}]
        added = client.call(sender.place, "AddPartitionsToTxn", chance.randint(1, 3), V3AndBelowTopics=topics, **fields)
        if not errors_in(added) and partition in producer.ended and chance.random() < 0.1:
            return reuse_sequences(client, sender, partition)
    times, sequence = records.timestamps(client, chance), producer.sequences.get(partition, 0)
    batch = batches.build(times, (producer.id, sender.epoch, sequence), is_transactional=True)
    for _ in range(chance.choices([1, 2], [4, 1])[0]):
        if records.send(client, sender.version.produce, partition, batch, transactional_id=sender.id):
            producer.sequences[partition] = sequence + len(times)
            producer.stored[partition] = [batch]
            producer.ended.discard(partition)


def reuse_sequences(client, sender, partition):
    """After an abort, librdkafka gives new records the sequences of those that had no answer."""
    client.situation = "with the sequences of an ended transaction"
    records.send(client, sender.version.produce, partition, sender.producer.stored[partition][-1], transactional_id=sender.id)


def send_offsets(client, chance):
    sender = Sender(client, chance)
    if sender.version.adds_explicitly and chance.random() < 0.9:
        client.call(sender.place, "AddOffsetsToTxn", chance.randint(1, 4), GroupId=client.name, **sender.fields)
        # Quipu closes a connection that is idle for 2 s after this request: see docs/reference/limits/transactions.md.
        client.disconnect(sender.place)
    topics = offsets.some_offsets(client, chance)
    client.call(offsets.place(client), "TxnOffsetCommit", sender.version.commit, GroupId=client.name, Topics=topics, **sender.fields)


def end(client, chance):
    sender = Sender(client, chance)
    commits = chance.random() < 0.65
    if not sender.is_zombie and not commits and sender.state() != "Ongoing":
        client.situation = "that aborts no transaction"
    answer = client.call(sender.place, "EndTxn", sender.version.end, Committed=commits, **sender.fields)
    if not errors_in(answer) and not sender.is_zombie:
        sender.producer.ended.update(sender.producer.stored)
    if not errors_in(answer) and "ProducerEpoch" in answer:
        sender.on_issued(answer["ProducerId"], answer["ProducerEpoch"])
    sender.await_markers()


def describe(client, chance):
    transactional_id = f"{client.name}-{chance.randrange(2)}"
    answer = client.call((TRANSACTION, transactional_id), "DescribeTransactions", 0, TransactionalIds=[transactional_id])
    described = answer["TransactionStates"][0]
    described["__consumer_offsets"] = any(topic["Topic"] == "__consumer_offsets" for topic in described["Topics"])
    described["Topics"] = [topic for topic in described["Topics"] if topic["Topic"] != "__consumer_offsets"]
