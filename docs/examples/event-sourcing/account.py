"""A bank account whose only storage is a log of events. Usage: account.py LOG [deposit|withdraw AMOUNT COMMAND_ID]"""

import json
import sys
from dataclasses import dataclass, field

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, KafkaException, Producer, TopicPartition

NODES = "127.0.0.1:9092,127.0.0.1:9093,127.0.0.1:9094"
MAX_ATTEMPTS = 5
READ_TIMEOUT_SECONDS = 30


# ANCHOR: state
@dataclass
class Account:
    balance: int = 0
    # Ids of the commands that have caused the events.
    commands: set = field(default_factory=set)
    # Offset that the next event will get. It is the version of this state.
    end: int = 0

    def apply(self, offset, event):
        self.balance += event["amount"] if event["type"] == "deposited" else -event["amount"]
        self.commands.add(event["command"])
        self.end = offset + 1
# ANCHOR_END: state


def load(log):
    """Rebuilds the account from all its events."""
    # The client insists on a group id, although this consumer joins no group and commits nothing.
    settings = {"bootstrap.servers": NODES, "group.id": "unused", "enable.auto.commit": False}
    consumer = Consumer({**settings, "enable.partition.eof": True, "fetch.wait.max.ms": 10})
    consumer.assign([TopicPartition(log, 0, OFFSET_BEGINNING)])
    account = Account()
    try:
        while True:
            message = consumer.poll(READ_TIMEOUT_SECONDS)
            if message is None:
                raise TimeoutError(f"cannot read {log}")
            if message.error() is None:
                account.apply(message.offset(), json.loads(message.value()))
            elif message.error().code() == KafkaError._PARTITION_EOF:
                return account
            else:
                raise KafkaException(message.error())
    finally:
        consumer.close()


# ANCHOR: append
def append_at(producer, log, offset, event):
    """Appends the event only if it gets this offset. Returns None if it is stored, and otherwise the error."""
    errors = []
    producer.produce(
        log,
        json.dumps(event),
        headers={"quipu.expected-offset": str(offset)},
        on_delivery=lambda error, _: errors.append(error),
    )
    producer.flush()
    return errors[0]
# ANCHOR_END: append


# ANCHOR: execute
def execute(log, action, amount, command_id):
    producer = Producer({"bootstrap.servers": NODES, "enable.idempotence": True})
    for _ in range(MAX_ATTEMPTS):
        account = load(log)
        # An earlier attempt may be stored although its answer was lost.
        if command_id in account.commands:
            return f"{command_id} was executed before"
        event = decide(account, action, amount, command_id)
        error = append_at(producer, log, account.end, event)
        if error is None:
            return f"{event['type']} {amount} at offset {account.end}"
        print(f"no success at offset {account.end} ({error.name()}): reading the account again", flush=True)
    sys.exit(f"giving up: repeat {command_id} later")


def decide(account, action, amount, command_id):
    """Checks a command against the rules of the business, and returns its event."""
    if action == "deposit":
        return {"type": "deposited", "amount": amount, "command": command_id}
    if amount > account.balance:
        sys.exit(f"refused: the balance is only {account.balance}")
    print(f"the balance is {account.balance}. Withdraw {amount}?", flush=True)
    if input() != "yes":
        sys.exit("cancelled")
    return {"type": "withdrawn", "amount": amount, "command": command_id}
# ANCHOR_END: execute


if __name__ == "__main__":
    match sys.argv[1:]:
        case [log]:
            account = load(log)
            print(f"the balance is {account.balance} after {account.end} events")
        case [log, "deposit" | "withdraw" as action, amount, command_id] if amount.isdigit():
            print(execute(log, action, int(amount), command_id))
        case _:
            sys.exit(__doc__)
