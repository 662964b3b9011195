"""Appends one order for each argument of the form CUSTOMER:ITEM."""

import sys

from confluent_kafka import KafkaException, Producer

SETTINGS = {
    "bootstrap.servers": "127.0.0.1:9092,127.0.0.1:9093,127.0.0.1:9094",
    # Without this, a record that the client sends again after a failure can be stored twice.
    "enable.idempotence": True,
    # Chooses the same partition for a key as Kafka's Java client and Quipu's own clients.
    "partitioner": "murmur2_random",
}


def report(error, record):
    """Is called once a record is durable, or has failed for good."""
    if error:
        raise KafkaException(error)
    order = f"{record.key().decode()}:{record.value().decode()}"
    print(f"stored {order} in partition {record.partition()} at offset {record.offset()}")


producer = Producer(SETTINGS)
for order in sys.argv[1:]:
    customer, item = order.split(":", 1)
    # Records with the same key go to the same partition, and so stay in order.
    producer.produce("orders", key=customer, value=item, on_delivery=report)

# `produce` only queues a record. `flush` waits until each one is reported.
producer.flush()
