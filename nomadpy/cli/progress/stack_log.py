"""Report a stack's deployment as plain lines, for a pipe or for -verbose."""

from typing import Any

from nomadpy.api_client.progress import ProgressEvent
from nomadpy.cli.core.output import show_event
from nomadpy.cli.progress.display import Heartbeat
from nomadpy.cli.progress.follow import ROLLED_BACK
from nomadpy.cli.progress.stack_screen import ServiceFollower, StackListener
from nomadpy.runtime.printable import one_line

_BUILD_OUTPUT = "building: "


class StackLog(StackListener):
    """Prints every event, and the progress of builds and uploads only when there is nothing else to print."""

    def __init__(self, *, is_verbose: bool) -> None:
        self._heartbeat = Heartbeat()
        super().__init__(self._heartbeat)
        self.is_verbose = is_verbose

    def __call__(self, event: ProgressEvent) -> None:
        """Print an event."""
        if event.kind == "step":
            self.display.show_step(event)
        show_event(event if self.is_verbose else ProgressEvent(self.reworded(event), event.kind))
        self._heartbeat.postpone()

    def advance(self, subject: str, text: str, fraction: float | None = None) -> None:
        """See Meter."""
        self.display.update(subject, text, fraction=fraction)
        if self.is_verbose and text.startswith(_BUILD_OUTPUT):
            self(ProgressEvent(one_line(f"[{subject}] {text.removeprefix(_BUILD_OUTPUT)}")))

    def finish(self, subject: str, text: str) -> None:
        """See Meter."""
        self.display.update(subject, text, "good")


class PlainFollower(ServiceFollower):
    """Prints a line whenever a service's deployment changes."""

    _last_lines: tuple[str, ...] = ()

    def _report_progress(self, deployment: dict[str, Any]) -> None:
        name = self._listener.name(self._job)
        waits = deployment.get("WaitsFor") or {}
        groups = sorted((deployment.get("TaskGroups") or {}).items())
        lines = []
        for group, state in groups:
            text = waits.get(group, f"{state['HealthyAllocs']} of {state['DesiredTotal']} healthy")
            lines.append(f"{name}.{group}: {text}" if len(groups) > 1 else f"{name}: {text}")
        for line in lines:
            if line not in self._last_lines:
                self._event(line, keep=True)
                self._listener.display.show_step(self._listener.reworded(line))
        self._last_lines = tuple(lines)

    def _deployed(self, deployment: dict[str, Any]) -> int:
        self._listener.display.show_step("Rolling out the release")
        if deployment["Status"] == "successful":
            return 0
        reason = deployment["StatusDescription"]
        self._event(f"{self._listener.name(self._job)}: {reason}", keep=True)
        if ROLLED_BACK in reason:
            self._rollback(deployment)
        return 1
