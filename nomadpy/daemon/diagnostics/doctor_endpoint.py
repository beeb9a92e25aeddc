"""Run the host, network and settings checks of `nomadpy doctor` inside an agent, and serve the findings.

The checks read files, start programs and open connections, so they run in threads and their results are cached.
"""

import asyncio
import functools
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING

import msgspec

from nomadpy.config.interfaces import host_network
from nomadpy.config.model import Config
from nomadpy.daemon.diagnostics.agent_self import without_secrets
from nomadpy.models.calls import Inspect
from nomadpy.models.cluster.agent import DoctorFinding
from nomadpy.models.envelope import Answer
from nomadpy.rpc.dispatch import CallContext, Dispatcher
from nomadpy.rpc.methods import inspection
from nomadpy.runtime import logs
from nomadpy.runtime.clock import Clock
from nomadpy.server.server_routing import routed_to_server

if TYPE_CHECKING:
    from nomadpy.doctor.findings import Finding
    from nomadpy.server.server import Server

log = logs.get(__name__)

TIMEOUT_S = 12.0
"""Longer than the Docker check's timeout, and shorter than that of a call between servers."""
CACHE_S = 30.0

Checks = Callable[[], "list[Finding]"]
_RUN_ON_HOST = "Run `nomadpy doctor` on the host."


def agent_checks(config: Config, clock: Clock) -> dict[str, Checks]:
    """Return the groups of checks by name, in the order in which `nomadpy doctor` prints them.

    Each imports its module when it first runs, which keeps the imports out of startup and off the event loop.
    """

    def host() -> list[Finding]:
        from nomadpy.doctor.host import check_host

        return check_host(host_network(config))

    def servers() -> list[Finding]:
        from nomadpy.doctor.network import check_servers

        return check_servers(config)

    def settings() -> list[Finding]:
        from nomadpy.doctor.settings import check_settings

        return check_settings(config, now_s=clock.now_ns() / 1e9)

    return {"host": host, "servers": servers, "settings": settings}


class DoctorEndpoint:
    """Serves Agent.Doctor and Client.Doctor. An agent with both roles shares one cache between them."""

    def __init__(
        self, groups: Mapping[str, Checks], clock: Clock, *, timeout_s: float = TIMEOUT_S
    ) -> None:
        """groups: see `agent_checks`."""
        self._groups = groups
        self._clock = clock
        self._timeout_s = timeout_s
        self._runs: dict[str, asyncio.Future[list[DoctorFinding]]] = {}
        self._expires_s: dict[str, float] = {}

    def serve_node(self, dispatcher: Dispatcher) -> None:
        """Register the handler for this process's client."""
        dispatcher.register(inspection.NODE_DOCTOR, self._handle)

    def serve_server(self, server: Server) -> None:
        """Register the handler for this process's server, forwarding requests for other servers."""
        method = inspection.DOCTOR
        server.router.register(method, routed_to_server(server, method, self._handle))

    async def findings(self) -> list[DoctorFinding]:
        """Return the findings. A group that exceeds the time limit is reported as skipped."""
        runs = {name: self._current_run(name) for name in self._groups}
        # Unlike wait_for, this does not cancel the runs, which other requests share.
        await asyncio.wait(runs.values(), timeout=self._timeout_s)
        findings: list[DoctorFinding] = []
        for name, run in runs.items():
            if run.done():
                findings += run.result()
            else:
                findings.append(_skipped(name, f"did not finish within {self._timeout_s:g}s"))
        return list(dict.fromkeys(findings))

    async def _handle(self, _context: CallContext, _request: Inspect) -> Answer:
        return Answer(body=msgspec.json.encode(await self.findings()))

    def _current_run(self, name: str) -> asyncio.Future[list[DoctorFinding]]:
        """Start a group unless it is running or recently finished, so a stuck check holds only one thread."""
        if name not in self._runs or self._clock.monotonic() >= self._expires_s[name]:
            self._expires_s[name] = float("inf")
            run = asyncio.get_running_loop().run_in_executor(None, _run, name, self._groups[name])
            run.add_done_callback(functools.partial(self._finished, name))
            self._runs[name] = run
        return self._runs[name]

    def _finished(self, name: str, _run: object) -> None:
        self._expires_s[name] = self._clock.monotonic() + CACHE_S


def _run(name: str, checks: Checks) -> list[DoctorFinding]:
    try:
        findings = checks()
    except Exception as error:
        log.exception("doctor checks failed", checks=name)
        # The error's text could quote a secret.
        return [_skipped(name, f"failed with {type(error).__name__}")]
    return [
        DoctorFinding(
            check=check, status=status, message=without_secrets(message), fix=without_secrets(fix)
        )
        for check, status, message, fix in findings
    ]


def _skipped(name: str, reason: str) -> DoctorFinding:
    message = f"The {name} checks {reason}"
    return DoctorFinding(check=name, status="skip", message=message, fix=_RUN_ON_HOST)
