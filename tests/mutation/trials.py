"""A pytest plugin that tries each mutant in a fork of one collected session, with only the tests that reach its line."""

import contextlib
import functools
import gc
import importlib
import json
import os
import signal
import sys
import tempfile
import time
import traceback
import types
from collections import Counter, defaultdict

import coverage
import pytest
from _pytest.runner import runtestprotocol

from tests.mutation.targets import files_testing

_SLOWDOWN, _MARGIN_S = 3, 2.0
"""A test hangs if it needs this many times its usual CPU time, plus the margin. A busy machine does not change that."""
_WAIT_S = 120


class Trials:
    """Prints each survivor, and the totals."""

    def __init__(self, mutants, say):
        self._mutants, self._say = mutants, say
        self._paths = sorted({mutant.path for mutant in mutants})
        self._items, self._cpu_s, self._lines = {}, {}, {}
        self._functions = {}

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtestloop(self, session):
        if session.testsfailed:
            pytest.exit("The tests could not be collected.", returncode=2)
        self._items = {item.nodeid: item for item in session.items}
        self._prepare()
        outcomes = Counter()
        for mutant in self._mutants:
            source = mutant.source()
            outcome = self._try(mutant, source)
            outcomes[outcome] += 1
            if outcome in ("survived", "not reached"):
                changed = source.splitlines()[mutant.line - 1].strip()
                self._say(f"{outcome}: {mutant.name}\n    {changed}")
        totals = ", ".join(f"{count} {outcome}" for outcome, count in sorted(outcomes.items()))
        cpu_s = sum(os.times()[:4])
        self._say(f"{len(self._mutants)} mutants in {cpu_s:.0f} s of CPU time: {totals}")
        return True

    def _prepare(self):
        baseline = _in_fork(self._measure)
        if baseline is None or baseline["failure"]:
            cause = baseline["failure"] if baseline else "A test hangs."
            pytest.exit(f"The tests must pass without a mutation. {cause}", returncode=2)
        self._cpu_s, self._lines = baseline["cpu_s"], baseline["lines"]
        targets = [
            path.removesuffix(".py").removeprefix("nomadpy/").replace("/", ".")
            for path in self._paths
        ]
        # Otherwise, every fork would repeat the tests' lazy imports.
        for name in baseline["modules"]:
            with contextlib.suppress(ImportError):
                importlib.import_module(name)
        for name in targets:
            importlib.import_module(f"nomadpy.{name}")
        self._functions = _functions_by_path(self._paths)

    def _measure(self):
        """Run every test, and return its CPU time and the tests that reach each line."""
        paths = {path: os.path.realpath(path) for path in self._paths}
        tracer = coverage.Coverage(data_file=None, config_file=False, include=list(paths.values()))
        cpu_s, loaded = {}, set(sys.modules)
        items = list(self._items.values())
        tracer.start()
        for item, following in zip(items, [*items[1:], None], strict=True):
            tracer.switch_context(item.nodeid)
            started_s = time.process_time()
            if failure := _run(item, following, limit_s=_WAIT_S):
                return {"failure": f"{item.nodeid} failed:\n{failure.longreprtext}"}
            cpu_s[item.nodeid] = time.process_time() - started_s
        tracer.stop()
        data = tracer.get_data()
        return {
            "failure": "",
            "cpu_s": cpu_s,
            "lines": {path: data.contexts_by_lineno(real) for path, real in paths.items()},
            "modules": [name for name in list(sys.modules) if name not in loaded],
        }

    def _try(self, mutant, source):
        lines, files = self._lines[mutant.path], files_testing(mutant.path)
        reaching = lines.get(str(mutant.line)) or lines.get(str(mutant.statement_line), ())
        tests = [test for test in reaching if test.partition("::")[0] in files]
        if not tests:
            return "not reached"
        tests.sort(key=self._cpu_s.get)

        def mutate_and_test():
            _replace_code(self._functions[mutant.path], source)
            return self._first_failure(tests)

        failed = _in_fork(mutate_and_test)
        if failed is None:
            return "timed out"
        if failed and not self._passes_alone(failed):
            pytest.exit(f"{failed} also fails without a mutation when it runs alone.", returncode=2)
        return "killed" if failed else "survived"

    @functools.cache  # noqa: B019
    def _passes_alone(self, test):
        return _in_fork(lambda: self._first_failure([test])) == ""

    def _first_failure(self, tests):
        items = [self._items[test] for test in tests]
        for item, following in zip(items, [*items[1:], None], strict=True):
            if _run(item, following, limit_s=self._cpu_s[item.nodeid] * _SLOWDOWN + _MARGIN_S):
                return item.nodeid
        return ""


def _run(item, following, *, limit_s):
    """Return the report of the test's failure, or None. Exceeding a time limit kills the process."""
    signal.setitimer(signal.ITIMER_PROF, limit_s)
    signal.alarm(_WAIT_S)
    reports = runtestprotocol(item, log=False, nextitem=following)
    return next((report for report in reports if report.failed), None)


def _in_fork(function):
    """Return the function's result, or None if it ran out of time."""
    with tempfile.TemporaryDirectory() as scratch, tempfile.TemporaryFile("w+") as result:
        if (pid := os.fork()) == 0:
            try:
                os.setpgid(0, 0)
                tempfile.tempdir = scratch
                json.dump(function(), result)
                result.flush()
                os._exit(0)
            finally:
                traceback.print_exc(file=result)
                result.flush()
                os._exit(1)
        code = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
        with contextlib.suppress(ProcessLookupError):
            os.killpg(pid, signal.SIGKILL)
        result.seek(0)
        if code in (-signal.SIGPROF, -signal.SIGALRM):
            return None
        if code:
            pytest.exit(f"A trial crashed with exit code {code}. {result.read()}", returncode=2)
        return json.load(result)


def _functions_by_path(paths):
    """Return the functions and methods of each module, including those that only a decorator or a table refers to."""
    by_real_path = {os.path.realpath(path): path for path in paths}
    real_path = functools.cache(os.path.realpath)
    functions = defaultdict(list)
    gc.unfreeze()
    for candidate in gc.get_objects():
        if type(candidate) is not types.FunctionType or candidate.__code__.co_name.startswith("<"):
            continue
        if path := by_real_path.get(real_path(candidate.__code__.co_filename)):
            functions[path].append(candidate)
    # A collection in a fork would copy every page.
    gc.freeze()
    return functions


def _replace_code(functions, source):
    """Give the loaded functions their code from `source`. Importing the whole program again would take seconds."""
    replacements = {}
    pending = [compile(source, functions[0].__code__.co_filename, "exec", dont_inherit=True)]
    while pending:
        code = pending.pop()
        replacements[code.co_qualname, code.co_firstlineno] = code
        pending += [value for value in code.co_consts if isinstance(value, types.CodeType)]
    for function in functions:
        code = function.__code__
        function.__code__ = replacements[code.co_qualname, code.co_firstlineno]
