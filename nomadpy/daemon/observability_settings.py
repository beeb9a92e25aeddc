"""Apply the cluster-wide settings for the audit log, log shipping and tracing to a running agent.

An agent whose own files configure one of them keeps its own, so an API token cannot undo what a host's owner has set.
"""

import asyncio
import contextlib
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import TYPE_CHECKING

import msgspec

from nomadpy.api.audit import AuditLog
from nomadpy.config.integrations import observability_settings as rules
from nomadpy.config.integrations.cluster_settings import value_errors
from nomadpy.config.model import Config
from nomadpy.config.observability import Tracing
from nomadpy.daemon.setup.audit import apply_audit_settings
from nomadpy.daemon.setup.observability import span_sender
from nomadpy.models.cluster.settings import OBSERVABILITY_ATTRIBUTE, ClientSettingsRequest
from nomadpy.pki.pem import kept_copy, plain_pem
from nomadpy.rpc.methods.cluster_settings import FOR_CLIENT
from nomadpy.runtime import logs
from nomadpy.runtime.clock import Clock
from nomadpy.runtime.errors import ConfigError, NomadError
from nomadpy.tracing.exporter import SpanExporter

if TYPE_CHECKING:
    from nomadpy.agent.core_agent import CoreAgent
    from nomadpy.agent.task_logs.service import TaskLogService
    from nomadpy.server.kernel.endpoint_base import Services

log = logs.get(__name__)

_CALL_TIMEOUT_S = 15.0
_RETRY_S = 1.0
_AUDIT_FILE = "audit-settings.json"
"""Lets a restarted agent audit its first requests, before it has reached the servers. It has no secrets."""


class ObservabilitySettings:
    """Follows the settings, either in this agent's own server or through its client's heartbeats."""

    def __init__(
        self,
        config: Config,
        clock: Clock,
        *,
        audit: AuditLog | None,
        spans: SpanExporter,
        task_logs: TaskLogService | None,
        agent: CoreAgent | None,
    ) -> None:
        self._config = config
        self._clock = clock
        self._audit = audit
        self._spans = spans
        self._task_logs = task_logs
        self._agent = agent
        self._file = Path(config.data_dir, _AUDIT_FILE)
        self._values: Mapping[str, str] = {}
        self._audit_values: Mapping[str, str] = {}
        self._tracing = Tracing()
        self._problems: list[str] = []
        self._outdated = asyncio.Event()
        self._index: int | None = 0
        with contextlib.suppress(OSError, msgspec.DecodeError):
            saved = msgspec.json.decode(self._file.read_bytes(), type=dict[str, str])
            self._apply(saved, is_saved=True)
            self._index = None

    async def follow_server(self, services: Services) -> None:
        """Apply the settings in a server's state until canceled."""
        from nomadpy.server.cluster.cluster_settings.store import SettingsStore

        core = services.core
        store = SettingsStore(core, services.keyring)
        watch = None
        try:
            while True:
                try:
                    if watch is None:
                        # Until then, the state may be empty or from an old snapshot.
                        await services.queries.consistent()
                    else:
                        watch.cancel()
                    self._outdated.clear()
                    watch = core.store.watch(
                        [("table", "cluster_settings")], lambda _: self._outdated.set()
                    )
                    self._apply(store.observability(core.snapshot()))
                except NomadError as error:
                    log.debug("cannot read the cluster's settings yet", error=error.message)
                    await asyncio.sleep(_RETRY_S)
                else:
                    await self._outdated.wait()
        finally:
            if watch is not None:
                watch.cancel()

    def on_heartbeat(self, settings_index: int) -> None:
        """Note the servers' index. A failed fetch is retried at the next heartbeat."""
        if settings_index != self._index:
            self._outdated.set()

    async def follow_heartbeats(self) -> None:
        """Fetch and apply the settings whenever a heartbeat reports a change, until canceled."""
        assert self._agent is not None
        while await self._outdated.wait():
            self._outdated.clear()
            node_id, secret_id = self._agent.credentials()
            request = ClientSettingsRequest(node_id=node_id, secret_id=secret_id)
            try:
                reply = await self._agent.caller.call(
                    FOR_CLIENT, request, timeout_s=_CALL_TIMEOUT_S
                )
            except NomadError as error:
                log.warning("failed to fetch cluster settings", error=error.message)
            else:
                self._apply(reply.observability)
                self._index = reply.index

    def _apply(self, values: Mapping[str, str], *, is_saved: bool = False) -> None:
        if values == self._values and not self._problems:
            return
        self._values = values
        # The allow list protects this host, so it is also checked here.
        problems = list(value_errors(values))
        if not problems:
            parts: list[Callable[[], Iterator[str]]] = [
                lambda: self._apply_audit(is_saved=is_saved)
            ]
            parts += [self._apply_shipping, self._apply_tracing]
            for part in parts:
                try:
                    problems += part()
                except ConfigError as error:
                    problems.append(error.message)
        if problems == self._problems:
            return
        self._problems = problems
        for problem in problems:
            log.warning("a cluster-wide setting has no effect here", reason=problem)
        if self._agent is not None:
            attributes = {OBSERVABILITY_ATTRIBUTE: "; ".join(problems)} if problems else {}
            self._agent.publish_attributes("observability settings", attributes)

    def _section(self, prefix: str) -> dict[str, str]:
        return {name: value for name, value in self._values.items() if name.startswith(prefix)}

    def _apply_audit(self, *, is_saved: bool) -> Iterator[str]:
        values = self._section(rules.AUDIT)
        if self._audit is None or self._config.audit.enabled is not None:
            if values:
                yield "its own audit block overrides audit.*"
        elif values != self._audit_values:
            apply_audit_settings(self._audit, self._config, values, self._clock)
            self._audit_values = values
            try:
                if not values:
                    self._file.unlink(missing_ok=True)
                elif not is_saved:
                    self._file.write_bytes(msgspec.json.encode(values))
            except OSError as error:
                yield f"it cannot save audit.* for its next start: {error.strerror}"

    def _apply_shipping(self) -> Iterator[str]:
        if self._task_logs is not None:
            for name in self._task_logs.ship_to(rules.receivers_of(self._values, _ca_file)):
                yield f"its own task_logs block overrides task_logs.{name}.*"

    def _apply_tracing(self) -> Iterator[str]:
        tracing = rules.tracing_of(self._values, _ca_file)
        if self._config.tracing.otlp_endpoint:
            if tracing.otlp_endpoint:
                yield "its own tracing block overrides tracing.*"
        elif tracing != self._tracing:
            self._spans.send_to(span_sender(self._config, tracing))
            self._tracing = tracing


def _ca_file(pem: str) -> str:
    return pem and kept_copy(plain_pem(pem.encode()))
