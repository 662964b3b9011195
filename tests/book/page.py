"""Reads a page into the steps that a reader takes. README.md in this directory describes the syntax."""

import re
import textwrap
from dataclasses import dataclass, field
from pathlib import Path

REPOSITORY = Path(__file__).resolve().parents[2]

# Comments that describe the next block, and those that are a step by themselves.
OF_BLOCK = {"terminal", "eventually", "on", "as", "not run", "file", "excerpt of"}
STANDALONE = {"copy", "after", "needs", "compiles from source"}

# Languages whose blocks have to come from a file that is tested.
PROGRAMMING_LANGUAGES = {"rust", "java", "python", "go"}

# Programs below these directories are compiled by `make test`, so a page may include them without running them.
COMPILED_ELSEWHERE = ("sdk/", "server/", "integrations/", "simulation/")

COMMENT = re.compile(r"\s*<!-- ([a-z ]+?)(?:: (.*?))? -->")
FENCE = re.compile(r"( *)(?:```|~~~)(.*)")
INCLUDE = re.compile(r"\{\{#include ([^:}]+)(?::([\w-]+))?\}\}")
ANCHOR_LINE = re.compile(r"\bANCHOR(_END)?: *([\w-]+)")


class Failure(Exception):
    """A difference between a page and the programs, or a mistake in a page."""


@dataclass
class Step:
    """A block, or a comment that stands alone."""

    # Page and line.
    place: str
    # The language of a block, or the name of a comment.
    kind: str
    # The content of a block with its includes resolved, or the argument of a comment.
    text: str = ""
    comments: dict = field(default_factory=dict)
    included: list = field(default_factory=list)


@dataclass
class Action:
    """Something that the reader types, and the lines that have to be printed afterwards."""

    # One of "command", "input", "^C", "^Z", "fg", and "watch" for lines that appear without any typing.
    kind: str
    text: str = ""
    exit_code: int = 0
    expected: list = field(default_factory=list)


def read(name):
    """Returns the steps of the page `name`, which is a path in the repository."""
    path = REPOSITORY / name
    lines = enumerate(path.read_text("utf-8").splitlines(), 1)
    steps = []
    comments = {}
    for number, line in lines:
        place = f"{name}:{number}"
        comment = COMMENT.fullmatch(line)
        fence = FENCE.fullmatch(line)
        if comment and comment[1] in OF_BLOCK:
            comments[comment[1]] = comment[2] or ""
            continue
        if comment and comment[1] in STANDALONE:
            steps.append(Step(place, comment[1], comment[2] or "", comments))
        elif line.strip() == "<!-- hidden":
            steps.append(Step(place, "console", take_until(lines, r"\s*-->", place), comments))
        elif fence:
            text = take_until(lines, r"\s*(```|~~~)", place)
            step = Step(place, fence[2].split(",")[0], comments=comments)
            step.text = INCLUDE.sub(lambda include: resolve(include, path, step), text)
            steps.append(step)
        elif comments:
            raise Failure(f"{place}: expected a block after the comment")
        comments = {}
    return steps


def take_until(lines, end, place):
    """Returns the lines before the one that matches `end`, without their common indentation."""
    taken = []
    for _, line in lines:
        if re.fullmatch(end, line):
            return textwrap.dedent("\n".join([*taken, line])).removesuffix(line.strip())
        taken.append(line)
    raise Failure(f"{place}: the block has no end")


def resolve(include, page, step):
    """Returns the text that mdBook shows for `include`."""
    path = (page.parent / include[1]).resolve()
    if not path.is_file():
        raise Failure(f"{step.place}: there is no file {include[1]}")
    step.included.append(str(path.relative_to(REPOSITORY)))
    lines = path.read_text("utf-8").splitlines()
    if not include[2]:
        return "\n".join(lines)
    shown = []
    is_inside = False
    for line in lines:
        anchor = ANCHOR_LINE.search(line)
        if anchor and anchor[2] == include[2]:
            is_inside = not anchor[1]
        elif is_inside and not anchor:
            shown.append(line)
    if not shown:
        raise Failure(f"{step.place}: {include[1]} has no anchor {include[2]}")
    return "\n".join(shown)


def actions(step):
    """Returns the actions of a console block."""
    found = [Action("watch")]
    lines = iter(step.text.splitlines())
    for line in lines:
        if line in ("^C", "^Z"):
            found.append(Action(line))
        elif line == "$ fg":
            found.append(Action("fg"))
        elif line.startswith("$ "):
            found.append(command(line[2:], lines))
        elif line.startswith("> ") and "terminal" in step.comments:
            found.append(Action("input", line[2:]))
        elif line.strip():
            found[-1].expected.append(line)
    if not found[0].expected:
        return found[1:]
    if "terminal" not in step.comments:
        raise Failure(f"{step.place}: the block begins with output, but has no terminal")
    return found


def command(text, lines):
    """Returns the command that begins with `text`, and takes its further lines from `lines`."""
    while text.endswith("\\"):
        text += "\n" + next(lines)
    stated = re.search(r" # .*exits with (\d+)", text)
    if here_document := re.search(r"<<-? *['\"]?([A-Z]+)", text):
        for line in lines:
            text += "\n" + line
            if line == here_document[1]:
                break
    return Action("command", text, int(stated[1]) if stated else 0)


def is_run(step):
    return step.kind == "console" and "not run" not in step.comments


def with_earlier_pages(name):
    """Returns the steps of a page, with those of the pages that it comes after in their place."""
    steps = []
    for step in read(name):
        steps += with_earlier_pages(step.text) if step.kind == "after" else [step]
    return steps


def check(name):
    """Returns the mistakes of a page that show without running it."""
    copied = tuple(step.text for step in with_earlier_pages(name) if step.kind == "copy")
    commands = "".join(step.text for step in with_earlier_pages(name) if is_run(step))
    copied += tuple(re.findall(r"\bcp (?:-r )?~/quipu/([\w./-]+)", commands))
    mistakes = []
    for step in read(name):
        if is_run(step):
            actions(step)
        if source := step.comments.get("excerpt of"):
            if not is_excerpt(step.text, (REPOSITORY / source).read_text("utf-8")):
                mistakes.append(f"{step.place}: the block is no excerpt of {source}")
        elif step.kind in PROGRAMMING_LANGUAGES and "not run" not in step.comments:
            unused = [path for path in step.included if not path.startswith(copied + COMPILED_ELSEWHERE)]
            if not step.included:
                mistakes.append(f"{step.place}: include this code from a file, or mark it as not run")
            elif unused and "file" not in step.comments:
                mistakes.append(f"{step.place}: the page never copies or saves {unused[0]}")
    return mistakes


def is_excerpt(text, source):
    """Returns true if `text` has consecutive lines of `source`, apart from anchors and indentation."""

    def normalized(lines):
        kept = [line.strip() for line in lines.splitlines() if not ANCHOR_LINE.search(line)]
        return "\n" + "\n".join(kept) + "\n"

    return normalized(text) in normalized(source)
