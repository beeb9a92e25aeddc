"""What the agent and the renderer's process say to each other."""

from __future__ import annotations

from typing import Any

import msgspec

from nomadpy.jobspec.template.inputs import Input


class Source(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A template. left, right: what encloses actions. strict: a key that a map does not have is an error."""

    text: str
    left: str = "{{"
    right: str = "}}"
    strict: bool = False

    def __repr__(self) -> str:
        """What may be logged."""
        return f"Source({len(self.text)} characters)"


class RenderRequest(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """All that a template's output depends on.

    known: values by input, as on the wire, None for what does not exist. namespace: the job's. denied: functions that the
    operator forbids. seed: of its random numbers.
    """

    source: Source
    known: list[tuple[Input, Any]] = []
    environment: dict[str, str] = {}
    namespace: str = "default"
    denied: list[str] = []
    now_ns: int = 0
    seed: bytes = b""

    def __repr__(self) -> str:
        """What may be logged."""
        return f"RenderRequest({self.source!r}, {len(self.known)} inputs)"


class Rendered(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """What came of it.

    error: why there is no output; it has no value that was read. missing: inputs that must be read first, or must exist;
    then output means nothing. names: variables of the environment that it asked for.
    """

    output: bytes = b""
    error: str = ""
    used: list[Input] = []
    missing: list[Input] = []
    names: list[str] = []

    def __repr__(self) -> str:
        """What may be logged."""
        return f"Rendered({len(self.output)} bytes, error={self.error!r})"
