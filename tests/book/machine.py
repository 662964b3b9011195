"""The machines on which a page is followed, and the processes on them.

A machine is a set of namespaces: its own network interface, host name, and copies of the directories that guides write
to. All machines of a page are connected by a bridge. This module runs inside the namespaces of one page, so that nothing
outlasts the page.
"""

import os
import pwd
import re
import signal
import subprocess
import time
from pathlib import Path

from page import REPOSITORY, Failure

# Longest wait for a command or a line, in seconds. A command may have to compile a program first.
PATIENCE = 120
PATIENCE_WITH_COMPILER = 1200
POLL_INTERVAL = 0.05

# Directories of which each machine has a private copy.
PRIVATE = ["/etc", "/tmp", "/run", "/var/lib", "/var/log", "/var/backups", "/usr/local/bin", "/srv", "/opt", "/mnt"]
# Directories that begin empty, so that a machine has PostgreSQL's programs but none of the developer's servers.
EMPTY = ["/etc/postgresql", "/var/lib/postgresql", "/run/postgresql", "/dev/shm"]


def shell(script):
    subprocess.run(["bash", "-euc", script], check=True)


class Site:
    """The machines of one page."""

    def __init__(self, directory, variables):
        self.directory = directory
        self.variables = variables
        self.machines = {}
        shell("ip link set lo up; ip link add bridge0 type bridge; ip link set bridge0 up")

    def machine(self, name):
        if name not in self.machines:
            self.machines[name] = Machine(self, name)
        return self.machines[name]


class Machine:
    def __init__(self, site, name):
        self.site = site
        self.name = name
        self.root = site.directory / name
        self.home = self.root / "home"
        self.home.mkdir(parents=True)
        self.home.chmod(0o777)
        (self.home / "quipu").symlink_to(REPOSITORY)
        self.sessions = {}
        self.holder = self.create_namespaces()
        # The stand-in for docker enters the namespaces through this process.
        (self.root / "pid").write_text(str(self.holder.pid))
        self.connect()

    def create_namespaces(self):
        """Returns a process that keeps the machine's namespaces alive."""
        script = [f"hostname {self.name}", "ip link set lo up"]
        for number, path in enumerate(filter(os.path.isdir, PRIVATE)):
            layers = self.root / f"layers/{number}"
            script.append(f"mkdir -p {layers}/upper {layers}/work && chmod --reference={path} {layers}/upper")
            script.append(f"mount -t overlay overlay -o lowerdir={path},upperdir={layers}/upper,workdir={layers}/work {path}")
        # The developer may have followed a page by hand. Only the machine's copy loses these files.
        script.append("rm -rf /tmp/quipu /etc/quipu /etc/quipu-postgres /var/lib/quipu")
        for path in filter(os.path.isdir, EMPTY):
            script.append(f"mount -t tmpfs -o $(stat -Lc mode=%a,uid=%u,gid=%g {path}) tmpfs {path}")
        script.append(f"printf '127.0.0.1 localhost\\n{self.address()} {self.name}\\n' >/etc/hosts")
        script.append("for number in 1 2 3 4 5 6 7 8 9; do echo 10.0.0.$number node-$number; done >>/etc/hosts")
        script.append("echo ready; exec sleep infinity")
        unshare = ["unshare", "--net", "--mount", "--uts", "bash", "-euc", "\n".join(script)]
        holder = subprocess.Popen(unshare, stdout=subprocess.PIPE)
        if not holder.stdout.readline():
            raise Failure(f"cannot create the machine {self.name}")
        return holder

    def address(self):
        numbered = re.search(r"-(\d+)$", self.name)
        return f"10.0.0.{numbered[1] if numbered else 100 + len(self.site.machines)}"

    def connect(self):
        pid = self.holder.pid
        shell(f"ip link add to{pid} type veth peer name eth0 netns {pid}; ip link set to{pid} master bridge0 up")
        shell(f"nsenter -t {pid} -n sh -ec 'ip address add {self.address()}/24 dev eth0; ip link set eth0 up'")

    def session(self, user):
        if user not in self.sessions:
            self.sessions[user] = Session(self, user)
        return self.sessions[user]


class Session:
    """A user's shell on a machine. Each command inherits the variables and the directory of the previous one."""

    def __init__(self, machine, user):
        self.machine = machine
        self.user = pwd.getpwnam(user)
        home = str(machine.home)
        self.variables = {**machine.site.variables, "HOME": home, "PWD": home, "USER": user}

    def start(self, text):
        return Process(self, text)

    def run(self, text, typed=None):
        """Runs a command to its end. Returns its exit code and its output."""
        saved = self.machine.home / f".variables-of-{self.user.pw_name}"
        process = Process(self, f"set -a; trap 'env -0 >{saved}' EXIT\n{text}")
        process.close_input(typed)
        exit_code = process.wait()
        self.variables = dict(entry.split("=", 1) for entry in saved.read_text("utf-8").split("\0") if entry)
        self.variables.pop("SHLVL", None)
        return exit_code, process.output()


class Process:
    """A command in a process group of its own. Its output goes to a file, since servers inherit and keep it."""

    started = 0

    def __init__(self, session, text):
        Process.started += 1
        self.log = session.machine.root / f"{Process.started}.out"
        self.patience = PATIENCE_WITH_COMPILER if re.search(r"\b(cargo|go) (run|build|test)", text) else PATIENCE
        # Number of lines of the output that `await_lines` has used.
        self.lines_used = 0
        enter = ["nsenter", f"--target={session.machine.holder.pid}", "--net", "--mount", "--uts"]
        become = ["setpriv", f"--reuid={session.user.pw_uid}", f"--regid={session.user.pw_gid}", "--init-groups"]
        # A process in the background of a script ignores SIGINT, and its children would inherit that.
        run = ["env", "--default-signal", f"--chdir={session.variables['PWD']}", "bash", "--norc", "-o", "pipefail", "-c"]
        with self.log.open("w") as log:
            self.child = subprocess.Popen(
                [*enter, *become, *run, text],
                env=session.variables,
                stdin=subprocess.PIPE,
                stdout=log,
                stderr=log,
                text=True,
                start_new_session=True,
            )

    def output(self):
        return self.log.read_text("utf-8", "replace")

    def is_running(self):
        return self.child.poll() is None

    def type(self, line):
        self.child.stdin.write(line + "\n")
        self.child.stdin.flush()

    def close_input(self, typed=None):
        if typed:
            self.type(typed)
        self.child.stdin.close()

    def signal(self, number: signal.Signals):
        os.killpg(self.child.pid, number)

    def wait(self):
        try:
            return self.child.wait(self.patience)
        except subprocess.TimeoutExpired:
            raise Failure(f"the command has not ended after {self.patience} s:\n{self.output()}") from None

    def await_lines(self, expected):
        """Waits until the `expected` lines are printed, in any order. Returns the output since the previous call."""
        missing = list(expected)
        first = self.lines_used
        deadline = time.monotonic() + self.patience
        lines = []
        while missing:
            has_ended = not self.is_running()
            lines = self.output().split("\n")[:-1]
            while missing and self.lines_used < len(lines):
                remove_match(missing, lines[self.lines_used])
                self.lines_used += 1
            if missing and (has_ended or time.monotonic() > deadline):
                raise Failure(f"the command has not printed {missing}, but:\n" + "\n".join(lines[first:]))
            time.sleep(POLL_INTERVAL)
        return "\n".join(lines[first : self.lines_used])


def remove_match(patterns, line):
    """Removes the most specific one of `patterns` that matches `line`, if any does."""
    for pattern in sorted(patterns, key=lambda pattern: -len(pattern.replace("…", ""))):
        if re.fullmatch(as_expression(pattern), line.strip()):
            patterns.remove(pattern)
            return


def as_expression(pattern):
    """Returns the regular expression for a line of a page. The width of a table's columns depends on its values."""
    parts = [r" +".join(map(re.escape, re.split(" +", part))) for part in pattern.strip().split("…")]
    return ".*".join(parts)


def missing_lines(expected, output):
    missing = list(expected)
    for line in output.splitlines():
        remove_match(missing, line)
    return missing
