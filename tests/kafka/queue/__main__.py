"""Uses a cluster as a queue while faults strike it, and then checks that each record was processed exactly once.

The workload follows Jepsen's tests of Redpanda and Bufstream. Workers produce, run transactions, copy records from one
topic to another, and read, with librdkafka and with Java. Each writes a history of its attempts and observations.
The exit code is 0 only if all checks of that history pass.

The files in tests/kafka/queue, in the order in which to read them:

  topics.py    the topics, and the flow of records     nemesis.py   the faults
  worker.py    the roles of the workers                ending.py    the final reading
  history.py   the events that they record             checks.py    the promises
"""

import collections
import pathlib
import re
import shutil
import signal
import sys
import tempfile

from confluent_kafka.admin import AdminClient, NewTopic

import checks
import ending
import history
import nemesis
import network
import options as command_line
import topics
from cluster import REPLICAS, Cluster
from mistakes import MISTAKES
from workers import Workers

# With these settings, the topic is compacted again and again.
COMPACTION = {"cleanup.policy": "compact", "max.compaction.lag.ms": "1500", "segment.ms": "1500", "min.cleanable.dirty.ratio": "0.01"}
MAX_ERRORS_SHOWN = 10
MAX_ANOMALIES_SHOWN = 3


def main():
    options = command_line.parse(__doc__)
    sys.stdout.reconfigure(line_buffering=True)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    network.set_up()
    if options.self_test:
        return checks_notice_all_mistakes(options)
    if options.mistake:
        options = command_line.with_mistake(options, options.mistake)
    folder = new_folder()
    anomalies = run(options, folder)
    close_folder(folder, keeps=bool(anomalies) or options.keep)
    print("The run has FAILED." if anomalies else "The run has passed.")
    return not anomalies


def checks_notice_all_mistakes(options):
    unnoticed = []
    for name, mistake in MISTAKES.items():
        print(f"\n== {mistake.description}: {mistake.check} has to fail")
        folder = new_folder()
        anomalies = run(command_line.with_mistake(options, name), folder)
        if mistake.check not in anomalies:
            unnoticed.append(name)
        close_folder(folder, keeps=name in unnoticed or options.keep)
    print(f"The self-test has FAILED: the checks have missed {unnoticed}." if unnoticed else "The checks have noticed each mistake.")
    return not unnoticed


def run(options, folder):
    """Returns the anomalies of one run, by the names of their checks."""
    print(f"seed {options.seed}, group protocol {options.group}, pools of {options.pool}, files in {folder}")
    record_history(options, folder)
    recorded = history.load(folder)
    print_summary(recorded)
    anomalies = checks.anomalies_in(recorded)
    print(f"{len(checks.CHECKS) - len(anomalies)} of {len(checks.CHECKS)} checks have passed")
    for name, found in anomalies.items():
        print(f"FAILED {name}, {len(found)} times:", *found[:MAX_ANOMALIES_SHOWN], sep="\n  ")
    return anomalies


def record_history(options, folder):
    recorder = history.Recorder(folder, "driver")
    cluster = Cluster(options, folder, recorder)
    workers = Workers(options, folder, cluster.brokers, recorder)
    try:
        cluster.start_all()
        if not cluster.await_ready():
            return
        create_topics(cluster, options.partitions)
        workers.start_all()
        workers.await_success(options.patience)
        faults = nemesis.Faults(options, cluster, workers)
        nemesis.inject_faults(faults, options.faults, options.minutes * 60, recorder)
        print("The faults have ended.")
        ending.Ending(options, folder, cluster, workers, recorder).run()
    finally:
        workers.close()
        cluster.close()


def create_topics(cluster, partitions):
    admin = AdminClient({"bootstrap.servers": cluster.brokers, "log_level": 0})
    for name, count in topics.partition_counts(partitions).items():
        topic = NewTopic(name, count, REPLICAS, config=COMPACTION if name == topics.KEYED else {})
        creations = admin.create_topics([topic], request_timeout=60, operation_timeout=60)
        creations[name].result()


def print_summary(recorded):
    errors = collections.Counter()
    for (worker, text), count in recorded.errors.items():
        # Errors that differ only in their numbers count as one.
        errors[re.sub(r"\d+", "N", f"{worker}: {text}")[:150]] += count
    for text, count in errors.most_common(MAX_ERRORS_SHOWN):
        print(f"{count:8} errors of {text}")
    counts = {
        "faults while all workers were busy": recorded.faults["busy"],
        "faults while some were stalled": recorded.faults["stalled"],
        "records sent": len(recorded.sends),
        "records acknowledged": len(recorded.acknowledgements),
        "records received": sum(len(reading.offsets) for reading in recorded.readings),
        "records stored": sum(len(reading.offsets) for reading in recorded.final.values()),
        "offsets probed": sum(len(probes) for probes in recorded.probes.values()),
    }
    for outcome, count in collections.Counter(recorded.outcomes.values()).items():
        counts[f"transactions {outcome}"] = count
    for subject, count in counts.items():
        print(f"{count:8} {subject}")


def new_folder():
    return pathlib.Path(tempfile.mkdtemp(prefix="quipu-queue."))


def close_folder(folder, keeps):
    if keeps:
        print(f"The history, the logs and the data are in {folder}")
    else:
        shutil.rmtree(folder)


sys.exit(0 if main() else 1)
