"""Async tests run on virtual time, or on the real loop when marked real_time; a test that leaves a task behind fails."""

import asyncio
import contextlib
import gc
import inspect
import os
import selectors
import tempfile
import uuid
from pathlib import Path
from typing import Any

import hypothesis
import pytest

from nomadpy.demo.dockerd import DockerUnavailableError, find_or_start
from nomadpy.demo.leftovers import remove_folder
from nomadpy.runtime.event_loop.fair_selector import new_loop
from nomadpy.runtime.gc_tuning import without_collections
from tests.support import retries, selection

# No test, and no process that it starts, may fall back to AWS's own endpoints. Nothing listens on port 1.
os.environ["AWS_EC2_METADATA_DISABLED"] = "true"
os.environ["AWS_ENDPOINT_URL_EC2"] = "http://127.0.0.1:1"

# Without a terminal, `up` would watch each release for half a minute. The tests of that default remove this.
os.environ["NOMADPY_MONITOR"] = "false"

# With Python's default threshold of 700, garbage collection takes a fifth of test collection time.
gc.set_threshold(20_000)

# Examples are deterministic, except in `./run test-long`. A busy machine never fails an example.
hypothesis.settings.register_profile(
    "nomadpy", deadline=None, derandomize=not selection.LONG, print_blob=True
)
hypothesis.settings.load_profile("nomadpy")


THREAD_S = 0.005


class _JumpSelector(selectors.DefaultSelector):
    """Instead of sleeping until the next timer, moves the loop's clock there."""

    def __init__(self) -> None:
        super().__init__()
        self.now = 0.0
        self.in_threads = 0

    def select(self, timeout: float | None = None) -> Any:
        ready = super().select(0)
        if ready:
            return ready
        if timeout is None:
            # Nothing is scheduled, so only a thread can wake the loop. Wait briefly in real time.
            ready = super().select(1.0)
            if not ready:
                raise RuntimeError("deadlock: the test waits, and nothing is scheduled to wake it")
            return ready
        if timeout > 0:
            if self.in_threads:
                # Threads run in real time. Wait for them, or a busy machine makes them look slow.
                ready = super().select(THREAD_S)
                if ready:
                    return ready
            self.now += timeout
        return ready


class VirtualLoop(asyncio.SelectorEventLoop):
    """An event loop whose time jumps to the next timer."""

    def __init__(self) -> None:
        self._jump = _JumpSelector()
        super().__init__(self._jump)

    def time(self) -> float:
        return self._jump.now

    def run_in_executor(self, executor: Any, func: Any, *args: Any) -> Any:
        future = super().run_in_executor(executor, func, *args)
        self._jump.in_threads += 1

        def done(_: object) -> None:
            self._jump.in_threads -= 1

        future.add_done_callback(done)
        return future


# These tests use real daemons, clients and clocks, so machine load affects them.
_REAL = ("clients", "docs", "e2e", "integration", "jepsen", "wire")


_TOO_LATE = "would have started after NOMADPY_DEADLINE, and are in ./run test-rotating"
_left_out: dict[str, int] = {}
_closing = contextlib.ExitStack()

# A developer's default context may be a production cluster, so no test or fixture may see it.
_CONTEXTS = _closing.enter_context(tempfile.TemporaryDirectory(prefix="nomadpy-contexts-"))
os.environ["NOMADPY_CONFIG_DIR"] = _CONTEXTS
os.environ.pop("NOMADPY_CONTEXT", None)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--speed",
        choices=("quick", "slow"),
        help="run only the tests of ./run test (quick) or of ./run test-slow (slow)",
    )


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    """Check the test's prerequisites, and start it without contexts."""
    if selection.is_too_late(item):
        pytest.skip(_TOO_LATE)
    for marker in item.iter_markers("failif"):
        if marker.args[0]:
            pytest.fail(marker.kwargs["reason"], pytrace=False)
    os.environ["NOMADPY_CONFIG_DIR"] = os.path.join(_CONTEXTS, uuid.uuid4().hex[:12])


def pytest_configure(config: pytest.Config) -> None:
    """Start one Docker daemon for all processes of a parallel run: two daemons would give containers the same addresses."""
    if hasattr(config, "workerinput") or not config.option.numprocesses:
        return
    if config.option.markexpr != "real_time":
        return
    directory = Path(tempfile.mkdtemp(prefix="nomadpy-docker-"))
    _closing.callback(remove_folder, directory)
    # Tests that need Docker say why there is none.
    with contextlib.suppress(DockerUnavailableError):
        docker = find_or_start(directory)
        _closing.callback(docker.close)
        os.environ["DOCKER_HOST"] = docker.endpoint


@pytest.hookimpl(wrapper=True)
def pytest_collection():
    """Collection creates millions of objects that last for the whole run, so never scan them for garbage."""
    with without_collections():
        return (yield)


def pytest_unconfigure() -> None:
    _closing.close()


def pytest_sessionfinish(session: pytest.Session) -> None:
    """Report deselected tests from the workers, because only they collect in a parallel run."""
    if hasattr(session.config, "workeroutput"):
        session.config.workeroutput["left_out"] = _left_out


@pytest.hookimpl(optionalhook=True)
def pytest_testnodedown(node: Any) -> None:
    _left_out.update(getattr(node, "workeroutput", {}).get("left_out", {}))


def pytest_terminal_summary(terminalreporter: Any) -> None:
    if not hasattr(terminalreporter.config, "workerinput"):
        retries.record(terminalreporter.stats, terminalreporter.config.rootpath)
    skipped = terminalreporter.stats.get("skipped", ())
    if late := sum(_TOO_LATE in str(report.longrepr) for report in skipped):
        _left_out[_TOO_LATE] = late
    if _left_out:
        terminalreporter.write_sep("=", "left out of this run")
        for reason, count in _left_out.items():
            terminalreporter.write_line(f"{count} tests {reason}")
    if selection.TURN is not None:
        terminalreporter.write_line(f"NOMADPY_TURN={selection.TURN} repeats this selection")


# Run after -m filtering, so that only this run's tests count as deselected.
@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Select this run's tests. In CI, failed real-process tests are retried once and listed in the summary.

    That covers every test that is marked real_time or is in a _REAL directory: over 4,000 tests, on a possibly busy machine.
    tests/support/retries.py then fails CI for one that always needs its retry.
    Deterministic tests (state machine, scheduler, simulator) and the fault harness's verdict are never retried.
    """
    _left_out.update(selection.leave_out(config, items))
    selection.sort(items)
    if not os.environ.get("CI"):
        return
    for item in items:
        directory = selection.file_name(item.path).partition("/")[0]
        if directory in _REAL or item.get_closest_marker("real_time"):
            item.add_marker(pytest.mark.flaky(reruns=1))


@pytest.hookimpl(tryfirst=True)
def pytest_pyfunc_call(pyfuncitem: pytest.Function) -> bool | None:
    function = pyfuncitem.obj
    if not inspect.iscoroutinefunction(function):
        return None
    arguments = {name: pyfuncitem.funcargs[name] for name in pyfuncitem._fixtureinfo.argnames}
    real = pyfuncitem.get_closest_marker("real_time") is not None
    factory: Any = new_loop if real else VirtualLoop

    async def body() -> None:
        before = asyncio.all_tasks()
        await function(**arguments)
        await asyncio.sleep(0)
        leftovers = {t for t in asyncio.all_tasks() - before if not t.done()}
        assert not leftovers, (
            f"the test left tasks behind: {sorted(t.get_name() for t in leftovers)}"
        )

    with asyncio.Runner(loop_factory=factory) as runner:
        runner.run(body())
    return True
