"""Messages between the agent and the renderer process."""

from typing import Any

import msgspec

from nomadpy.jobspec.template.inputs import Input


class Source(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A template. left, right: action delimiters. strict: a missing map key is an error."""

    text: str
    left: str = "{{"
    right: str = "}}"
    strict: bool = False

    def __repr__(self) -> str:
        """Omit values that may be secret."""
        return f"Source({len(self.text)} characters)"


class RenderRequest(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """Everything that a template's output depends on.

    known: wire-format values by input, or None for inputs that do not exist. namespace: the job's. denied:
    functions that the operator disabled. seed: the random seed.
    """

    source: Source
    known: list[tuple[Input, Any]] = []
    environment: dict[str, str] = {}
    namespace: str = "default"
    denied: list[str] = []
    now_ns: int = 0
    seed: bytes = b""

    def __repr__(self) -> str:
        """Omit values that may be secret."""
        return f"RenderRequest({self.source!r}, {len(self.known)} inputs)"


class Rendered(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The result of a render.

    error: why it failed; never contains input values. missing: inputs that have not been read yet or do not exist;
    if there are any, the output is invalid. names: the environment variables that it used.
    """

    output: bytes = b""
    error: str = ""
    used: list[Input] = []
    missing: list[Input] = []
    names: list[str] = []

    def __repr__(self) -> str:
        """Omit values that may be secret."""
        return f"Rendered({len(self.output)} bytes, error={self.error!r})"
