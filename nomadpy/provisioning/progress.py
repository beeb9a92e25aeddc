"""How host operations report what they do, and obtain the decisions that a plan could not foresee."""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Callable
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

    def approves(self, _question: str) -> bool:
        """Whether to continue with a step that differs from the confirmed plan."""
        return False

    def accepts(self, _offer: str) -> bool:
        """Whether to make an optional change. Confirming a plan in advance is not consent to this."""
        return False

    def sudo_password(self, destination: str) -> str:
        """Return the password for a host. Raises CliError."""
        raise CliError(
            f"sudo needs a password on {destination}. "
            "Run this command in a terminal, connect as root, or allow sudo without a password."
        )


LOGGED = Progress()
