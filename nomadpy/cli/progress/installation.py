"""Show the setup of hosts: one live line per host in a terminal, and otherwise its main steps as plain lines."""

import contextlib
import sys
import threading
from collections.abc import Callable, Iterable, Iterator

from nomadpy.api_client.progress import ProgressEvent
from nomadpy.cli.core.flags import Options
from nomadpy.cli.core.output import show_event, warn
from nomadpy.cli.core.terminal import wants_color
from nomadpy.cli.progress.display import Display, Heartbeat, is_live, wrapped
from nomadpy.provisioning.host.process import Detail

Report = Callable[[str], None]

_LOST = "Lost the connection"


class InstallationProgress:
    """The display runs only during `showing` and `step`. Thread-safe."""

    def __init__(self, options: Options) -> None:
        self.is_live = is_live(options)
        self._is_verbose = options.on("verbose")
        self._heartbeat = Heartbeat()
        self.display: Display = self._heartbeat
        self._users = 0
        self._remarks: list[str] = []
        self._host_output: dict[str, list[str]] = {}
        self._lock = threading.Lock()
        if self.is_live:
            from nomadpy.cli.progress.board import Board

            self.display = Board(color=wants_color(options, sys.stdout))

    @contextlib.contextmanager
    def showing(self, step: str = "") -> Iterator[None]:
        """Keep the display running. Anything in the block that prompts must pause it."""
        with self._lock:
            self._users += 1
        try:
            if step:
                self.display.show_step(step)
            yield
        finally:
            with self._lock:
                self._users -= 1
                is_last = not self._users
                if is_last:
                    self.display.close()
            if is_last:
                self.print_remarks()

    def print_remarks(self) -> None:
        """Print the warnings that were held back so that those of several hosts could be merged."""
        with self._lock:
            remarks, self._remarks = self._remarks, []
            output, self._host_output = self._host_output, {}
        remarks += [f"{prefix} {_in_one_line(lines)}" for prefix, lines in sorted(output.items())]
        for remark in merged(remarks):
            warn(wrapped(remark))

    def show_event(self, event: ProgressEvent) -> None:
        """Print an event, unless the live display shows it or holds it back."""
        if event.kind == "step" and self._users:
            self.display.show_step(event)
            if self.is_live:
                return
        if self.is_live and self._users and self._holds_back(event):
            return
        show_event(event)
        self._heartbeat.postpone()

    def _holds_back(self, event: ProgressEvent) -> bool:
        prefix, _, text = event.partition(" ")
        with self._lock:
            if event.kind == "warning":
                self._remarks.append(event)
            elif prefix.startswith("[") and not text.startswith(_LOST):
                self._host_output.setdefault(prefix, []).append(text)
            else:
                return False
        return True

    def show_host(self, host: str, text: str, print_line: Report, *, is_done: bool = False) -> None:
        """Show a host's current step, or its result."""
        if self._users:
            self.display.update(host, text, "good" if is_done else "busy")
        if not (self._users and self.is_live):
            print_line(text)

    @contextlib.contextmanager
    def step(self, host: str, result: str, print_line: Report) -> Iterator[Report]:
        """Yield the receiver of a step's progress. print_line: gets the lines that the display does not show."""

        def report(text: str) -> None:
            if text.startswith(("Warning", _LOST)):
                print_line(text)
            elif not isinstance(text, Detail):
                self.show_host(host, text, print_line)
            else:
                self.display.update(host, text, fraction=text.fraction)
                if self._is_verbose and text.fraction is None:
                    print_line(text)

        with self.showing():
            try:
                yield report
            except BaseException:
                self.display.update(host, "The installation did not finish", "bad")
                raise
            self.display.update(host, result, "good")


def merged(remarks: Iterable[str]) -> list[str]:
    """Merge the remarks that differ in a single word, which is typically a host's name."""
    groups: list[list[str]] = []
    for remark in dict.fromkeys(remarks):
        for group in groups:
            if len(_varying_columns([*group, remark])) == 1:
                group.append(remark)
                break
        else:
            groups.append([remark])
    return [_with_variants(group) for group in groups]


def _varying_columns(remarks: list[str]) -> list[int]:
    rows = [remark.split(" ") for remark in remarks]
    if len({len(row) for row in rows}) > 1:
        return []
    return [index for index, words in enumerate(zip(*rows, strict=True)) if len(set(words)) > 1]


def _with_variants(remarks: list[str]) -> str:
    words = remarks[0].split(" ")
    for index in _varying_columns(remarks):
        others = ", ".join(remark.split(" ")[index].strip("[]:,.") for remark in remarks[1:])
        name = words[index].rstrip(":,.")
        words[index] = words[index].replace(name, f"{name} (also {others})", 1)
    return " ".join(words)


def _in_one_line(lines: Iterable[str]) -> str:
    return ". ".join(dict.fromkeys(" ".join(line.split()).rstrip(".") for line in lines))
