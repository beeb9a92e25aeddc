"""Stop, freeze and repeatedly crash everything that an agent depends on, under traffic.

The cases mostly wait, so NOMADPY_DEPENDENCY_SITES pairs of hosts work through the selected ones at the same time.
"""

import contextlib
import itertools
import os
import queue
import re
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from jepsen_style.lab.lab import running_lab

from tests.support.drill.dependency_faults import CASES, DEPENDENCIES
from tests.support.drill.dependency_site import JOBS, DependencySite, Observer, containers_of
from tests.support.drill.drill_releases import Release
from tests.support.waiting import wait, wait_for_none

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]

SITES = int(os.environ.get("NOMADPY_DEPENDENCY_SITES", "4"))
DEADLINE_S = 120
STEADY_S = 25
"""How long a job must work. That spans two crashes."""
RECOVERED_S = 3
"""The same once the fault cannot reach it any more."""
WATCH_S = 45
"""A fault gets this long to do its damage."""
RESTART_WATCH_S = 90
"""Longer than the cluster takes to move work."""
CONSEQUENCES = ("job-unhealthy", "ingress-errors", "ingress-slow")


class Case:
    """Compares what the observer sees during one fault with what the cluster reports."""

    def __init__(self, site, observer, name, fault):
        self._site, self._observer = site, observer
        self._dependency, self._fault = DEPENDENCIES[name], fault
        self._started = time.time()
        self._first_seen = {}

    def errors(self):
        alerts = self._site.alerts()
        is_alerted = any(map(self._names_cause_and_host, alerts))
        has_moved = bool(containers_of(self._site.steady, "web"))
        self._note("alert", is_alerted)
        self._note("moved", has_moved)
        hosts = (self._site.steady, self._site.victim)
        assert sum(len(containers_of(host, "store")) for host in hosts) <= 1, "two writers"
        errors = [error for job in JOBS if (error := self._job_error(job, is_alerted))]
        errors += [f"misleading alert: {alert}" for alert in alerts if self._misleads(alert)]
        if self._fault in self._dependency.alerted and not is_alerted:
            errors.append(f"no alert names the cause and the host: {alerts}")
        must_move = self._fault in self._dependency.moved
        if must_move and not (has_moved and self._observer.works("site-web", RECOVERED_S)):
            errors.append("the stateless service does not work on the other host")
        is_restart = self._fault == "restart"
        assert not (is_restart and (is_alerted or has_moved)), (
            f"a short restart was not ignored: {alerts}"
        )
        if time.time() - self._started < (RESTART_WATCH_S if is_restart else WATCH_S):
            errors.append("it is too early to tell")
        return errors

    def check_commands(self):
        """The commands that an operator tries first must name a driver's failure."""
        if self._fault in self._dependency.moved:
            for command in ("ps", "job status site-store", "cluster status", "doctor || true"):
                output = self._site.nomadpy(command)
                assert re.search("Docker (is not|keeps|cannot reach)", output), output

    def summary(self):
        jobs = [
            f"{job} {'works' if self._observer.works(job, STEADY_S) else 'is down'} ({self._site.health(job)['State']})"
            for job in JOBS
        ]
        times = [f"{event} after {seconds:.0f} s" for event, seconds in self._first_seen.items()]
        causes = [a["Cause"] for a in self._site.alerts() if self._names_cause_and_host(a)]
        return "; ".join([*jobs, *times, f"failed requests: {self._observer.failures()}", *causes])

    def _note(self, event, has_happened):
        if has_happened:
            self._first_seen.setdefault(event, time.time() - self._started)

    def _job_error(self, job, is_alerted):
        health = self._site.health(job)
        is_named = health["State"] != "healthy" and self._blames_cause(health["Reason"])
        self._note("status", is_named)
        has_left = job == "site-web" and "moved" in self._first_seen
        if self._observer.works(job, RECOVERED_S if has_left else STEADY_S) or (
            is_named and is_alerted
        ):
            return ""
        return f"{job} does not work. Its health is {health}, and the cause has {'an' if is_alerted else 'no'} alert"

    def _names_cause_and_host(self, alert):
        is_on_victim = alert["Subject"] == f"host/{self._site.victim.name}"
        return is_on_victim and self._dependency.named in alert["Cause"]

    def _misleads(self, alert):
        # An earlier case's slow requests stay in the figures for minutes.
        is_new = alert["ModifyTime"] / 1e9 > self._started
        return is_new and alert["Kind"] in CONSEQUENCES and not self._blames_cause(alert["Cause"])

    def _blames_cause(self, text):
        """A host whose server is down counts as lost, so only its own alert has the details."""
        names = [self._dependency.named]
        if self._dependency.on_server:
            names.append(self._site.victim.name)
        return any(name in text for name in names) and "began after" not in text


def run_case(site, name, fault):
    """Return a summary. The application must also work again after the repair, without any command to the cluster."""
    site.reset()
    # Users are told to stop sending requests to a host that is reported as lost.
    entry = site.steady if DEPENDENCIES[name].on_server else site.victim
    with contextlib.closing(Observer(entry)) as observer:

        def wait_until_working():
            for job in JOBS:
                wait(lambda job=job: observer.works(job, RECOVERED_S), f"{job} to work")

        wait_until_working()
        case = Case(site, observer, name, fault)
        with getattr(DEPENDENCIES[name], fault)(site.victim):
            wait_for_none(case.errors, DEADLINE_S)
            case.check_commands()
            summary = case.summary()
        print(f"{time.strftime('%X')} {name}-{fault} on {site.victim.name}: {summary}", flush=True)
        wait_until_working()
    return summary


@pytest.fixture(scope="module")
def results(request, tmp_path_factory):
    """Start the selected cases, and yield their futures."""
    cases = [
        (item.callspec.params["name"], item.callspec.params["fault"])
        for item in request.session.items
        if item.module is request.module
    ]
    logs = tmp_path_factory.mktemp("journals")
    print(f"The hosts' journals are in {logs}")
    release = Release(tmp_path_factory.mktemp("release"))
    idle = {on_server: queue.SimpleQueue() for on_server in (False, True)}
    numbers = itertools.count(1)

    def run(name, fault):
        on_server = DEPENDENCIES[name].on_server
        try:
            site = idle[on_server].get_nowait()
        except queue.Empty:
            site = DependencySite(lab, release, next(numbers), on_server=on_server)
        try:
            summary = run_case(site, name, fault)
        except BaseException as error:
            print(
                f"{time.strftime('%X')} {name}-{fault} FAILED on {site.victim.name}: {error}",
                flush=True,
            )
            site.close()
            raise
        idle[on_server].put(site)
        return summary

    with running_lab(logs) as lab, ThreadPoolExecutor(SITES) as pool:
        try:
            yield {case: pool.submit(run, *case) for case in cases}
        finally:
            pool.shutdown(cancel_futures=True)


@pytest.mark.parametrize(("name", "fault"), CASES)
def test_the_application_works_or_its_status_and_an_alert_name_the_cause(results, name, fault):
    results[name, fault].result()
