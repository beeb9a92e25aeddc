"""Read runbooks from the manual, and type their commands into a root shell on a host."""

import dataclasses
import re
import time

from tests.support.docs.doc_blocks import ROOT, blocks_of
from tests.support.docs.doc_output import match
from tests.support.docs.doc_steps import Step, steps_of_block
from tests.support.waiting import TIMEOUT_S

_READ_ONLY = re.compile(r"nomadpy [a-z ]*\b(status|health|list-peers|members|verify)\b")


class Section:
    """The part of a page, such as `how-to/repair`, under one heading. steps: its console commands, even those that doc tests skip."""

    def __init__(self, page, heading):
        document = ROOT / f"docs/{page}.md"
        self.place = f"{page}.md, {heading}"
        self.text = document.read_text().split(f"\n## {heading}\n")[1].split("\n## ")[0]
        self.blocks = [block for block in blocks_of(document) if block.heading == heading]
        self.steps = [
            step
            for block in self.blocks
            if block.language == "console"
            for step in steps_of_block(dataclasses.replace(block, mark=""))
        ]

    def inline(self, command):
        """Return a command that the section gives in its prose."""
        assert f"`{command}`" in " ".join(self.text.split()), f"{self.place} lacks `{command}`"
        return Step(self.place, command)


def type_in(host, *steps, examples=None):
    """Run steps, check the output that the page shows, and return the last output.

    examples: the real value for each example name or address. Variables persist between calls, as in one shell.
    """

    def real(text):
        names = "|".join(map(re.escape, examples or ()))
        return re.sub(names, lambda match: examples[match[0]], text) if names else text

    for step in steps:
        command, expected = real(step.command), [real(line) for line in step.expected_output]
        deadline = time.monotonic() + (TIMEOUT_S if _READ_ONLY.match(command) else 0)
        while True:
            done = host.attempt(
                "touch .variables; . ./.variables\n"
                "trap 'declare -p old ${!NOMAD_@} ${!AWS_@} >.variables 2>/dev/null' EXIT\n"
                f"{command}"
            )
            missing, _ = match(expected, done.stdout)
            if (done.returncode == 0 and not missing) or time.monotonic() > deadline:
                break
            time.sleep(2)
        print(f"{time.strftime('%X')} {host.name}$ {command}\n{done.stdout}", end="", flush=True)
        assert done.returncode == 0, f"{step.place}: {command}\n{done.stdout}"
        assert not missing, f"{step.place}: {command} did not print {missing}\n{done.stdout}"
    return done.stdout


def printed_join_command(output, flags=""):
    """Return the command that `cluster token create` printed."""
    token = re.search(r"nomadpy cluster join (\S+)", output)[1]
    return Step("cluster token create", " ".join(f"nomadpy cluster join {flags} {token}".split()))
