"""Records page views, as a web server would. Usage: track.py USER:PAGE…"""

import json
import sys

from confluent_kafka import Producer

producer = Producer({
    "bootstrap.servers": "127.0.0.1:9092,127.0.0.1:9093,127.0.0.1:9094",
    # A retried batch is stored once, and in its place.
    "enable.idempotence": True,
    # Chooses the same partition for a key as the Java client and `quipu append` do.
    "partitioner": "murmur2_random",
    # Waits a moment for further views, so that they share a batch.
    "linger.ms": 20,
    "compression.type": "lz4",
})


def report(error, message):
    if error:
        print(f"a view of {message.key().decode()} may be lost: {error}", file=sys.stderr)
    else:
        print(f"{message.key().decode()}: partition {message.partition()}, offset {message.offset()}")


for view in sys.argv[1:]:
    user, page = view.split(":", 1)
    # This only queues the record, so the visitor does not wait for the cluster.
    producer.produce("page-views", key=user, value=json.dumps({"page": page}), on_delivery=report)
    # Calls `report` for the records that were answered meanwhile.
    producer.poll(0)

# Records that are still queued when the process ends would be lost.
producer.flush()
