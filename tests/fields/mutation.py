"""Run a test as if the program parsed and validated a field, and then never used it."""

import functools
import os
import re
import signal
import sys
import time
import traceback
from pathlib import Path
from types import CodeType, FrameType
from typing import Any, NamedTuple

import pytest
from _pytest.runner import runtestprotocol

from tests.fields.inventory import Field

ROOT = Path(__file__).parents[2]
_PROGRAM = (f"{ROOT}/nomadpy/", f"{ROOT}/agent/")
_NOT_EFFECTS = re.compile(
    r"validation|config/(read|unused|cluster_defaults)\.py|agent_self|importers/|jobspec/diff"
    r"|reconcile/updates|:(\w*_(errors|warnings)|validate)$"
)
"""Code that only checks, compares, converts or displays values, as FILE:FUNCTION."""

omitted = ""
"""The path of the ignored field. A real agent runs in another process, so its file omits the setting."""


class Run(NamedTuple):
    passed: bool
    seconds: float


def run_test(item: pytest.Item, ignored: Field | None, timeout_s: float) -> Run:
    """Run one test in a child process. ignored: the program reads this field as unset."""
    started = time.monotonic()
    if (child := os.fork()) == 0:
        passed = False
        try:
            signal.alarm(int(timeout_s))
            if ignored is not None:
                _ignore(ignored)
            passed = all(report.passed for report in runtestprotocol(item, log=False))
        finally:
            os._exit(0 if passed else 1)
    return Run(os.waitpid(child, 0)[1] == 0, time.monotonic() - started)


def _ignore(field: Field) -> None:
    global omitted
    omitted = field.path
    slot, default = getattr(field.struct, field.attribute), field.default

    def read(struct: Any) -> Any:
        value = slot.__get__(struct)
        return default if value != default and _is_effect(sys._getframe(1)) else value

    setattr(field.struct, field.attribute, property(read, slot.__set__))


def _is_effect(reader: FrameType) -> bool:
    if not reader.f_code.co_filename.startswith(_PROGRAM):
        return False
    return not any(_only_checks(frame.f_code) for frame, _ in traceback.walk_stack(reader))


@functools.cache
def _only_checks(code: CodeType) -> bool:
    name = f"{code.co_filename.removeprefix(str(ROOT))}:{code.co_name}"
    return code.co_filename.startswith(_PROGRAM) and bool(_NOT_EFFECTS.search(name))
