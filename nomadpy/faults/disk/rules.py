"""Rules that make disk operations fail, stall or skip syncing, and a limit on free space."""

import errno
import os
import re
import threading

import msgspec

from nomadpy.runtime.entropy import Entropy

ERRORS = {"EIO": errno.EIO, "ENOSPC": errno.ENOSPC, "EROFS": errno.EROFS}

OPERATIONS = (
    "open", "read", "write", "truncate", "fsync", "create", "rename", "unlink", "mkdir", "rmdir", "fsyncdir",
)  # fmt: skip


class Rule(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """One fault. operations: their names, or "*" for all. pattern: a regular expression for the path. error: a key of ERRORS.

    lie: fsync and fsyncdir succeed without making anything durable. delay_s: a delay before the operation.
    """

    operations: list[str]
    pattern: str = ""
    probability: float = 1.0
    error: str = ""
    delay_s: float = 0.0
    lie: bool = False


class Rules:
    """The active rules. Thread-safe."""

    def __init__(self, source: Entropy) -> None:
        self._source = source
        self._rules: list[Rule] = []
        self._lock = threading.Lock()
        self._changed = threading.Condition(self._lock)
        self.counts: dict[str, int] = {}

    def add(self, rule: Rule) -> None:
        """Activate a rule. Raises ValueError if it is invalid."""
        unknown = [o for o in rule.operations if o not in (*OPERATIONS, "*")]
        if unknown or (rule.error and rule.error not in ERRORS):
            raise ValueError(f"unknown operation or error: {unknown or rule.error}")
        re.compile(rule.pattern)
        with self._lock:
            self._rules.append(rule)

    def clear(self) -> bool:
        """Remove all rules and release delayed operations. Returns whether any rule was ignoring syncs."""
        with self._lock:
            lied = any(rule.lie for rule in self._rules)
            self._rules = []
            self._changed.notify_all()
        return lied

    def meet(self, operation: str, path: str) -> bool:
        """Apply the rules before an operation, which may delay it or raise OSError. Return whether to fake its success."""
        lie = False
        with self._lock:
            self.counts[operation] = self.counts.get(operation, 0) + 1
            for rule in list(self._rules):
                if operation not in rule.operations and "*" not in rule.operations:
                    continue
                if not re.search(rule.pattern, path):
                    continue
                if rule.probability < 1.0 and self._source.uniform(0, 1) >= rule.probability:
                    continue
                self.counts["faults"] = self.counts.get("faults", 0) + 1
                if rule.delay_s:
                    self._changed.wait_for(lambda rule=rule: rule not in self._rules, rule.delay_s)  # type: ignore[misc]
                if rule.error:
                    code = ERRORS[rule.error]
                    raise OSError(code, os.strerror(code), path)
                lie = lie or rule.lie
        return lie


class Space:
    """The remaining free bytes, or None for no artificial limit."""

    def __init__(self) -> None:
        self.free: int | None = None

    def take(self, wanted: int) -> int:
        """Allocate up to `wanted` bytes. Raises OSError (ENOSPC) if any are requested and none are free."""
        if self.free is None or wanted <= 0:
            return wanted
        if self.free == 0:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        granted = min(wanted, self.free)
        self.free -= granted
        return granted

    def give(self, count: int) -> None:
        """Release `count` bytes."""
        if self.free is not None:
            self.free += max(0, count)
