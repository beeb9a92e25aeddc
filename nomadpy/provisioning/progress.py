"""How host operations report what they do, and obtain the decisions that a plan could not foresee."""

import contextlib
import threading
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager

from nomadpy.api_client.errors import CliError
from nomadpy.api_client.progress import Kind, Listener, ProgressEvent, log_event

Report = Callable[[str], None]


class Progress:
    """Sends events to a listener, and declines every question. A front end overrides what it can do better. Thread-safe."""

    def __init__(self, listener: Listener = log_event) -> None:
        self.listener = listener
        self._lock = threading.Lock()

    def report(self, text: str, kind: Kind = "info") -> None:
        """Send an event."""
        with self._lock:
            self.listener(ProgressEvent(text, kind))

    def warn(self, text: str) -> None:
        """Send a warning."""
        self.report(text, "warning")

    def step(self, _host: str, _result: str, report: Report) -> AbstractContextManager[Report]:
        """Return the receiver of an installation step's many lines."""
        return contextlib.nullcontext(report)

    def stage(self, _host: str, text: str, report: Report, *, is_done: bool = False) -> None:  # noqa: ARG002
        """Show what a host's setup is doing, or its result."""
        report(text)

    def prompting(self) -> AbstractContextManager[None]:
        """Return the context for a block in which ssh or sudo may prompt."""
        return contextlib.nullcontext()

    def approves(self, _question: str) -> bool:
        """Whether to continue with a step that differs from the confirmed plan."""
        return False

    def accepts(self, _offer: str) -> bool:
        """Whether to make an optional change. Confirming a plan in advance is not consent to this."""
        return False

    def accepts_changes(self, changes: Sequence[str], offer: str, answer: bool | None) -> bool:
        """Like `accepts`, for changes that are shown first. answer: one that was given in advance."""
        for change in changes:
            self.report(change)
        return self.accepts(offer) if answer is None else answer

    def sudo_password(self, destination: str) -> str:
        """Return the password for a host. Raises CliError."""
        raise CliError(
            f"sudo needs a password on {destination}. "
            "Run this command in a terminal, connect as root, or allow sudo without a password."
        )


LOGGED = Progress()
