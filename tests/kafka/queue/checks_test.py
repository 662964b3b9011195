"""Shows that each check can fail. Needs no cluster: `python3 -B tests/kafka/queue/checks_test.py`.

An example is two histories in the form of a diff. Without its lines that begin with `+`, it passes all checks.
With those, and without the lines that begin with `-`, it fails one check and no other.
A line names a process and an event of history.py. Its number is its time.
"""

import pathlib
import tempfile
import unittest

import checks
import history

# These lines precede each example, so that it has the evidence of a run.
PROLOGUE = """
    driver  fault cut-link busy
    driver  healed
    other   send filler out/9 - - other
    driver  final filler out/9 0 -
    driver  replica out/9 1 cafe
"""

EXAMPLES = [
    ("offset_has_one_value", """
        writer  send a in/0 - t1 p
        writer  acknowledged a 0
        writer  aborted t1
        writer  send b in/0 - - p
      - driver  final b in/0 2 -
      + driver  final b in/0 0 -
    """),
    ("value_has_one_offset", """
        writer  send a in/0 - - p
        writer  acknowledged a 0
        driver  final a in/0 0 -
      + driver  final a in/0 1 -
    """),
    ("value_has_one_offset", """
        writer  send a in/0 - - p
      - writer  acknowledged a 0
      + writer  acknowledged a 1
        driver  final a in/0 0 -
    """),
    ("only_sent_records_are_read", """
      - writer  send a in/0 - - p
        reader  received a in/0 0
        driver  final a in/0 0 -
    """),
    ("only_sent_records_are_read", """
        writer  send a in/0 - - p
      - driver  final a in/0 0 -
      + driver  final a in/1 0 -
    """),
    ("acknowledged_records_are_kept", """
        writer  send a in/0 - - p
      + writer  acknowledged a 0
    """),
    ("acknowledged_records_are_kept", """
        writer  send a in/0 - t1 p
        writer  acknowledged a 0
        writer  committing t1
      + writer  committed t1
    """),
    # Compaction may remove the older record of a key, but not the newer one.
    ("acknowledged_records_are_kept", """
        writer  send old keyed/0 k - p
        writer  acknowledged old 0
        writer  send new keyed/0 k - p
        writer  acknowledged new 1
      - driver  final new keyed/0 1 k
      + driver  final old keyed/0 0 k
    """),
    ("read_records_are_kept", """
        writer  send a in/0 - - p
        reader  received a in/0 0
      - driver  final a in/0 0 -
    """),
    ("producers_keep_their_order", """
        writer  send a in/0 - - p
      - writer  send b in/0 - - another-producer
      + writer  send b in/0 - - p
        writer  acknowledged a 1
        writer  acknowledged b 0
        driver  final b in/0 0 -
        driver  final a in/0 1 -
    """),
    ("replicas_agree", """
        driver  replica in/0 1 cafe
      - driver  replica in/0 2 cafe
      + driver  replica in/0 2 beef
    """),
    ("aborted_records_are_hidden", """
        writer  send a in/0 - t1 p
        writer  aborted t1
      + reader  received a in/0 0
    """),
    ("aborted_records_are_hidden", """
        writer  send a in/0 - t1 p
      - writer  committing t1
        driver  final a in/0 0 -
    """),
    ("transactions_are_whole", """
        writer  send a in/0 - t1 p
        writer  send b in/1 - t1 p
        writer  committing t1
        driver  final a in/0 0 -
      - driver  final b in/1 0 -
    """),
    ("transactions_end", """
      + driver  incident open-transaction in/0 is stable up to 3, and ends at 5
    """),
    ("consumers_move_forward", """
        writer  send a in/0 - - p
        copier  received a in/0 0
      - copier  rebalance
        copier  received a in/0 0
        driver  final a in/0 0 -
    """),
    ("consumers_skip_nothing", """
        writer  send a in/0 - - p
        writer  send b in/0 - - p
        writer  send c in/0 - - p
        copier  received a in/0 0
        copier  received c in/0 2
        driver  final a in/0 0 -
      + driver  final b in/0 1 -
        driver  final c in/0 2 -
    """),
    # A reader begins at the start of each partition.
    ("consumers_skip_nothing", """
        driver  worker reader read
        other   send second out/9 - - other
      - reader  received filler out/9 0
        reader  received second out/9 1
        driver  final second out/9 1 -
    """),
    ("readers_reach_the_end", """
        driver  worker reader read
        reader  received filler out/9 0
        writer  send a in/0 - - p
      - reader  received a in/0 0
        driver  final a in/0 0 -
    """),
    # An answer has to include a record only if that was acknowledged before the question.
    ("end_offsets_never_fall", """
        writer  send a in/0 - - p
      - prober  ask
        writer  acknowledged a 0
      + prober  ask
        prober  answer end in/0 0
        driver  final a in/0 0 -
    """),
    ("stable_offsets_never_fall", """
        prober  ask
        prober  answer stable in/0 5
        prober  ask
      - prober  answer stable in/0 5
      + prober  answer stable in/0 4
    """),
    ("committed_offsets_never_fall", """
        prober  ask
        prober  answer committed in/0 20
        prober  ask
      - prober  answer committed in/1 10
      + prober  answer committed in/0 10
    """),
    ("nothing_is_copied_twice", """
        writer  send a in/0 - - p
        copier  send x<a out/0 - t1 c
        copier  committing t1
        copier  send y<a out/0 - t2 c
        copier  committed t2
        driver  final a in/0 0 -
      + driver  final x<a out/0 0 -
        driver  final y<a out/0 2 -
    """),
    ("copies_have_a_source", """
        writer  send a in/0 - - p
        copier  send x<a out/0 - t1 c
        copier  committed t1
      - driver  final a in/0 0 -
        driver  final x<a out/0 0 -
    """),
    ("all_input_is_copied", """
        driver  worker copier copy
        writer  send a in/0 - - p
        writer  send b in/0 - - p
        copier  send x<a out/0 - t1 c
        copier  committed t1
        driver  final a in/0 0 -
      + driver  final b in/0 1 -
        driver  final x<a out/0 0 -
    """),
    ("workers_recover", """
        driver  worker writer produce
        writer  send a in/0 - - p
        writer  acknowledged a 0
      + driver  healed
        driver  final a in/0 0 -
    """),
    # A worker that has never succeeded has not recovered either.
    ("workers_recover", """
        driver  worker writer produce
        writer  send a in/0 - - p
      - writer  acknowledged a 0
        driver  final a in/0 0 -
    """),
    ("workers_keep_running", """
      + driver  incident worker-ended a reader has ended with the exit code 0
    """),
    ("nodes_keep_running", """
      + driver  incident node-ended node 2 has ended with the exit code 1
    """),
    ("nodes_become_ready", """
      + driver  incident not-ready node 2 is not ready
    """),
    ("every_replica_is_readable", """
      + driver  incident unreadable node 2 does not lead in/0
    """),
    ("run_has_evidence", """
        driver  worker prober probe
        prober  ask
        prober  answer end in/0 1
      - prober  answer stable in/0 1
    """),
]  # fmt: skip


def history_of(example, omitted_sign):
    result = history.History()
    parsers = {}
    for number, line in enumerate((PROLOGUE + example).splitlines()):
        line = line.strip()
        if not line or line.startswith(omitted_sign):
            continue
        process, event = line.lstrip("+- ").split(maxsplit=1)
        parser = parsers.setdefault(process, history.Parser(result, process))
        parser.parse(f"{number} {event}")
    return result


class ChecksTest(unittest.TestCase):
    def test_history_without_its_anomaly_passes(self):
        for name, example in EXAMPLES:
            with self.subTest(name):
                self.assertEqual(checks.anomalies_in(history_of(example, omitted_sign="+")), {})

    def test_anomaly_fails_its_check_and_no_other(self):
        for name, example in EXAMPLES:
            with self.subTest(name):
                self.assertEqual(list(checks.anomalies_in(history_of(example, omitted_sign="-"))), [name])

    def test_every_check_has_an_example(self):
        self.assertEqual({check.__name__ for check in checks.CHECKS}, {name for name, _ in EXAMPLES})

    def test_empty_history_fails(self):
        self.assertEqual(list(checks.anomalies_in(history.History())), ["run_has_evidence"])

    def test_recorded_events_are_loaded_except_an_incomplete_line(self):
        with tempfile.TemporaryDirectory() as name:
            folder = pathlib.Path(name)
            recorder = history.Recorder(folder, "writer.1")
            recorder.record("send", "a", "in/0", "-", "-", "p")
            after_the_first = history.sizes(folder)
            recorder.record("send", "b", "in/0", "-", "-", "p")
            recorder.file.write("9.0 send c in")
            recorder.file.close()
            self.assertEqual(list(history.load(folder).sends), ["a", "b"])
            self.assertEqual(list(history.load(folder, since=after_the_first).sends), ["b"])


if __name__ == "__main__":
    unittest.main()
