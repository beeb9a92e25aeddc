"""Let one command at a time change a stack."""

from nomadpy.api_client.monitoring.command_lock import BusyError, CommandLock
from nomadpy.models.stacks.variables import lock_path


class StackBusyError(BusyError):
    """Other work on the stack did not finish in time."""


class DeployLock(CommandLock):
    """A stack's lock. Call `acquire` before reading the stack."""

    busy_error = StackBusyError

    def acquire(self, namespace: str, stack: str) -> None:
        """Wait for the lock, unless this was already called. A token that cannot take it gets a warning."""
        self.hold(namespace or "default", lock_path(stack), f'stack "{stack}"')
