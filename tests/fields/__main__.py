"""`python -m tests.fields [PREFIX...]`: check that each `mutation` or `agent` test fails when its field is ignored."""

import gc
import os
import sys

import pytest

from tests.fields import ledger
from tests.fields.inventory import by_path
from tests.fields.mutation import Run, run_test

ISOLATED = "NOMADPY_FIELDS_ISOLATED"
SETUP = 'ip link set lo up && mount -t tmpfs tmpfs /run && "$@"; exit $?'
TIMEOUT_S = 120


def timeout_s(proof: str, control: Run) -> float:
    """A test of a real agent fails by itself, and must get the time to stop that agent."""
    return TIMEOUT_S if proof == "agent" else 10 + 4 * control.seconds


class Mutations:
    """A pytest plugin that replaces the test loop."""

    def __init__(self, entries: list[ledger.Entry]) -> None:
        self.entries = entries

    def pytest_runtestloop(self, session: pytest.Session) -> bool:
        items = {item.nodeid.removeprefix("tests/"): item for item in session.items}
        gc.freeze()
        controls = {}
        for field, proof, test in self.entries:
            if test not in controls and test in items:
                controls[test] = run_test(items[test], None, TIMEOUT_S)
            if test not in controls or not controls[test].passed:
                problem = "is missing, or fails without the mutation"
            elif run_test(items[test], by_path()[field], timeout_s(proof, controls[test])).passed:
                problem = "passes although the field is ignored"
            else:
                continue
            print(f"{field}: {test} {problem}", flush=True)
            session.testsfailed += 1
        print(f"{len(self.entries)} fields, {session.testsfailed} problems")
        return True


def main(prefixes: list[str]) -> int:
    if ISOLATED not in os.environ:
        # An ignored address or socket path falls back to its default, which must lead nowhere.
        sandbox = ["unshare", "--net", "--pid", "--mount-proc", "--kill-child", "sh", "-c", SETUP]
        environment = os.environ | {ISOLATED: "1", "NOMADPY_LONG": "1"}
        environment.pop("DOCKER_HOST", None)
        os.execvpe(
            "unshare",
            [*sandbox, "sh", sys.executable, "-m", "tests.fields", *prefixes],
            environment,
        )
    entries = [
        entry
        for entry in ledger.entries()
        if entry.proof != "named" and entry.field.startswith(tuple(prefixes) or "")
    ]
    if not entries:
        sys.exit(
            f"no `mutation` or `agent` row of {ledger.PATH.name} starts with {' or '.join(prefixes)}"
        )
    files = sorted({f"tests/{entry.test.partition('::')[0]}" for entry in entries})
    return pytest.main(["--tb=no", *files], [Mutations(entries)])


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
