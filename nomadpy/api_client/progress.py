"""The events with which libraries report progress. Each front end decides how to show them."""

from collections.abc import Callable
from typing import Literal, Self
lazy import logging

from nomadpy.runtime.printable import printable

Kind = Literal[
    "info", "step", "warning", "image", "namespace", "volume", "variable", "job", "database"
]
"""A `step` says what an operation is doing, so a display may replace it with the next one."""


class ProgressEvent(str):
    """A message for people. `subject` names the object of that `kind` that it is about."""

    kind: Kind
    subject: str

    def __new__(cls, text: str, kind: Kind = "info", subject: str = "") -> Self:
        event = super().__new__(cls, text)
        event.kind, event.subject = kind, subject
        return event


Listener = Callable[[ProgressEvent], object]


class Meter:
    """A listener that extends this class also gets updates that are too frequent to log."""

    def advance(self, subject: str, text: str, fraction: float | None = None) -> None:
        """Show what a long step is doing, and how much of it is done if that is known."""

    def finish(self, subject: str, text: str) -> None:
        """Show a step's result."""


def meter_of(listener: object) -> Meter:
    """Return the listener if it is a meter, or else one that shows nothing."""
    return listener if isinstance(listener, Meter) else Meter()


def log_event(event: ProgressEvent) -> None:
    """The default listener. Unless the program configures logging, only warnings appear."""
    level = logging.WARNING if event.kind == "warning" else logging.INFO
    logging.getLogger(__name__).log(level, printable(event))
