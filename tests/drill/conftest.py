"""One cluster serves a file's runbooks or steps. It is rebuilt after a failure. The summary prints the table of results."""

import contextlib
import dataclasses
import functools
import tempfile
from pathlib import Path

import pytest
from jepsen_style.lab.lab import running_lab

from tests.support.drill.default_site import default_site
from tests.support.drill.drill_cluster import Cluster
from tests.support.drill.drill_releases import PREVIOUS, Release
from tests.support.drill.production_site import ProductionSite

_COLUMNS = (
    "Runbook",
    "Seconds",
    "HTTP sent",
    "HTTP failed",
    "Writes sent",
    "Writes failed",
    "Slowest write (s)",
    "Writes lost",
    "PIDs kept of 2",
)
_STEP_COLUMNS = ("Step", "Seconds", "Writes sent", "Writes failed", "Writes verified")
_APPLICATION_COLUMNS = (
    "Step",
    "Application",
    "Commands",
    "Writes sent",
    "Writes failed",
    "Longest pause (s)",
    "Writes lost",
)
_REFERENCE_COLUMNS = (
    "Application",
    "Platform",
    "Step",
    "Times",
    "Writes sent",
    "Writes failed",
    "Slowest write (s)",
)
_reference_results = []
_results, _step_results, _default_results, _application_results = [], [], [], []


class Site:
    """Holds the current cluster and the releases."""

    def __init__(self, directory, temporary):
        self._directory, self._temporary = directory, temporary
        self._hosts = contextlib.ExitStack()
        self.cluster = None

    @functools.cached_property
    def current(self):
        return Release(self._directory / "current")

    def previous_release(self):
        return Release(self._directory / "previous", PREVIOUS)

    def new_lab(self):
        self.close()
        logs = self._temporary.mktemp("journals")
        print(f"The hosts' journals are in {logs}")
        return self._hosts.enter_context(running_lab(logs))

    def build_default(self):
        self.close()
        site = default_site(self._temporary.mktemp("journals"), record=_default_results.append)
        self.cluster = self._hosts.enter_context(site)
        self.cluster.deploy(on_terminal=True)
        return self.cluster

    def build_production(self):
        site = ProductionSite(self.new_lab(), self.current, _step_results.append)
        self.cluster = self._hosts.enter_context(site.deployed())
        return self.cluster

    def build_empty(self):
        site = ProductionSite(self.new_lab(), self.current, _step_results.append)
        site.create_cluster()
        return site

    def build(self, release):
        self.cluster = Cluster(self.new_lab(), release, _results.append)
        return self.cluster

    def close(self):
        self.cluster = None
        self._hosts.close()


@pytest.fixture(scope="module")
def _site(tmp_path_factory):
    with (
        tempfile.TemporaryDirectory(prefix="nomadpy-releases-") as directory,
        contextlib.closing(Site(Path(directory), tmp_path_factory)) as site,
    ):
        yield site


@pytest.fixture
def site(_site, request):
    failures = request.session.testsfailed
    yield _site
    if request.session.testsfailed > failures or not (_site.cluster and _site.cluster.is_reusable):
        _site.close()


@pytest.fixture
def cluster(site):
    return site.cluster or site.build(site.current)


@pytest.fixture
def default(site):
    return site.cluster or site.build_default()


@pytest.fixture
def production(site):
    return site.cluster or site.build_production()


@pytest.fixture
def empty_site(site):
    """The production drill's hosts, without its application."""
    return site.build_empty()


@pytest.fixture(scope="module")
def record_application():
    return _application_results.append


@pytest.fixture
def record_reference():
    return _reference_results.append


def pytest_terminal_summary(terminalreporter):
    _print_table(terminalreporter, "runbook drill", _COLUMNS, _results)
    _print_table(terminalreporter, "production drill", _STEP_COLUMNS, _step_results)
    columns = (*_STEP_COLUMNS, "Hung connections")
    _print_table(terminalreporter, "default drill", columns, _default_results)
    _print_table(terminalreporter, "other applications", _APPLICATION_COLUMNS, _application_results)
    _print_table(terminalreporter, "reference applications", _REFERENCE_COLUMNS, _reference_results)


def _print_table(terminalreporter, title, columns, results):
    if results:
        terminalreporter.section(title)
        for row in (columns, ["---"] * len(columns), *map(dataclasses.astuple, results)):
            terminalreporter.write_line(f"| {' | '.join(map(str, row))} |")
