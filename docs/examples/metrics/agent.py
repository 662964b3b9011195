"""Sends this machine's load average five times a second. Usage: agent.py HOST"""

import os
import sys
import time

from confluent_kafka import Producer

host = sys.argv[1]
producer = Producer({
    "bootstrap.servers": "127.0.0.1:9092,127.0.0.1:9093,127.0.0.1:9094",
    # A sample that is stored twice would distort the mean.
    "enable.idempotence": True,
    # Chooses the same partition for a key as the Java client and `quipu append` do.
    "partitioner": "murmur2_random",
})


def report_failure(error, _):
    if error:
        print(f"a sample may be lost: {error}", file=sys.stderr)


print(f"sending samples of {host}", flush=True)
try:
    while True:
        load = os.getloadavg()[0]
        # The key names the series, so that all its samples are in one partition.
        producer.produce("samples", key=f"{host}.load", value=f"{load:.2f}", on_delivery=report_failure)
        producer.poll(0)
        time.sleep(0.2)
except KeyboardInterrupt:
    producer.flush()
