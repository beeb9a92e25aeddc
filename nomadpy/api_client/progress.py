"""The events with which libraries report progress. Each front end decides how to show them."""

from __future__ import annotations

from collections.abc import Callable
from typing import Literal, Self

from nomadpy.runtime.printable import printable

Kind = Literal["info", "warning", "image", "namespace", "volume", "variable", "job", "database"]


class ProgressEvent(str):
    """A message for people. `subject` names the object of that `kind` that it is about."""

    kind: Kind
    subject: str

    def __new__(cls, text: str, kind: Kind = "info", subject: str = "") -> Self:
        event = super().__new__(cls, text)
        event.kind, event.subject = kind, subject
        return event


Listener = Callable[[ProgressEvent], object]


def log_event(event: ProgressEvent) -> None:
    """The default listener. Unless the program configures logging, only warnings appear."""
    import logging

    level = logging.WARNING if event.kind == "warning" else logging.INFO
    logging.getLogger(__name__).log(level, printable(event))
