"""The faults, and the loop that injects one after the other.

A fault is a method of `Faults`. It may leave nodes down or frozen and links cut: the loop repairs all that afterwards.
No fault loses more data than a cluster has to survive, except `roll_back_all_disks`.
"""

import random
import shutil
import signal
import time

import network
import topics
from probes import Probes

# Every run begins with these, however short it is.
FIRST_FAULTS = ["cut-link", "freeze", "cut-link-and-kill-copiers"]
DEFAULT_FAULTS = [
    *FIRST_FAULTS,
    "isolate", "drop-responses", "drop-responses-and-kill",
    "kill", "kill-two", "kill-all", "shut-down", "freeze-and-kill", "stutter", "move-leaders",
    "wipe", "wipe-and-kill", "wipe-and-kill-all", "wipe-and-freeze", "wipe-beside-laggard",
    "kill-worker", "revive-zombie",
]  # fmt: skip
# These need a node to which replicas can move.
DRAINS = ["drain", "drain-and-kill"]
ALL_FAULTS = [*DEFAULT_FAULTS, *DRAINS, "roll-back-all-disks"]
# Longest time for which a fault waits for the workers to recover from the previous one.
RECOVERY_SECONDS = 20


def inject_faults(faults, names, seconds, recorder):
    """Runs the faults in shuffled rounds until the time is over, a worker has ended, or a node does not become ready."""
    began = time.monotonic()
    upcoming = [name for name in FIRST_FAULTS if name in names]
    remainder = [name for name in names if name not in upcoming]
    upcoming += faults.chance.sample(remainder, len(remainder))
    while time.monotonic() < began + seconds and faults.workers.all_are_running():
        if not upcoming:
            upcoming = faults.chance.sample(names, len(names))
        name = upcoming.pop(0)
        one, other = faults.chance.sample(faults.cluster.nodes, 2)
        # A disk may be lost only while all other nodes have their data.
        loses_a_disk = name.startswith("wipe")
        if loses_a_disk and not faults.cluster.await_ready():
            return
        # A fault tests little while the workers are stalled, as the copiers are during a rebalance.
        activity = "busy" if faults.workers.await_success(RECOVERY_SECONDS) else "stalled"
        faults.pause(0, 2)
        print(f"{time.monotonic() - began:6.0f} s  time {time.monotonic():.1f}  {name} ({one}, {other}), workers {activity}")
        recorder.record("fault", name, activity)
        getattr(faults, name.replace("-", "_"))(one, other)
        faults.repair()
        if loses_a_disk and not faults.cluster.await_ready():
            return


class Faults:
    """Each fault gets two different nodes, which were drawn at random."""

    def __init__(self, options, cluster, workers):
        self.cluster = cluster
        self.workers = workers
        self.partition_counts = topics.partition_counts(options.partitions)
        self.probes = Probes(options.jars, cluster.brokers, timeout=1)
        self.chance = random.Random(options.seed)

    def pause(self, shortest, longest):
        time.sleep(self.chance.uniform(shortest, longest))

    def repair(self):
        network.heal()
        self.cluster.start_all()
        for node in self.cluster.nodes:
            self.cluster.thaw(node)

    # Faults of the network.

    def cut_link(self, one, other):
        network.cut_link(one, other)
        self.pause(2, 8)

    def cut_link_and_kill_copiers(self, one, other):
        """A cut at the group's coordinator lets the markers of a pool overtake each other.

        The successors of the copiers then begin at the offsets that these markers have left.
        """
        coordinator = self.probes.coordinator_of_copiers() or one
        self.cut_link(coordinator, other if other != coordinator else one)
        for copier in self.workers.with_roles(["copy"]):
            self.workers.kill(copier.process)
            self.workers.start(copier)

    def isolate(self, one, other):
        self.cluster.isolate(one)
        self.pause(2, 8)

    def drop_responses(self, one, other):
        network.drop_responses(one)
        self.pause(1, 8)

    def drop_responses_and_kill(self, one, other):
        """Clients have to repeat requests that have had their effect, and another node gets these."""
        network.drop_responses(one)
        self.pause(0.3, 1)
        self.kill(one, other)

    # Faults of the nodes' processes.

    def kill(self, one, other):
        self.cluster.kill(one)
        self.pause(0, 3)

    def kill_two(self, one, other):
        self.cluster.kill(one, other)
        self.pause(0, 3)

    def kill_all(self, one, other):
        self.cluster.kill(*self.cluster.nodes)
        self.pause(0, 3)

    def shut_down(self, one, other):
        self.cluster.shut_down(one)

    def freeze(self, one, other):
        self.cluster.freeze(one)
        self.pause(1, 8)

    def freeze_and_kill(self, one, other):
        """The majority afterwards includes a node that has missed the latest records."""
        self.cluster.freeze(one)
        self.pause(1, 3)
        self.cluster.kill(other)
        self.cluster.thaw(one)
        self.pause(1, 3)

    def stutter(self, one, other):
        for node in self.chance.choices(self.cluster.nodes, k=8):
            self.cluster.freeze(node)
            self.pause(0.2, 1.5)
            self.cluster.thaw(node)

    # Losses of a disk.

    def wipe(self, one, other):
        self.cluster.kill(one)
        self.cluster.wipe(one)
        self.pause(0, 3)

    def wipe_and_kill(self, one, other):
        self.cluster.kill(one, other)
        self.wipe(one, other)

    def wipe_and_kill_all(self, one, other):
        self.cluster.kill(*self.cluster.nodes)
        self.wipe(one, other)

    def wipe_and_freeze(self, one, other):
        self.cluster.freeze(other)
        self.wipe(one, other)
        self.cluster.start(one)
        self.pause(2, 5)

    def wipe_beside_laggard(self, one, other):
        """The empty node and a lagging one must not form a majority while the node with all records is down."""
        laggard = other
        self.cluster.isolate(laggard)
        self.pause(1, 2)
        self.cluster.kill(*[node for node in self.cluster.nodes if node != laggard])
        self.cluster.wipe(one)
        network.heal()
        self.cluster.start(one)
        self.pause(3, 5)

    def roll_back_all_disks(self, one, other):
        """No cluster can survive this fault. It shows that the checks notice lost records."""
        nodes = self.cluster.nodes
        directories = [self.cluster.data_directory(node) for node in nodes]
        self.cluster.kill(*nodes)
        for directory in directories:
            shutil.copytree(directory, directory.with_suffix(".old"))
        self.cluster.start_all()
        self.cluster.await_ready()
        self.pause(6, 8)
        self.cluster.kill(*nodes)
        for directory in directories:
            shutil.rmtree(directory)
            directory.with_suffix(".old").rename(directory)

    # Commands of an operator. They may fail, since the cluster may still be recovering from the last fault.

    def move_leaders(self, one, other):
        for topic in self.chance.choices(list(self.partition_counts), k=4):
            partition = topics.partition_name(topic, self.chance.randrange(self.partition_counts[topic]))
            self.cluster.command("log", "lead", partition, "--node", self.chance.choice(self.cluster.nodes), timeout=5)

    def drain(self, one, other):
        self.cluster.command("node", "drain", one, timeout=12)
        self.pause(0, 1)
        self.cluster.command("node", "resume", one)

    def drain_and_kill(self, one, other):
        self.cluster.command("node", "drain", one, "--no-wait")
        self.pause(0.2, 1.5)
        self.kill(other, one)
        self.cluster.start(other)
        self.pause(1, 3)
        self.cluster.command("node", "resume", one)
        self.cluster.command("rebalance", timeout=3)

    # Faults of the workers.

    def kill_worker(self, one, other):
        for worker in self.some_transactional_worker():
            self.workers.kill(worker.process)
            self.workers.start(worker)

    def revive_zombie(self, one, other):
        """A frozen worker continues after its successor has started with the same transactional ids."""
        for worker in self.some_transactional_worker():
            zombie = worker.process
            zombie.send_signal(signal.SIGSTOP)
            self.workers.start(worker)
            self.pause(3, 9)
            zombie.send_signal(signal.SIGCONT)
            self.pause(1, 2)
            self.workers.kill(zombie)

    def some_transactional_worker(self):
        """Returns a list with one such worker, or an empty list if the run has none."""
        candidates = self.workers.with_roles(["transact", "copy"])
        return self.chance.sample(candidates, min(1, len(candidates)))
