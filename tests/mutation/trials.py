"""A pytest plugin that tries each mutant in a fork of one collected session, with only the tests that reach its statement."""

import builtins
import contextlib
import functools
import gc
import importlib
import itertools
import json
import os
import signal
import sys
import tempfile
import time
import traceback
import types
from collections import Counter, defaultdict
from pathlib import Path

import pytest
from _pytest.runner import runtestprotocol

from tests.mutation.statements import PROBE, with_probes
from tests.mutation.targets import module_name

_SLOWDOWN, _MARGIN_S = 3, 2.0
"""A test hangs if it needs this many times its usual CPU time, plus the margin. A busy machine does not change that."""
_WAIT_S = 120
_MISSED = ("survived", "not reached")
_OTHER_TESTS = 25
_PROGRESS_EVERY = 25


class Trials:
    """Prints each survivor, and the totals."""

    def __init__(self, mutants, files_by_path, say):
        """files_by_path: each module's test files, in the order in which to try them."""
        self._mutants, self._files_by_path, self._say = mutants, files_by_path, say
        self._items, self._cpu_s = {}, {}
        self._functions, self._probed = {}, {}
        self._reaching = {}

    def pytest_collectreport(self, report):
        if report.failed:
            self._say(f"Ignoring {report.nodeid}, which could not be collected.")

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtestloop(self, session):
        self._items = {item.nodeid: item for item in session.items}
        self._prepare()
        outcomes, missed = Counter(), []
        for number, mutant in enumerate(self._mutants, 1):
            tree, line = mutant.apply()
            code = _compile(tree, mutant.path)
            outcome = self._try_own_files(mutant, code)
            if outcome in _MISSED:
                missed.append((mutant, code, line, outcome))
            else:
                outcomes[outcome] += 1
            if number % _PROGRESS_EVERY == 0:
                self._say(f"Tried {number} mutants, of which {outcomes.total()} were caught.")
        for mutant, code, line, first_outcome in missed:
            outcome = self._try_other_files(mutant, code) or first_outcome
            outcomes[outcome] += 1
            if outcome in _MISSED:
                self._say(f"{outcome}: {mutant.name}\n    {line}")
        totals = ", ".join(f"{count} {outcome}" for outcome, count in sorted(outcomes.items()))
        cpu_s = sum(os.times()[:4])
        self._say(f"{len(self._mutants)} mutants in {cpu_s:.0f} s of CPU time: {totals}")
        return True

    def _prepare(self):
        for path in self._files_by_path:
            # The tests of a module that needs an optional package cannot reach it either.
            with contextlib.suppress(ImportError):
                importlib.import_module(module_name(path))
            statements = {mutant.statement for mutant in self._mutants if mutant.path == path}
            tree = with_probes(Path(path).read_text(), path, statements)
            self._probed[path] = _compile(tree, path)
        self._functions = _functions_by_path(self._files_by_path)

    def _try_own_files(self, mutant, code):
        outcome = "not reached"
        for file in self._files_by_path[mutant.path]:
            if file not in self._reaching:
                self._reaching[file] = self._tests_by_statement(file)
            if tests := self._reaching[file][mutant.path, *mutant.statement]:
                outcome = self._try(mutant, code, sorted(tests, key=self._cpu_s.get))
            if outcome not in _MISSED:
                break
        return outcome

    def _try_other_files(self, mutant, code):
        """Try the fastest tests of the files that ran for other modules. Returns None if none reaches the mutant."""
        tests = [
            test
            for file, reaching in self._reaching.items()
            if file not in self._files_by_path[mutant.path]
            for test in reaching[mutant.path, *mutant.statement]
        ]
        fastest = sorted(tests, key=self._cpu_s.get)[:_OTHER_TESTS]
        return self._try(mutant, code, fastest) if fastest else None

    def _try(self, mutant, code, tests):
        failed = _in_fork(functools.partial(self._mutate_and_test, mutant.path, code, tests))
        if failed is None:
            return "hung or crashed"
        if not failed:
            return "survived"
        if self._passes_alone(failed):
            return "killed"
        self._say(f"Ignoring {failed}, which fails without a mutation when it runs alone.")
        return self._try(mutant, code, [test for test in tests if test != failed])

    def _mutate_and_test(self, path, code, tests):
        _replace_code(self._functions[path], code)
        return self._first_failure(tests)

    def _tests_by_statement(self, file):
        """Run a file, and return the tests that reach each mutated statement."""
        reaching = defaultdict(list)
        baseline = _in_fork(functools.partial(self._measure, file))
        if baseline is None:
            self._say(f"Ignoring {file}, which hangs without a mutation.")
            return reaching
        if failed := baseline["failed"]:
            self._say(f"Ignoring {len(failed)} tests that fail without a mutation: {failed[0]}")
        for test, (cpu_s, statements) in baseline["passed"].items():
            self._cpu_s[test] = cpu_s
            for statement in statements:
                reaching[tuple(statement)].append(test)
        # Otherwise, every fork would repeat the tests' lazy imports.
        for name in baseline["modules"]:
            with contextlib.suppress(ImportError):
                importlib.import_module(name)
        return reaching

    def _measure(self, file):
        """Run a file's tests, and return the CPU time of each and the mutated statements that it reaches."""
        reached, loaded = set(), set(sys.modules)
        setattr(builtins, PROBE, reached.add)
        for path, code in self._probed.items():
            _replace_code(self._functions[path], code)
        passed, failed = {}, []
        items = [item for test, item in self._items.items() if test.startswith(f"{file}::")]
        for item, following in itertools.pairwise([*items, None]):
            reached.clear()
            started_s = time.process_time()
            if _run(item, following, limit_s=_WAIT_S):
                failed.append(item.nodeid)
            else:
                passed[item.nodeid] = (time.process_time() - started_s, list(reached))
        modules = [name for name in list(sys.modules) if name not in loaded]
        return {"passed": passed, "failed": failed, "modules": modules}

    @functools.cache  # noqa: B019
    def _passes_alone(self, test):
        return _in_fork(lambda: self._first_failure([test])) == ""

    def _first_failure(self, tests):
        items = [self._items[test] for test in tests]
        for item, following in itertools.pairwise([*items, None]):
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
    """Return the function's result, or None if it ran out of time or ended the process."""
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
        # Mutated code may also end its own process, for example after what looks like a failed fsync.
        if code < 0 or (code and not os.fstat(result.fileno()).st_size):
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


def _compile(tree, path):
    return compile(tree, os.path.realpath(path), "exec", dont_inherit=True)


def _replace_code(functions, module_code):
    """Give the loaded functions their code from `module_code`. Importing the whole program again would take seconds."""
    replacements = {}
    pending = [module_code]
    while pending:
        code = pending.pop()
        replacements[code.co_qualname, code.co_firstlineno] = code
        pending += [value for value in code.co_consts if isinstance(value, types.CodeType)]
    for function in functions:
        code = function.__code__
        function.__code__ = replacements[code.co_qualname, code.co_firstlineno]
