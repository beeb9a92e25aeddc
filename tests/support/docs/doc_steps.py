"""Turn a page into the steps that its reader takes. CONTRIBUTING.md describes the conventions."""

import dataclasses
import re
from pathlib import Path

from tests.support.docs.doc_blocks import Block, blocks_of

SHELL_LANGUAGES = ("sh", "console")
_FILE_NAME = re.compile(r"# ([\w.-]+\.(?:hcl|yaml|awk))\n")
_EXIT_CODE = re.compile(r"# exits with (\d+)")
_HEREDOC = re.compile(r"<<'?(\w+)'?")


@dataclasses.dataclass(frozen=True)
class Step:
    """One command, with the output and exit code that the page promises."""

    place: str
    command: str
    expected_output: list[str] = dataclasses.field(default_factory=list)
    keeps_running: bool = False

    @property
    def exit_code(self) -> int:
        match = _EXIT_CODE.search(self.command)
        return int(match[1]) if match else 0


def file_name(block: Block) -> str | None:
    """Return the name under which a reader saves the block, if it is a file."""
    if block.mark.startswith("file:"):
        return block.mark.removeprefix("file:").strip()
    named = _FILE_NAME.match(block.text)
    return named[1] if named else None


def steps_of_block(block: Block) -> list[Step]:
    if block.mark.startswith("not run:"):
        return []
    if name := file_name(block):
        return [Step(block.place, f"cat > {name} <<'END_OF_FILE'\n{block.text}END_OF_FILE")]
    keeps_running = block.mark == "keeps running"
    if block.language == "sh":
        return [Step(block.place, block.text.rstrip(), keeps_running=keeps_running)]
    if block.language != "console":
        return []
    steps: list[Step] = []
    lines = iter(block.text.splitlines())
    for line in lines:
        if not line.startswith("$ "):
            steps[-1].expected_output.append(line)
            continue
        typed = [line[2:]]
        while typed[-1].endswith(("\\", "|")):
            typed.append(next(lines))
        if heredoc := _HEREDOC.search(typed[-1]):
            while typed[-1] != heredoc[1]:
                typed.append(next(lines))
        steps.append(Step(block.place, "\n".join(typed), keeps_running=keeps_running))
    return steps


def steps_of(document: Path) -> list[Step]:
    """Return the steps of a page, including its hidden setup."""
    return [step for block in blocks_of(document, hidden=True) for step in steps_of_block(block)]
