"""Queue spans and export them from a thread, so that a slow or dead collector blocks nothing."""

import asyncio
import collections
import contextlib
import importlib.util
import os
import sys
import threading
from collections.abc import Callable, Mapping, Sequence

from nomadpy.runtime import logs
from nomadpy.runtime.errors import ConfigError
from nomadpy.runtime.metrics import Registry
from nomadpy.tracing.spans import Attributes, Span
lazy from nomadpy.tracing.otlp import OtlpSender

log = logs.get(__name__)

MAX_QUEUED = 16_384
BATCH_SIZE = 512
BATCH_DELAY_S = 1.0
SHUTDOWN_WAIT_S = 2.0

Send = Callable[[Sequence[Span]], str]
"""Sends a batch and returns why that failed, or "". May block."""


def require_sdk() -> None:
    """Raise ConfigError unless the `tracing` extra is installed."""
    modules = ("opentelemetry.sdk", "opentelemetry.exporter.otlp.proto.http")
    with contextlib.suppress(ImportError):
        if all(importlib.util.find_spec(module) for module in modules):
            return
    raise ConfigError(
        "tracing.otlp_endpoint is set, but the OpenTelemetry SDK is not installed. In the nomadpy "
        f"source directory, run `{sys.executable} -m pip install '.[tracing]'`, or remove the "
        "tracing block"
    )


def otlp_sender(
    endpoint: str, headers: Mapping[str, str], ca_file: str, resource: Attributes
) -> Send:
    """Load the SDK and return a function that sends to `endpoint`. Raises ConfigError."""
    require_sdk()
    if ca_file and not (os.path.isfile(ca_file) and os.access(ca_file, os.R_OK)):
        raise ConfigError(f"tracing.ca_file {ca_file} is not a readable file")
    return OtlpSender(endpoint, headers, ca_file, resource).send


class SpanExporter:
    """A bounded queue of spans. It drops and counts what the collector cannot take.

    The SDK's own batch processor is not used, because it creates spans in the caller's thread,
    and one plan can place thousands of allocations.
    """

    def __init__(self, send: Send | None) -> None:
        """send: None leaves tracing off until `send_to`."""
        self._was_enabled = asyncio.Event()
        self.send_to(send)
        self._queue: collections.deque[Span] = collections.deque()
        self._wake = threading.Event()
        self._stopping = threading.Event()
        self._abandoned = False
        self._exported = 0
        # Two counters, because different threads write them.
        self._overflowed = 0
        self._failed = 0

    def send_to(self, send: Send | None) -> None:
        """Replace the destination. None turns tracing off."""
        self._send = send
        self.is_enabled = send is not None
        """Whether spans are worth creating."""
        if self.is_enabled:
            self._was_enabled.set()

    def emit(self, span: Span) -> None:
        """Queue a span, or drop it if the queue is full."""
        if len(self._queue) >= MAX_QUEUED:
            self._overflowed += 1
            return
        self._queue.append(span)
        if not self._wake.is_set():
            self._wake.set()

    def collect(self, registry: Registry) -> None:
        """Report how many spans were exported and dropped."""
        if not self._was_enabled.is_set():
            return
        registry.total("nomad.agent.tracing.spans_exported", self._exported)
        registry.total("nomad.agent.tracing.spans_dropped", self._overflowed + self._failed)

    async def run(self) -> None:
        """Export until canceled, then wait briefly for the rest."""
        await self._was_enabled.wait()
        # A daemon thread, so that a request in progress cannot delay the agent's exit.
        thread = threading.Thread(target=self._export, name="trace-export", daemon=True)
        thread.start()
        try:
            await asyncio.Event().wait()
        finally:
            self._stopping.set()
            self._wake.set()
            await asyncio.to_thread(thread.join, SHUTDOWN_WAIT_S)
            self._abandoned = True

    def _export(self) -> None:
        failing = False
        while not self._abandoned and (self._queue or not self._stopping.is_set()):
            if not self._queue:
                self._wake.wait()
                self._stopping.wait(BATCH_DELAY_S)
                self._wake.clear()
                continue
            batch = [self._queue.popleft() for _ in range(min(BATCH_SIZE, len(self._queue)))]
            error = self._try_send(batch)
            if error:
                self._failed += len(batch)
            else:
                self._exported += len(batch)
            if error and not failing:
                log.warning("failed to export traces; dropping spans", error=error)
            elif failing and not error:
                log.info("trace export resumed")
            failing = bool(error)

    def _try_send(self, batch: list[Span]) -> str:
        send = self._send
        try:
            return send(batch) if send else "tracing was turned off"
        except Exception as error:  # noqa: BLE001 - the SDK does not document what it raises
            # The message could quote a request header.
            return type(error).__name__
