"""Keeps a transaction open in two partitions, and tries to commit it once a file exists.

    open_transaction.py SETTINGS BROKERS TOPIC ID FILE

SETTINGS is a file with settings of librdkafka. Prints "open", and at the end "committed" or "refused".
"""

import sys
import time
from pathlib import Path

from confluent_kafka import KafkaException, Producer

SETTINGS, BROKERS, TOPIC, ID, FILE = sys.argv[1:]
PATIENCE = 60

settings = dict(line.split("=", 1) for line in Path(SETTINGS).read_text().splitlines())
producer = Producer({**settings, "bootstrap.servers": BROKERS, "transactional.id": ID, "transaction.timeout.ms": 600_000})
producer.init_transactions(PATIENCE)
producer.begin_transaction()
for partition in [0, 1]:
    producer.produce(TOPIC, ID, partition=partition)
producer.flush(PATIENCE)
print("open", flush=True)

while not Path(FILE).exists():
    time.sleep(0.1)
try:
    producer.commit_transaction(PATIENCE)
    print("committed")
except KafkaException:
    print("refused")
