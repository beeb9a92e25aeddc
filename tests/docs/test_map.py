"""Everything that the docs reference exists: links, headings, paths, ./run targets and error messages."""

import re
import shlex
from pathlib import Path

import pytest

from nomadpy.cli.core.flags import parse
from nomadpy.cli.registry import ALIASES, COMMANDS, find
from tests.support.docs.doc_blocks import (
    DOCUMENTS,
    ROOT,
    anchors_of,
    blocks_of,
    links_of,
    name_of,
    prose_of,
)

SOURCES = [
    path.read_text(encoding="utf-8")
    for directory in ("nomadpy", "agent")
    for path in (ROOT / directory).rglob("*.py")
]
# String literals that are split over lines read as one text.
JOINED = [re.sub(r'"\s*\n\s*f?"', "", text) for text in SOURCES]
CODE = re.compile(r"`([^`\n]+)`")
PATH = re.compile(r"(?:nomadpy|agent|tests|docs|config|bench)/[\w./-]*")
CONTENTS_ENTRY = re.compile(r"^- \[[^\]]+\]\(([^)]+)\)(?:: .+)?$", re.MULTILINE)


@pytest.mark.parametrize("document", DOCUMENTS, ids=name_of)
def test_links_resolve(document: Path) -> None:
    for link in links_of(document):
        if link.startswith("https://"):
            continue
        path, _, anchor = link.partition("#")
        target = (document.parent / path).resolve() if path else document
        assert target.exists(), link
        if anchor:
            assert anchor in anchors_of(target), link


@pytest.mark.parametrize("document", DOCUMENTS, ids=name_of)
def test_paths_exist(document: Path) -> None:
    for code in CODE.findall(prose_of(document)):
        for path in PATH.findall(code) if PATH.fullmatch(code) else []:
            if "NAME" not in path:
                assert (ROOT / path.rstrip("/")).exists(), f"{name_of(document)}: {path}"


@pytest.mark.parametrize("document", DOCUMENTS, ids=name_of)
def test_targets_of_run_and_commands_exist(document: Path) -> None:
    targets = set(re.findall(r"^    ([\w-]+)\) #", (ROOT / "run").read_text("utf-8"), re.MULTILINE))
    text = document.read_text(encoding="utf-8")
    for target in re.findall(r"\./run ([a-z][\w-]*)", text):
        assert target in targets, target
    first_words = {name.split()[0] for name in (*COMMANDS, *ALIASES)}
    for line in re.findall(r"`nomadpy ([a-z][^`\n]*)`", text):
        name, rest = find(line.split())
        if name:
            entry = COMMANDS[name]
            command = entry.load()
            parse(command.all_flags, rest, flags_end_after=command.flags_end_after)
        else:
            # A group of commands, such as `nomadpy job`.
            assert line in first_words, line


@pytest.mark.parametrize("document", DOCUMENTS, ids=name_of)
def test_commands_that_are_not_run_have_valid_flags(document: Path) -> None:
    for block in blocks_of(document):
        if block.mark.startswith("not run:"):
            for line in re.findall(
                r"^(?:\$ |.* \| )?nomadpy ([a-z][^#\n]*)", block.text, re.MULTILINE
            ):
                name, rest = find(shlex.split(line))
                assert name, f"{block.place}: {line}"
                command = COMMANDS[name].load()
                parse(command.all_flags, rest, flags_end_after=command.flags_end_after)


def test_the_table_of_contents_lists_every_page_of_the_manual_once() -> None:
    contents = ROOT / "docs/README.md"
    listed = CONTENTS_ENTRY.findall(contents.read_text(encoding="utf-8"))
    pages = [page for page in contents.parent.rglob("*.md") if page != contents]
    assert sorted(listed) == sorted(page.relative_to(contents.parent).as_posix() for page in pages)


def test_the_map_is_short_and_every_name_in_it_exists() -> None:
    architecture = (ROOT / "ARCHITECTURE.md").read_text(encoding="utf-8")
    index = (ROOT / "nomadpy/README.md").read_text(encoding="utf-8")
    prose = architecture.partition("## Kinds of health")[0]
    text = architecture + index
    assert len(prose.splitlines()) < 185
    assert [
        row for row in index.partition("## The path")[0].splitlines() if len(PATH.findall(row)) > 2
    ] == []
    mentioned = {path.rstrip("/.") for path in PATH.findall(text)}
    assert len(mentioned) > 50
    assert sorted(path for path in mentioned if not (ROOT / path).exists()) == []


def test_every_error_of_the_troubleshooting_table_is_one_we_print() -> None:
    page = (ROOT / "docs/how-to/troubleshooting.md").read_text(encoding="utf-8")
    table = page.partition("## Error messages")[2]
    rows = re.findall(r"^\| `([^`]+)` \|", table, re.MULTILINE)
    assert len(rows) > 15
    # A log line is a message and its fields.
    texts = [row.partition(": address=")[0] for row in rows]
    missing = [row for row in texts if not any(row in source for source in JOINED)]
    assert missing == []
