"""Sends the same random sequences of requests to Apache Kafka and to Quipu, and compares all answers.

A seed selects a theme and its steps. Each step runs on both clusters with the same random numbers, and the last steps
read the state. A difference has to be a row of docs/reference/kafka-differences.md.
"""

import argparse
import collections
import multiprocessing
import random
import sys
import time
import traceback
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass, field
from typing import Callable

import classic
import consumers
import differences
import offsets
import records
import settings
import shares
import transactions
from client import Client
from wire import Codec

STEPS = 20
# Seconds without an answer after which a request counts as waiting: at first, and to confirm a difference.
QUIET, LONG_QUIET = 0.04, 0.5


@dataclass
class Theme:
    # Each step with its weight.
    steps: dict
    last: list
    first: list = field(default_factory=list)
    set_up: Callable = records.create_topic
    clean_up: Callable = records.delete_topic


READS = {records.fetch: 3, records.list_offsets: 3, records.describe_producers: 1}
OFFSETS = {offsets.commit_without_member: 1, offsets.fetch: 2, offsets.delete: 1, offsets.delete_group: 1}
TRANSACTIONS = {
    transactions.produce: 8, transactions.send_offsets: 6, transactions.end: 8, transactions.init: 2, transactions.describe: 1,
    records.produce_plainly: 1, **READS, **OFFSETS,
}  # fmt: skip
THEMES = {
    "records": Theme(
        {records.produce_idempotently: 12, records.produce_plainly: 4, records.delete_records: 1, **READS},
        [records.read_everything],
    ),
    "transactions-1": Theme(TRANSACTIONS, [records.read_everything, offsets.fetch_all], [transactions.use_version(1)]),
    "transactions-2": Theme(TRANSACTIONS, [records.read_everything, offsets.fetch_all], [transactions.use_version(2)]),
    "classic-groups": Theme(
        {classic.join: 10, classic.sync: 7, classic.heartbeat: 4, classic.commit: 4, classic.leave: 2, offsets.describe_group: 1, **OFFSETS},
        [offsets.describe_group, offsets.fetch_all],
    ),
    "consumer-groups": Theme(
        {consumers.heartbeat: 20, consumers.commit: 4, consumers.leave: 2, consumers.describe: 2, **OFFSETS},
        [consumers.describe, offsets.fetch_all],
    ),
    "offsets": Theme({**OFFSETS, offsets.commit_without_member: 5, offsets.describe_group: 1}, [offsets.fetch_all]),
    "settings": Theme(
        {settings.create: 3, settings.alter: 5, settings.grow: 2, settings.delete: 1, settings.describe: 3},
        [settings.describe],
        set_up=lambda client: None,
        clean_up=settings.delete_topics,
    ),
    "share-records": Theme(
        {shares.fetch: 10, shares.acknowledge: 8, shares.end_session: 1, shares.produce: 4, shares.describe_progress: 1},
        [shares.describe_progress],
        set_up=shares.set_up_for_fetches,
        clean_up=shares.clean_up,
    ),
    "share-groups": Theme(
        {shares.heartbeat: 8, shares.describe: 2, shares.reset: 3, shares.delete_offsets: 1, shares.alter_settings: 2, offsets.delete_group: 1},
        [shares.describe, shares.describe_offsets],
        set_up=shares.set_up,
        clean_up=shares.clean_up,
    ),
}


@dataclass
class Outcome:
    seed: int
    answers: int = 0
    is_complete: bool = False
    rows: set = field(default_factory=set)
    # The first difference that has no row, and the requests up to it.
    unknown: differences.Difference | None = None
    history: list = field(default_factory=list)
    # True if a difference has gone with longer waits.
    was_hasty: bool = False


def theme_of(seed):
    return list(THEMES)[seed % len(THEMES)]


def compare(seed):
    try:
        outcome = run(seed, QUIET)
        if outcome.unknown and theme_of(seed) == "classic-groups":
            outcome = run(seed, LONG_QUIET)
            outcome.was_hasty = not outcome.unknown
    except OSError as error:
        # A closed connection or a timeout fails the test, but must not discard the other sequences.
        no_answer = differences.Difference("no answer:", str(error), "", "", "")
        return Outcome(seed, unknown=no_answer, history=traceback.format_exc().splitlines())
    return outcome


def run(seed, quiet):
    theme, outcome = THEMES[theme_of(seed)], Outcome(seed)
    drawn = random.Random(seed).choices(list(theme.steps), list(theme.steps.values()), k=STEPS)
    name, now_ms = f"s{seed}-{time.time_ns():x}", int(time.time() * 1_000)
    clients = [Client(CODEC, address, name, now_ms, quiet) for address in (ARGUMENTS.kafka, ARGUMENTS.quipu)]
    clients[1].reference = clients[0]
    for client in clients:
        theme.set_up(client)
    steps = enumerate(theme.first + drawn + theme.last)
    outcome.is_complete = all(run_step(clients, step, f"{seed}/{number}", outcome) for number, step in steps)
    for client in clients:
        theme.clean_up(client)
        client.close()
    if not outcome.unknown:
        outcome.history = []
    return outcome


def run_step(clients, step, seed, outcome):
    """Returns true if both clusters have the same state afterwards."""
    for client in clients:
        client.history.clear()
        client.situation = ""
        step(client, random.Random(seed))
    kafka, quipu = clients
    for of_kafka, of_quipu in zip(kafka.history, quipu.history, strict=True):
        answers = [kafka.comparable(of_kafka.answer), quipu.comparable(of_quipu.answer)]
        outcome.answers += 1
        outcome.history.append(f"{of_kafka.api} {of_kafka.version} {of_kafka.request}\n    Kafka {answers[0]}\n    Quipu {answers[1]}")
        for difference in differences.between(of_kafka.api, of_kafka.situation, *answers):
            row = next((row for row in ROWS if row.covers(difference)), None)
            if row is None:
                outcome.unknown = difference
                return False
            outcome.rows.add(row)
            if not row.keeps_state:
                return False
    return True


def report(outcomes):
    """Returns true if all differences are documented."""
    unknown = collections.defaultdict(list)
    for outcome in outcomes:
        if outcome.unknown:
            unknown[outcome.unknown].append(outcome)
    for difference, found in unknown.items():
        shortest = min(found, key=lambda outcome: len(outcome.history))
        seeds = " ".join(str(outcome.seed) for outcome in found)
        print(f"\n{difference} with --seeds {seeds}. Seed {shortest.seed} is the shortest:", *shortest.history, sep="\n  ")
    print(f"\n{'theme':18}{'sequences':>10}{'to the end':>12}{'answers':>9}")
    for theme in THEMES:
        own = [outcome for outcome in outcomes if theme_of(outcome.seed) == theme]
        print(f"{theme:18}{len(own):10}{sum(each.is_complete for each in own):12}{sum(each.answers for each in own):9}")
    seen = set().union(*(outcome.rows for outcome in outcomes))
    print(f"{len(seen)} of {len(ROWS)} documented differences were seen, and {len(unknown)} others.")
    print(f"{sum(outcome.was_hasty for outcome in outcomes)} sequences needed longer waits.")
    return not unknown


def address(text):
    host, _, port = text.rpartition(":")
    return (host, int(port))


parser = argparse.ArgumentParser(prog="tests/kafka/compare", description=__doc__)
parser.add_argument("jar", help="kafka-clients, for its schemas")
parser.add_argument("kafka", type=address, help="HOST:PORT")
parser.add_argument("quipu", type=address, help="HOST:PORT")
parser.add_argument("--sequences", type=int, default=900)
parser.add_argument("--first-seed", type=int, default=0)
parser.add_argument("--seeds", type=int, nargs="+", help="run only these")
parser.add_argument("--theme", choices=THEMES, help="skip the seeds of other themes")
parser.add_argument("--jobs", type=int, default=6)
ARGUMENTS = parser.parse_args()
CODEC = Codec(ARGUMENTS.jar)
ROWS = differences.documented()

seeds = ARGUMENTS.seeds or range(ARGUMENTS.first_seed, ARGUMENTS.first_seed + ARGUMENTS.sequences)
seeds = [seed for seed in seeds if ARGUMENTS.theme in (None, theme_of(seed))]
with ProcessPoolExecutor(ARGUMENTS.jobs, multiprocessing.get_context("fork")) as pool:
    all_outcomes = list(pool.map(compare, seeds))
sys.exit(0 if report(all_outcomes) else 1)
