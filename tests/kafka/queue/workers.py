"""The processes of the workers. A worker never ends by itself: one that does is an incident in the history.

A worker has a client and a role, and keeps its name and its transactional ids when its process is replaced.
worker.py has the roles for librdkafka and the probe, and Worker.java those for Java.
"""

import pathlib
import subprocess
import sys
from dataclasses import dataclass

import history
from checks import SUCCESS_EVENTS
from waiting import becomes_true

HERE = pathlib.Path(__file__).parent
KINDS = [f"{client}:{role}" for client in ("librdkafka", "java") for role in ("produce", "transact", "copy", "read")]
KINDS.append("raw:probe")
JAVA = ["java", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-XX:-UsePerfData", "-Xmx400m"]


@dataclass
class Worker:
    name: str
    client: str
    role: str
    process: subprocess.Popen | None = None
    process_count: int = 0


class Workers:
    def __init__(self, options, folder, brokers, recorder):
        self.options = options
        self.folder = folder
        self.brokers = brokers
        self.recorder = recorder
        # Each process that was started and not yet killed, with its name.
        self.running = {}
        self.all = []
        for number, kind in enumerate(options.workers, start=1):
            client, role = kind.split(":")
            self.all.append(Worker(f"{client}-{role}-{number}", client, role))

    def with_roles(self, roles):
        return [worker for worker in self.all if worker.role in roles]

    def start_all(self):
        if any(worker.client == "java" for worker in self.all):
            javac = ["javac", "-J-XX:TieredStopAtLevel=1", "-proc:none", "-cp", self.class_path(), "-d", self.folder / "classes"]
            subprocess.run([*javac, HERE / "Worker.java"], check=True)
        for worker in self.all:
            self.recorder.record("worker", worker.name, worker.role)
            self.start(worker)

    def class_path(self):
        jars = [*self.options.jars.glob("kafka-clients-*.jar"), *self.options.jars.glob("slf4j-*.jar")]
        return ":".join(str(path) for path in [*jars, self.folder / "classes"])

    def start(self, worker):
        worker.process_count += 1
        process_name = f"{worker.name}.{worker.process_count}"
        settings = {
            "worker": worker.name,
            "process": process_name,
            "role": worker.role,
            "folder": self.folder,
            "brokers": self.brokers,
            "jars": self.options.jars,
            "seed": f"{self.options.seed}/{process_name}",
            "group": self.options.group,
            "partitions": self.options.partitions,
            "pool": self.options.pool,
            "rate": self.options.rate,
            "padding": self.options.padding,
            "mistake": self.options.mistake,
            "trace": self.options.trace or "",
        }
        if worker.client == "java":
            log_level = "info" if self.options.trace else "warn"
            program = [*JAVA, f"-Dorg.slf4j.simpleLogger.defaultLogLevel={log_level}", "-cp", self.class_path(), "Worker"]
        else:
            program = [sys.executable, "-B", HERE / "worker.py"]
        arguments = [f"{name}={value}" for name, value in settings.items()]
        with open(self.folder / f"{process_name}.log", "w") as log:
            worker.process = subprocess.Popen(program + arguments, stdout=log, stderr=log)
        self.running[worker.process] = process_name

    def all_are_running(self):
        return all(worker.process.poll() is None for worker in self.all)

    def await_success(self, seconds):
        """Returns true once each worker has done its job again."""
        sizes = history.sizes(self.folder)

        def all_have_succeeded():
            recent = history.load(self.folder, since=sizes)
            return all((worker.name, SUCCESS_EVENTS[worker.role]) in recent.last_times for worker in self.all)

        return becomes_true(all_have_succeeded, seconds)

    def kill(self, process):
        name = self.running.pop(process)
        if process.poll() is not None:
            self.recorder.record("incident", "worker-ended", f"{name} has ended with the exit code {process.returncode}")
        process.kill()
        process.wait()

    def stop_sending(self):
        """Asks the roles `produce` and `transact` to finish. They look for this file."""
        (self.folder / "stop-sending").touch()

    def close(self):
        for process in list(self.running):
            self.kill(process)
