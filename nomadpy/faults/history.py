"""The history of a run, with one JSON line per record. It is the checkers' only input.

Each operation has an invocation and a completion. The completion's type is `ok` if it took effect between the two, `fail` if it
never will, and `info` if it may have or may still.
"""

import threading
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any, Literal

import msgspec

NEMESIS = -1
OBSERVER = -2
SCALES = -3
FOREVER = 1 << 62

Kind = Literal["invoke", "ok", "fail", "info"]
Outcome = Literal["ok", "conflict", "fail", "info"]
OUTCOMES: tuple[Outcome, ...] = ("ok", "conflict", "fail", "info")


class Op(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A history record. `time` is in nanoseconds since the run began. `process` is a client number, NEMESIS, OBSERVER
    (leadership) or SCALES (resource usage).

    `version` is the ModifyIndex that was read or written, or 0 for a missing object. `cas` is the index that a write required.
    A failed check-and-set has the value and version that it found.
    """

    time: int
    type: Kind
    process: int
    f: str
    key: str = ""
    value: Any = None
    version: int | None = None
    cas: int | None = None
    node: str = ""
    error: str = ""
    phase: str = ""


class Call(msgspec.Struct, frozen=True, kw_only=True):
    """An invocation and its completion. `end_ns` is FOREVER if the operation may still take effect."""

    invoke: Op
    done: Op

    @property
    def start_ns(self) -> int:
        """The invocation time."""
        return self.invoke.time

    @property
    def end_ns(self) -> int:
        """The latest time at which it can have taken effect."""
        return FOREVER if self.done.type == "info" else self.done.time

    @property
    def outcome(self) -> Outcome:
        """The completion's type. An expected rejection, such as a failed check-and-set, is a conflict."""
        done = self.done
        if done.type == "fail" and (done.version is not None or done.error.startswith("409")):
            return "conflict"
        return done.type if done.type != "invoke" else "info"

    def describe(self) -> str:
        """Return a one-line description."""
        i, d = self.invoke, self.done
        request = i.f + (f" {i.key}" if i.key else "")
        if i.value is not None:
            request += f" = {short(i.value)}"
        if i.cas is not None:
            request += f" if version {i.cas}"
        result = str(d.type)
        if d.value is not None and d.value != i.value:
            result += f" {short(d.value)}"
        if d.version is not None:
            result += f" (version {d.version})"
        if d.error:
            result += f": {d.error[:120]}"
        interval = f"{i.time / 1e9:9.4f} .. {d.time / 1e9:9.4f} s"
        return f"{interval}  process {i.process} at {i.node or '?'}: {request} -> {result}"


def short(value: Any) -> str:
    """Abbreviate a value."""
    text = msgspec.json.encode(value).decode()
    return text if len(text) <= 60 else f"{text[:28]} ... {text[-28:]}"


class History:
    """All records of a run, in time order."""

    def __init__(self, ops: Iterable[Op]) -> None:
        self.ops = sorted(ops, key=lambda op: op.time)

    def calls(self, *functions: str) -> list[Call]:
        """Return the clients' operations by start time. Those without a completion end as `info`."""
        paired: list[Call] = []
        open_calls: dict[int, Op] = {}
        last = self.ops[-1].time if self.ops else 0
        for op in self.ops:
            if op.process < 0:
                continue
            if op.type == "invoke":
                # A process that invokes again without a completion was interrupted, so the outcome is unknown.
                self._cut_off(open_calls.pop(op.process, None), last, paired)
                open_calls[op.process] = op
            elif op.process in open_calls:
                paired.append(Call(invoke=open_calls.pop(op.process), done=op))
        for op in open_calls.values():
            self._cut_off(op, last, paired)
        if functions:
            paired = [c for c in paired if c.invoke.f in functions]
        return sorted(paired, key=lambda c: c.start_ns)

    @staticmethod
    def _cut_off(op: Op | None, last: int, paired: list[Call]) -> None:
        if op is not None:
            done = msgspec.structs.replace(op, type="info", time=last, error="never completed")
            paired.append(Call(invoke=op, done=done))

    def events(self, process: int) -> list[Op]:
        """The records of NEMESIS, OBSERVER or SCALES."""
        return [op for op in self.ops if op.process == process]


class Recorder:
    """Writes records to a file immediately, so that they survive a crash. Thread-safe."""

    def __init__(self, path: Path) -> None:
        self._file = path.open("wb", buffering=1 << 16)
        self._lock = threading.Lock()
        self._encode = msgspec.json.Encoder().encode

    def write(self, op: Op) -> None:
        """Add one record."""
        line = self._encode(op) + b"\n"
        with self._lock:
            self._file.write(line)

    def close(self) -> None:
        """Close the file. No more records can be written."""
        with self._lock:
            self._file.close()


def read_history(path: Path) -> History:
    """Read a history file, ignoring a last line truncated by a crash.

    Raises ValueError for an invalid line or a completion without an invocation, because a partial history would give a
    misleading verdict.
    """
    decode = msgspec.json.Decoder(Op).decode
    ops = []
    in_flight: set[int] = set()
    lines = path.read_bytes().split(b"\n")
    for number, line in enumerate(lines):
        if not line:
            continue
        try:
            op = decode(line)
        except msgspec.DecodeError as cause:
            if number < len(lines) - 1:
                raise ValueError(f"{path}, line {number + 1}: not a record: {cause}") from cause
            continue
        if op.process >= 0:
            if op.type != "invoke" and op.process not in in_flight:
                raise ValueError(
                    f"{path}, line {number + 1}: process {op.process} completes an operation that it did not begin"
                )
            (in_flight.add if op.type == "invoke" else in_flight.discard)(op.process)
        ops.append(op)
    return History(ops)


def by_key(calls: Iterable[Call]) -> Iterator[tuple[str, list[Call]]]:
    """Group calls by key, in key order."""
    groups: dict[str, list[Call]] = {}
    for call in calls:
        groups.setdefault(call.invoke.key, []).append(call)
    yield from sorted(groups.items())
