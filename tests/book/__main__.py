"""Checks all pages, installs what they need, and follows each in namespaces of its own. See README.md."""

import os
import shutil
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import page
from page import REPOSITORY, Failure
from reader import Reader

HERE = Path(__file__).resolve().parent
CACHE = Path(os.environ.get("QUIPU_CACHE", Path.home() / ".cache/quipu")) / "kafka"
USAGE = "usage: tests/book/run PROGRAMS [PAGE…], or tests/book/run --check [PAGE…]"

# Pages mostly wait, so several are followed at once.
PAGES_AT_ONCE = 3
# Number of lines of a failed page's transcript that are shown.
SHOWN_LINES = 60

# With the default, three nodes reserve 1.6 GB. `quipu up` passes no variables to its nodes, so it gets a flag.
SMALL_QUIPU = """#!/bin/bash
[ "$1" != up ] || set -- "$@" --set journal.segment_bytes=4194304
exec -a quipu {real} "$@"
"""


def all_pages():
    return ["README.md", *sorted(str(path.relative_to(REPOSITORY)) for path in REPOSITORY.glob("docs/**/*.md"))]


def check(names):
    mistakes = [mistake for name in names for mistake in page.check(name)]
    if mistakes:
        raise Failure("\n".join(mistakes))


def install(names):
    steps = [step for name in names for step in page.with_earlier_pages(name)]
    parts = sorted({part for step in steps if step.kind == "needs" for part in step.text.split()})
    subprocess.run([REPOSITORY / "tests/kafka/install", "packet-filters", *parts], check=True)


def follow_all(programs, names):
    """Follows the pages that have commands. With one page, its transcript is shown while it runs."""
    names = [name for name in names if any(map(page.is_run, page.read(name)))]
    # A page that another one comes after is followed as a part of that one.
    earlier = {step.text for name in names for step in page.read(name) if step.kind == "after"}
    names = [name for name in names if name not in earlier]
    install(names)
    # Not below /tmp, of which each machine has a copy.
    with tempfile.TemporaryDirectory(prefix="quipu-book.", dir="/var/tmp") as directory:
        directory = Path(directory)
        directory.chmod(0o755)
        copy_programs(programs, directory / "bin")
        with ThreadPoolExecutor(PAGES_AT_ONCE) as pool:
            results = list(pool.map(lambda name: follow_apart(directory, name, len(names) == 1), names))
    failed = [name for name, has_passed in zip(names, results) if not has_passed]
    if failed:
        raise Failure("these pages differ from the programs: " + ", ".join(failed))


def copy_programs(programs, destination):
    """Copies the programs and the stand-ins, because other users than root may be unable to reach the originals."""
    shutil.copytree(HERE / "bin", destination)
    for name in "quipu", "quipu-postgres":
        if not (programs / name).is_file():
            raise Failure(f"{programs / name} is no program: build it first")
    shutil.copy(programs / "quipu-postgres", destination)
    (destination / "real").mkdir()
    shutil.copy(programs / "quipu", destination / "real")
    (destination / "quipu").write_text(SMALL_QUIPU.format(real=destination / "real/quipu"))
    (destination / "quipu").chmod(0o755)


def follow_apart(directory, name, is_shown):
    """Follows one page in a process whose end also ends all that the page has started. Returns true if it passes."""
    began = time.monotonic()
    machines = Path(tempfile.mkdtemp(dir=directory))
    machines.chmod(0o755)
    apart = ["unshare", "--net", "--mount", "--pid", "--ipc", "--fork", "--kill-child", "--mount-proc"]
    # The shell is process 1, which collects orphans.
    reap = ["bash", "-c", '"$@"; exit', "bash"]
    follow = [sys.executable, "-B", HERE, "--inside", machines, name]
    output = None if is_shown else subprocess.PIPE
    result = subprocess.run([*apart, *reap, *follow], stdout=output, stderr=subprocess.STDOUT, text=True)
    shutil.rmtree(machines)
    has_passed = result.returncode == 0
    if not has_passed and not is_shown:
        print(*result.stdout.splitlines()[-SHOWN_LINES:], sep="\n")
    print(f"{name}: {'ok' if has_passed else 'FAILED'} after {time.monotonic() - began:.0f} s", flush=True)
    return has_passed


def follow_inside(machines, name):
    home = Path.home()
    variables = {
        "PATH": f"{machines.parent}/bin:{CACHE}/py/bin:{os.environ['PATH']}",
        "LC_ALL": "C.UTF-8",
        "MACHINES": str(machines),
        "KAFKA_JARS": str(CACHE / "kafka"),
        "QUIPU_JOURNAL_SEGMENT_BYTES": "4194304",
        # The compilers keep their caches, although each machine has a home directory of its own.
        "CARGO_HOME": os.environ.get("CARGO_HOME", str(home / ".cargo")),
        "RUSTUP_HOME": os.environ.get("RUSTUP_HOME", str(home / ".rustup")),
        "CARGO_NET_OFFLINE": "true",
        "GOMODCACHE": str(CACHE / "go/modules"),
        "GOCACHE": str(CACHE / "go/build"),
        "GOPROXY": "off",
        # No page may need a C++ compiler.
        "CXX": "/bin/false",
    }
    Reader(machines, variables).follow(page.with_earlier_pages(name))


def main(arguments):
    match arguments:
        case ["--inside", machines, name]:
            follow_inside(Path(machines), name)
        case ["--check", *names]:
            check(names or all_pages())
        case [programs, *names] if not programs.startswith("-"):
            check(names or all_pages())
            if os.geteuid() != 0:
                raise Failure("the machines of a page need root")
            follow_all(Path(programs).resolve(), names or all_pages())
        case _:
            raise Failure(USAGE)


if __name__ == "__main__":
    try:
        main(sys.argv[1:])
    except Failure as failure:
        sys.exit(f"tests/book: {failure}")
