"""Takes the steps of one page, and compares their results with what the page shows."""

import os
import re
import shlex
import signal
import time
from pathlib import Path

import cargo
from machine import PATIENCE, Site, missing_lines
from page import REPOSITORY, Failure, actions, is_run

# Pause before a command of an `eventually` block is repeated, in seconds.
REPEAT_INTERVAL = 0.2


class Reader:
    def __init__(self, directory, variables):
        self.site = Site(directory, variables)
        # The running command of each terminal, with the exit code that the page expects of it.
        self.terminals = {}
        self.libraries = os.environ.get("LIBRARIES")

    def follow(self, steps):
        if any(step.kind == "compiles from source" for step in steps):
            self.libraries = None
        for step in steps:
            try:
                self.take(step)
            except Failure as failure:
                raise Failure(f"{step.place}: {failure}") from None

    def take(self, step):
        if step.kind == "copy":
            source = REPOSITORY / step.text
            content = f"{source}/." if source.is_dir() else source
            self.do(step, f"cp -r --dereference {shlex.quote(str(content))} .")
        elif path := step.comments.get("file"):
            self.do(step, f"mkdir -p $(dirname {path}) && cat >{path}", typed=step.text.rstrip("\n"))
        elif is_run(step):
            step.text = with_installed_postgresql(step.text)
            for action in actions(step):
                self.act(step, action)

    def session(self, step):
        machine = self.site.machine(step.comments.get("on", "laptop"))
        return machine.session(step.comments.get("as", "root"))

    def do(self, step, text, typed=None):
        exit_code, output = self.session(step).run(text, typed)
        if exit_code != 0:
            raise Failure(f"{text}: {output}")

    def act(self, step, action):
        session = self.session(step)
        name = step.comments.get("terminal")
        label = name or session.machine.name
        show(label, {"command": f"$ {action.text}", "input": f"> {action.text}"}.get(action.kind, action.kind))
        if re.search(r"\bcargo (run|build|test)", action.text):
            cargo.prepare(session.variables["PWD"], self.libraries)
        if name:
            output = self.act_in_terminal(session, name, action)
        elif action.kind != "command":
            raise Failure(f"{action.kind} needs a terminal")
        elif background := re.fullmatch(r"(.*[^&])&( +#.*)?", action.text, re.S):
            output = session.start(background[1]).await_lines(action.expected)
        else:
            output = run_to_end(session, action, PATIENCE if "eventually" in step.comments else 0)
        show(label, output)

    def act_in_terminal(self, session, name, action):
        """Returns the output that has followed the action."""
        if action.kind == "command":
            self.await_end(name)
            self.terminals[name] = session.start(action.text), action.exit_code
        if name not in self.terminals:
            raise Failure(f"no command runs in the terminal {name}")
        process, _ = self.terminals[name]
        if action.kind == "input":
            process.type(action.text)
        elif number := {"^C": signal.SIGINT, "^Z": signal.SIGSTOP, "fg": signal.SIGCONT}.get(action.kind):
            process.signal(number)
        output = process.await_lines(action.expected)
        if action.kind == "^C":
            process.wait()
            del self.terminals[name]
        return output

    def await_end(self, name):
        """Waits until the previous command of a terminal has ended, as a reader must before the next one."""
        if name not in self.terminals:
            return
        process, expected = self.terminals.pop(name)
        exit_code = process.wait()
        # A negative code means that another step has killed it.
        if exit_code >= 0 and exit_code != expected:
            raise Failure(f"the previous command of {name} has ended with {exit_code}:\n{process.output()}")


def with_installed_postgresql(text):
    """Replaces the version 15, which the pages name in Debian's paths and commands, by the newest one that is installed."""
    versions = [int(path.parts[4]) for path in Path("/usr/lib/postgresql").glob("[1-9][0-9]/bin/initdb")]
    return re.sub(r"(?<=postgresql/)15\b|(?<=cluster )15(?= main)", str(max(versions, default=15)), text)


def run_to_end(session, action, patience):
    """Runs a command, and repeats it for `patience` seconds until it gives the page's result. Returns its output."""
    deadline = time.monotonic() + patience
    while True:
        exit_code, output = session.run(action.text)
        missing = missing_lines(action.expected, output)
        if exit_code == action.exit_code and not missing:
            return output
        if time.monotonic() >= deadline:
            break
        time.sleep(REPEAT_INTERVAL)
    if exit_code != action.exit_code:
        raise Failure(f"expected the exit code {action.exit_code}, and got {exit_code}:\n{output}")
    raise Failure(f"the command has not printed {missing}, but:\n{output}")


def show(label, text):
    for line in text.splitlines():
        print(f"{label:8}| {line}", flush=True)
