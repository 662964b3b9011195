"""Reduces the samples of each series to one summary for each window of time. Usage: summarize.py SECONDS"""

import json
import statistics
import sys
import time
from collections import defaultdict

from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition

NODES = "127.0.0.1:9092,127.0.0.1:9093,127.0.0.1:9094"


class Window:
    """The samples that one partition has received in one span of time."""

    def __init__(self, start_ms):
        self.start_ms = start_ms
        self.samples = defaultdict(list)


# ANCHOR: windows
def summarize(consumer, producer, window_ms):
    # The open window of each partition.
    windows = {}
    # After a rebalance, each partition is read from its committed offset, which is the start of a window.
    consumer.subscribe(["samples"], on_assign=lambda *_: windows.clear())
    while True:
        message = consumer.poll(0.5)
        if message is None:
            continue
        if message.error():
            print(message.error(), file=sys.stderr)
            continue
        partition = message.partition()
        _, timestamp_ms = message.timestamp()
        start_ms = timestamp_ms - timestamp_ms % window_ms

        window = windows.setdefault(partition, Window(start_ms))
        if start_ms > window.start_ms:
            # This sample begins a new window, so the previous one is complete.
            publish(producer, window)
            # Commit only after the summaries are stored. A restart then reads the new window from its first sample.
            consumer.commit(offsets=[TopicPartition("samples", partition, message.offset())])
            window = windows[partition] = Window(start_ms)
        window.samples[message.key().decode()].append(float(message.value()))
# ANCHOR_END: windows


def publish(producer, window):
    """Stores the summaries of a window, and waits until they are acknowledged."""
    start = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(window.start_ms // 1000))
    for series, values in window.samples.items():
        summary = {"start": start, "count": len(values), "mean": round(statistics.fmean(values), 2), "max": max(values)}
        producer.produce("summaries", key=series, value=json.dumps(summary), on_delivery=raise_on_failure)
        print(series, json.dumps(summary), flush=True)
    producer.flush()


def raise_on_failure(error, _):
    if error:
        raise KafkaException(error)


def main(window_seconds):
    producer = Producer({"bootstrap.servers": NODES, "enable.idempotence": True, "partitioner": "murmur2_random"})
    consumer = Consumer({
        "bootstrap.servers": NODES,
        "group.id": "summarizers",
        "auto.offset.reset": "earliest",
        "enable.auto.commit": False,
    })
    try:
        summarize(consumer, producer, int(window_seconds) * 1000)
    except KeyboardInterrupt:
        pass
    finally:
        consumer.close()


if __name__ == "__main__":
    main(*sys.argv[1:])
