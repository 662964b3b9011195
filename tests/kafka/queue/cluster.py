"""The processes of the nodes. A node that ends by itself, or does not become ready, is an incident in the history."""

import http.client
import os
import shutil
import signal
import subprocess

import network
from waiting import becomes_true

REPLICAS = 3
SETTINGS = ["journal.segment_bytes=16777216", "kafka.initial_rebalance_delay_ms=0", "kafka.consumer_session_timeout_ms=6000"]
# Longest time for a node to become ready or to shut down, in seconds.
PATIENCE = 120


class Cluster:
    def __init__(self, options, folder, recorder):
        self.quipu = options.quipu
        self.settings = SETTINGS + options.set
        self.folder = folder
        self.recorder = recorder
        self.nodes = list(range(1, options.nodes + 1))
        self.brokers = ",".join(f"{network.HOST}:{network.kafka_port(node)}" for node in self.nodes)
        self.processes = {}
        # The user's own settings of Quipu must not reach the nodes or the commands.
        self.environment = {name: value for name, value in os.environ.items() if not name.startswith("QUIPU_")}
        self.environment["QUIPU_PROFILE"] = "none"

    def data_directory(self, node):
        return self.folder / f"node-{node}"

    def log_path(self, node):
        return self.folder / f"node-{node}.log"

    def start(self, node):
        peers = ",".join(f"{peer}={network.HOST}:{network.peer_port(peer)}" for peer in self.nodes)
        command = [self.quipu, "serve", "--node-id", str(node), "--peers", peers, "--threads", "1"]
        command += ["--data-dir", self.data_directory(node)]
        command += ["--kafka", f"{network.HOST}:{network.kafka_port(node)}"]
        command += ["--http", f"{network.HOST}:{network.http_port(node)}"]
        for setting in self.settings:
            command += ["--set", setting]
        with open(self.log_path(node), "a") as log:
            self.processes[node] = subprocess.Popen(
                command, stdout=log, stderr=log, env=self.environment, group=network.group_id(node)
            )

    def start_all(self):
        """Starts each node that does not run."""
        self.report_ended_nodes()
        for node in self.nodes:
            if node not in self.processes:
                self.start(node)

    def kill(self, *nodes):
        self.report_ended_nodes()
        for node in nodes:
            self.send_signal(node, signal.SIGKILL)
        for node in nodes:
            if node in self.processes:
                self.processes.pop(node).wait()

    def shut_down(self, node):
        self.report_ended_nodes()
        self.send_signal(node, signal.SIGTERM)
        if node in self.processes:
            self.processes[node].wait(PATIENCE)
            del self.processes[node]

    def freeze(self, node):
        self.send_signal(node, signal.SIGSTOP)

    def thaw(self, node):
        self.send_signal(node, signal.SIGCONT)

    def send_signal(self, node, number):
        if node in self.processes:
            self.processes[node].send_signal(number)

    def isolate(self, node):
        for other in self.nodes:
            if other != node:
                network.cut_link(node, other)

    def wipe(self, node):
        shutil.rmtree(self.data_directory(node))

    def command(self, *arguments, timeout=30):
        """Runs a command of `quipu`. Returns true if it succeeds in time."""
        bootstrap = ",".join(f"{network.HOST}:{network.peer_port(node)}" for node in self.nodes)
        environment = {**self.environment, "QUIPU_BOOTSTRAP": bootstrap}
        command = [self.quipu, *map(str, arguments)]
        with open(self.folder / "commands.log", "a") as log:
            print("$", *command, file=log, flush=True)
            try:
                return subprocess.run(command, env=environment, stdout=log, stderr=log, timeout=timeout).returncode == 0
            except subprocess.TimeoutExpired:
                return False

    def is_ready(self, node):
        connection = http.client.HTTPConnection(network.HOST, network.http_port(node), timeout=3)
        try:
            connection.request("GET", "/readyz")
            return connection.getresponse().status == 200
        except (OSError, http.client.HTTPException):
            return False
        finally:
            connection.close()

    def await_ready(self):
        """Returns true once all nodes are ready."""
        if becomes_true(lambda: all(self.is_ready(node) for node in self.nodes), PATIENCE):
            return True
        late_nodes = [node for node in self.nodes if not self.is_ready(node)]
        self.recorder.record("incident", "not-ready", f"the nodes {late_nodes} are not ready after {PATIENCE} s")
        self.command("status")
        return False

    def report_ended_nodes(self):
        for node, process in list(self.processes.items()):
            if process.poll() is not None:
                self.recorder.record("incident", "node-ended", f"node {node} has ended with the exit code {process.returncode}")
                del self.processes[node]

    def close(self):
        self.kill(*self.nodes)
        for path in self.folder.glob("node-*.log"):
            for line in path.read_text(errors="replace").splitlines():
                if "panicked at" in line:
                    self.recorder.record("incident", "node-ended", f"{path.name}: {line}")
