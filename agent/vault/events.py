"""Report a task's Vault problems as task events, without repeating them on each retry."""

from nomadpy.agent.hooks.base import HookedTask
from nomadpy.agent.vault.client import VaultUnavailableError
from nomadpy.runtime import logs
from nomadpy.runtime.errors import NomadError

log = logs.get(__name__)

_OUTAGE = "Vault is unavailable, so the task keeps its current secrets"


class ProblemEvents:
    """The current problems of one task, by the summary that starts their event."""

    def __init__(self, subject: HookedTask) -> None:
        self._subject = subject
        self._reasons: dict[str, str] = {}

    def failed(self, summary: str, cause: NomadError) -> None:
        """Emit an event if the problem is new or has a new reason."""
        if self._reasons.get(summary) == cause.message:
            return
        self._reasons[summary] = cause.message
        subject, message = self._subject, f"{summary}: {cause.message}"
        log.warning(
            "Vault request failed", alloc_id=subject.alloc.id, task=subject.task.name, error=message
        )
        subject.say(message)

    def failed_while_running(self, summary: str, cause: NomadError) -> None:
        """Like `failed`, but an outage is one event, however many requests it affects."""
        if not isinstance(cause, VaultUnavailableError):
            self.failed(summary, cause)
        elif _OUTAGE not in self._reasons:
            self.failed(_OUTAGE, cause)

    def succeeded(self, summary: str) -> None:
        """A request succeeded, which also ends an outage."""
        self._reasons.pop(summary, None)
        if self._reasons.pop(_OUTAGE, None):
            self._subject.say("Vault is available again")

    def clear(self) -> None:
        """Forget all problems."""
        self._reasons.clear()
