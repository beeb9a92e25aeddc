"""The life cycle of an operation over SSH: its connections, its lock, and its waits."""

from collections.abc import Callable, Iterable
from contextlib import ExitStack
from dataclasses import dataclass, field

from nomadpy.api_client.client import Client, Settings
from nomadpy.api_client.errors import ApiError, CliError
from nomadpy.api_client.monitoring.command_lock import CommandLock
from nomadpy.api_client.monitoring.polling import poll
from nomadpy.provisioning import inventory
from nomadpy.provisioning.progress import LOGGED, Progress
from nomadpy.provisioning.remote.hosts import Connections, SshAccess
from nomadpy.provisioning.software.runtime import Runtime
from nomadpy.runtime.printable import one_line

MAINTENANCE_LOCK = "nomadpy-host-maintenance/lock"
API_TIMEOUT_S = 60
"""Operations do not wait long for an agent that is restarting."""
_POLL_S = 1.0


@dataclass(frozen=True, kw_only=True)
class HostOptions:
    """takes_lock: wait until no other operation stops agents. It applies only to those that stop one themselves."""

    ssh: SshAccess = field(default_factory=SshAccess)
    takes_lock: bool = True


@dataclass(frozen=True, kw_only=True)
class InstallOptions(HostOptions):
    """The options of an operation that installs nomadpy."""

    wheels: str = ""
    """A directory with what offline hosts cannot download. See `Runtime`."""


class Operation[OptionsT: HostOptions](ExitStack):
    """Enter it, call `plan`, and pass the result to `apply`. Both raise CliError.

    Each step reads what is left to do from the hosts and the cluster, so any machine can repeat an interrupted operation.
    """

    def __init__(self, options: OptionsT, progress: Progress = LOGGED) -> None:
        super().__init__()
        self.options, self.progress = options, progress
        runtime = Runtime(options.wheels) if isinstance(options, InstallOptions) else None
        self.hosts = self.enter_context(Connections(options.ssh, progress, runtime))

    def connect(self, settings: Settings) -> Client:
        """Return an API client that reports to this operation's listener."""
        return Client(settings, answer_s=API_TIMEOUT_S, listener=self.progress.listener)


class ClusterOperation[OptionsT: HostOptions](Operation[OptionsT]):
    """An operation on the hosts of a running cluster."""

    lock: CommandLock

    def __init__(self, settings: Settings, options: OptionsT, progress: Progress = LOGGED) -> None:
        super().__init__(options, progress)
        self.client = self.connect(settings)

    def take_lock(self) -> None:
        """Hold the maintenance lock until the end. Concurrent operations could each stop a server, and lose quorum."""
        self.lock = self.enter_context(CommandLock(self.client))
        if self.options.takes_lock:
            # The lock retries through outages, so report an unavailable cluster or missing permissions first.
            inventory.cluster_status(self.client)
            self.lock.hold("default", MAINTENANCE_LOCK, "host maintenance")


def indented(title: str, steps: Iterable[str]) -> list[str]:
    """Return one host's part of a plan."""
    return [title, *(f"  {one_line(step)}" for step in steps)]


def lasting_problem(
    find_problem: Callable[[], str], timeout_s: float, poll_s: float = _POLL_S
) -> str:
    """Poll until there is no problem and return "", or return the last one on timeout. API failures count as problems."""
    for _ in poll(timeout_s, poll_s):
        try:
            problem = find_problem()
        except CliError as error:
            if isinstance(error, ApiError) and error.code == 403:
                raise
            problem = str(error).partition("\n")[0].rstrip(".")
        if not problem:
            break
    return problem
