"""What the SSH commands share: connecting to hosts, confirming a plan, and installing a version."""

from __future__ import annotations

import base64
import itertools
import sys
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, nullcontext, suppress
from pathlib import PurePosixPath
from typing import Any, TypeVar

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import ApiError, CliError
from nomadpy.api_client.monitoring.command_lock import CommandLock
from nomadpy.cli.core.command import Call
from nomadpy.cli.core.flags import UsageError
from nomadpy.cli.core.output import agreed, parse_duration, say, warn
from nomadpy.cli.core.ssh_options import ssh_arguments
from nomadpy.cli.progress.installation import InstallationProgress
from nomadpy.provisioning import inventory
from nomadpy.provisioning.bundle import Bundle
from nomadpy.provisioning.inventory import Login, Member
from nomadpy.provisioning.ssh import Session, host_source, parse_destination

Json = dict[str, Any]
T = TypeVar("T")

MAINTENANCE_LOCK = "nomadpy-host-maintenance/lock"
_CONCURRENCY = 8
_POLL_S = 1.0
_output_lock = threading.Lock()


class Host(Session):
    """A connected host. facts: the result of its `inspect` operation."""

    facts: Json
    progress: InstallationProgress | None = None
    _report_step: Callable[[str], None] | None = None

    def report(self, text: str) -> None:
        """Show progress under this host's name."""
        (self._report_step or super().report)(text)

    @contextmanager
    def _step(self, result: str) -> Iterator[None]:
        step = self.progress and self.progress.step(self.destination, result, super().report)
        try:
            with step or nullcontext() as self._report_step:
                yield
        finally:
            self._report_step = None

    def inspect(self) -> None:
        """Update the facts."""
        self.facts = self.call("inspect", script=host_source("describe"))

    @property
    def agent(self) -> Json:
        """The agent's description, which is empty if the host has no nomadpy service."""
        return self.facts["agent"] or {}

    @property
    def ids(self) -> list[str]:
        """The IDs of the host's server and client."""
        return [self.agent[key] for key in ("server_id", "node_id") if self.agent.get(key)]

    def remember(self) -> None:
        """Save the login for later commands."""
        inventory.remember(self.ids, self.destination, self.options)

    def environment(self, name: str) -> str:
        """Return the path of the installed version with this directory name, or ""."""
        paths: list[str] = list(self.facts["versions"])
        return next((path for path in paths if PurePosixPath(path).name == name), "")

    def install_packages(self, names: list[str]) -> None:
        """Install distribution packages, with a warning for each that cannot be."""
        with self._step("Finished installing packages") if names else nullcontext():
            warnings = self.call("install_packages", names=names)
        for warning in warnings:
            warn(f"Warning: {self.destination}: {warning}")

    def install(self, bundle: Bundle) -> str:
        """Install a version next to any others, and return its path."""
        if existing := self.environment(bundle.name):
            return existing
        with self._step(f"Installed nomadpy {bundle.version}"):
            return self._install(bundle)

    def _install(self, bundle: Bundle) -> str:
        self.report(f"Uploading nomadpy {bundle.version}")
        for file, content in bundle.files():
            encoded = base64.b64encode(content).decode()
            self.call("upload", name=bundle.name, file=file, content=encoded)
        self.report("Installing nomadpy and its locked dependencies")
        return str(
            self.call("install", name=bundle.name, wheel=bundle.wheel, offline=bundle.is_offline)
        )


class Connections(ExitStack):
    """Opens a command's connections, and closes them on exit."""

    def __init__(self, call: Call) -> None:
        super().__init__()
        self._user = call.options.text("ssh-user") or "root"
        self._options = ssh_arguments(call.options)
        self._progress = InstallationProgress(call.options)

    def open(self, login: Login) -> Host:
        """Connect to a host and inspect it. Raises CliError."""
        host = self._log_in(login)
        host.inspect()
        return host

    def open_many(self, logins: Sequence[Login]) -> list[Host]:
        """Like `open`. Only the logins run one at a time, because each may prompt."""
        hosts = [self._log_in(login) for login in logins]
        in_parallel(Host.inspect, hosts)
        return hosts

    def open_saved(self, members: Sequence[Member], limit: int) -> list[Host]:
        """Connect to the members that this machine has a login for, and leave out those that fail."""
        logins = filter(None, (inventory.saved_login(member.id) for member in members))
        hosts = []
        for login in list(dict.fromkeys(logins))[:limit]:
            with suppress(CliError):
                hosts.append(self._log_in(login, keeps_options=True))

        def is_member(host: Host) -> bool:
            try:
                host.inspect()
            except CliError:
                return False
            return any(member.id in host.ids for member in members)

        return list(itertools.compress(hosts, in_parallel(is_member, hosts)))

    def _log_in(self, login: Login, *, keeps_options: bool = False) -> Host:
        options = login.options if keeps_options else self._options or login.options
        host = Host(login.destination, options, _print_line)
        host.progress = self._progress
        self.callback(host.close)
        host.log_in()
        return host

    def login(self, member: Member) -> Login:
        """Return a member's saved login, or else one for its advertised address."""
        return inventory.saved_login(member.id) or Login(f"{self._user}@{member.address}")

    def open_member(self, member: Member) -> Host:
        """Connect to a member's host. Raises CliError if another host responds."""
        advice = f"To reach {member.name} at another address, pass it as USER@HOST."
        if not member.is_up:
            advice += " If it will not return, use `nomadpy cluster replace`."
        try:
            host = self.open(self.login(member))
        except CliError as error:
            raise CliError(
                f"{error}\n{advice}" if error.away else str(error), away=error.away
            ) from error
        if member.id not in host.ids:
            raise CliError(
                f"{host.destination} does not run {member.name} as nomadpy.service. {advice}"
            )
        return host

    def open_named(self, name: str, members: Sequence[Member]) -> Host:
        """Connect to a host, given a member's name or address, or an SSH destination."""
        matches = [member for member in members if name in (member.name, member.address)]
        matches = [member for member in matches if member.is_up] or matches
        if not matches:
            destination = parse_destination(name)
            saved = (
                login for login in map(self.login, members) if login.destination == destination
            )
            return self.open(next(saved, Login(destination)))
        host = self.open_member(matches[0])
        if any(member.id not in host.ids for member in matches):
            raise CliError(f'Several hosts match "{name}". Specify one as USER@HOST.')
        return host

    def open_all(self, names: Sequence[str], members: Sequence[Member]) -> list[Host]:
        """Connect to the named hosts, or else to every server and every client that is up."""
        hosts: dict[str, Host] = {}
        for name in names:
            host = self.open_named(name, members)
            if not any(member.id in host.ids for member in members):
                raise CliError(
                    f"{host.destination} does not run an agent of this cluster as nomadpy.service. "
                    "Check the host and `nomadpy context list`."
                )
            hosts |= dict.fromkeys(host.ids, host)
        for member in () if names else members:
            if member.id not in hosts and (member.is_up or member.is_server):
                host = self.open_member(member)
                hosts |= dict.fromkeys(host.ids, host)
        return list(dict.fromkeys(hosts.values()))

    def runs_any(self, login: Login, ids: Sequence[str]) -> bool:
        """Whether a login reaches a host on which one of these agents is installed."""
        host = Host(login.destination, self._options or login.options, _print_line)
        host.facts = host.probe("inspect", script=host_source("describe")) or {"agent": None}
        return not set(ids).isdisjoint(host.ids)


def timeout_of(call: Call, default: str) -> float:
    """Return -timeout in seconds. Raises UsageError."""
    timeout_s = (parse_duration(call.options.text("timeout") or default) or 0) / 1e9
    if not 0 < timeout_s <= 86400:
        raise UsageError("-timeout must be a duration such as 90s or 10m (at most 24h)")
    return timeout_s


def load_bundle(call: Call) -> Bundle:
    """Package this CLI's version."""
    bundle = Bundle(call.options.text("wheels"))
    if not bundle.has_ui:
        warn("Warning: this copy of nomadpy has no web UI to install. To build it, run: ./run ui")
    elif not bundle.has_manual:
        warn("Warning: this copy of nomadpy has no manual to install. To build it, run: ./run site")
    return bundle


def api(call: Call) -> Client:
    """Return a client that does not wait long for an agent that is restarting."""
    return Client(call.client.settings, answer_s=60, listener=call.client.listener)


@contextmanager
def maintenance_lock(call: Call, client: Client) -> Iterator[CommandLock]:
    """Wait until no other command stops agents. Concurrent commands could each stop a server, and lose quorum."""
    with CommandLock(client) as lock:
        if not (call.options.on("dry-run") or call.options.on("ignore-lock")):
            # The lock retries through outages, so report an unavailable cluster or missing permissions first.
            inventory.cluster_status(client)
            lock.hold("default", MAINTENANCE_LOCK, "host maintenance")
        yield lock


def confirm(
    call: Call,
    plan: Sequence[str],
    *,
    required: bool = False,
    if_canceled: str = "Nothing was changed",
) -> bool:
    """Print a plan, and return False for a dry run. Without a terminal, only a `required` confirmation needs -yes."""
    say("\n".join(["Plan:", *(f"  {line}" for line in plan), ""]))
    if call.options.on("dry-run"):
        return False
    must_prompt = not call.options.on("yes") and (required or sys.stdin.isatty())
    if must_prompt and not agreed("Continue?"):
        raise CliError(f"Canceled. {if_canceled}. To skip this prompt, pass -yes.")
    return True


def in_parallel(step: Callable[[Host], T], hosts: Sequence[Host]) -> list[T]:
    """Run a step on each host and return the results. Raises one CliError with every failure."""
    pool = ThreadPoolExecutor(_CONCURRENCY)
    try:
        futures = [pool.submit(step, host) for host in hosts]
        errors = [future.exception() for future in futures]
    finally:
        # After Ctrl-C, the threads end when their connections are closed.
        pool.shutdown(wait=False, cancel_futures=True)
    if failures := [str(error) for error in errors if isinstance(error, CliError)]:
        raise CliError("\n".join(failures))
    return [future.result() for future in futures]


def lasting_problem(find_problem: Callable[[], str], timeout_s: float) -> str:
    """Poll until there is no problem and return "", or return the last one on timeout. API failures count as problems."""
    deadline = time.monotonic() + timeout_s  # noqa: TID251
    while True:
        try:
            problem = find_problem()
        except CliError as error:
            if isinstance(error, ApiError) and error.code == 403:
                raise
            problem = str(error).partition("\n")[0].rstrip(".")
        if not problem or time.monotonic() > deadline:  # noqa: TID251
            return problem
        time.sleep(_POLL_S)  # noqa: TID251


def _print_line(line: str) -> None:
    with _output_lock:
        say(line)
