"""Prepares the package of a page's program in Rust, so that it builds without a network."""

import json
import os
import re
import shutil
from pathlib import Path

from page import REPOSITORY, Failure

DEPENDENCIES = re.compile(r"^\[(?:dev-)?dependencies\]\n((?:[^\[\n].*\n|\n)*)", re.M)


def prepare(directory, libraries):
    """Prepares the package in `directory`, unless that was done before. `libraries` is the value of LIBRARIES."""
    directory = Path(directory)
    manifest = directory / "Cargo.toml"
    config = directory / ".cargo/config.toml"
    if not manifest.exists() or config.exists():
        return
    # Dependencies have the versions that this repository is tested with.
    shutil.copy(REPOSITORY / "Cargo.lock", directory)
    settings = (Path(__file__).parent / "cargo-config.toml").read_text("utf-8")
    # Cargo would compile the crates again for each page if it reached them through the page's own link.
    text = manifest.read_text("utf-8").replace('"../quipu/', f'"{REPOSITORY}/')
    if libraries:
        names = re.findall(r"^([\w-]+) *=", "".join(DEPENDENCIES.findall(text)), re.M)
        text = DEPENDENCIES.sub("", text)
        settings += f"\n[build]\nrustflags = {json.dumps(link_flags(names, libraries))}\n"
    else:
        settings += f"\n[build]\ntarget-dir = {json.dumps(str(shared_target()))}\n"
    manifest.write_text(text, "utf-8")
    config.parent.mkdir()
    config.write_text(settings, "utf-8")


def shared_target():
    return Path(os.environ.get("CARGO_TARGET_DIR", REPOSITORY / "target")).resolve() / "uses-quipu"


def link_flags(names, libraries):
    """Returns the flags of rustc that name the libraries of the crates `names`."""
    all_messages = Path(libraries).read_text().splitlines()
    # Cargo builds the libraries for macros apart, without overflow checks.
    messages = "".join(line for line in all_messages if '"overflow_checks":true' in line)
    flags = []
    for name in names:
        name = name.replace("-", "_")
        files = sorted(set(re.findall(rf'[^"]*/lib{name}-[0-9a-f]*\.rlib', messages)))
        if len(files) != 1:
            raise Failure(f"expected one library {name} in {libraries}, and found {files}")
        flags.append(f"--extern={name}={files[0]}")
    # These libraries need further ones, and macros. Each has a directory of its own.
    directories = set(re.findall(r'"([^"]*)/lib[^"/]*\.(?:rlib|so)"', "".join(all_messages)))
    return flags + [f"-Ldependency={directory}" for directory in sorted(directories)]
