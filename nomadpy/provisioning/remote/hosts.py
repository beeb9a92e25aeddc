"""Connect to hosts, and install a version on them."""

import itertools
import shlex
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext, suppress
from typing import NamedTuple

import msgspec

from nomadpy.api_client.errors import CliError
from nomadpy.api_client.logins import Login, remember, saved_login
from nomadpy.provisioning.host import versions
from nomadpy.provisioning.inventory import Member
from nomadpy.provisioning.progress import Progress, Report
from nomadpy.provisioning.remote.facts import AgentFacts, HostFacts
from nomadpy.provisioning.software.bundle import Bundle
from nomadpy.provisioning.software.locks import channel_url, python_layer
from nomadpy.provisioning.software.runtime import Runtime, layers_for
from nomadpy.provisioning.ssh import (
    FirstPython,
    Session,
    host_source,
    parse_destination,
    unpack_script,
)

_CONCURRENCY = 8


class SshAccess(NamedTuple):
    """user: for hosts without a saved login. options: arguments for `ssh`, which replace the saved ones."""

    user: str = "root"
    options: tuple[str, ...] = ()


class Host(Session):
    """A connected host."""

    def __init__(self, login: Login, progress: Progress, runtime: Runtime | None = None) -> None:
        """runtime: what to install. Only the operations that install nomadpy have one."""
        super().__init__(login.destination, login.options, progress.report)
        self.facts, self._progress = HostFacts(), progress
        self._report_step: Report | None = None
        self._runtime = runtime

    def report(self, text: str) -> None:
        """Show progress under this host's name."""
        (self._report_step or super().report)(text)

    def stage(self, text: str, *, is_done: bool = False) -> None:
        """Show what its setup is doing, or the result."""
        self._progress.stage(self.destination, text, super().report, is_done=is_done)

    def prompting(self) -> AbstractContextManager[None]:
        """See Session."""
        return self._progress.prompting()

    @contextmanager
    def _step(self, result: str) -> Iterator[None]:
        try:
            with self._progress.step(self.destination, result, super().report) as self._report_step:
                yield
        finally:
            self._report_step = None

    def _prompt(self) -> str:
        return self._progress.sudo_password(self.destination)

    def first_python(self, machine: str) -> FirstPython:
        """See Session."""
        if self._runtime is None:
            return super().first_python(machine)
        layer = python_layer(machine)
        if self._runtime.is_offline:
            return FirstPython(layer, archive=self._runtime.archive(layer, self.report))
        return FirstPython(layer, channel=channel_url())

    def inspect(
        self, *, may_be_down: bool = False, may_be_broken: bool = False, may_be_copy: bool = False
    ) -> None:
        """Update the facts. may_be_down: leave them empty if the host is unreachable."""
        send = self.probe if may_be_down else self.call
        facts = send("inspect", script=host_source("describe")) or {}
        facts |= {"destination": self.destination, "agent": facts.get("agent") or {}}
        self.facts = msgspec.convert(facts, HostFacts)
        agent = self.facts.agent
        if agent.copy_of:
            # Its IDs would make an operation drain or revoke the original.
            if not may_be_copy:
                raise CliError(
                    f"{self.destination} is a copy of {agent.name}, which runs at {agent.copy_of}.\n"
                    f"To turn it into a new host, run: nomadpy cluster add -node NEW_NAME {shlex.quote(self.destination)}"
                )
            self.facts = msgspec.structs.replace(
                self.facts, agent=AgentFacts(), copied_agent=agent, is_partly_removed=False
            )
        if self.facts.damaged_environment and not may_be_broken:
            raise CliError(
                f"nomadpy cannot run on {self.destination}, because its installation in {self.facts.damaged_environment} "
                f"is damaged.\nTo fix that, run: nomadpy cluster repair {shlex.quote(self.destination)}"
            )

    @property
    def agent(self) -> AgentFacts:
        """See `AgentFacts`."""
        return self.facts.agent

    @property
    def ids(self) -> list[str]:
        """See `HostFacts`."""
        return self.facts.ids

    def remember(self) -> None:
        """Save the login for later commands."""
        remember(self.ids, self.destination, self.options)

    def install_packages(self, names: list[str]) -> None:
        """Install distribution packages, with a warning for each that cannot be."""
        with self._step("Finished installing packages") if names else nullcontext():
            warnings = self.call("install_packages", names=names)
        self._warn(warnings)

    def install(
        self, bundle: Bundle, packages: Sequence[str] = (), *, is_server: bool, needs_policies: bool
    ) -> str:
        """Install a version next to any others, and return its path. `packages` are installed at the same time.

        A server gets the policy library if that is prebuilt for it, or if the cluster `needs_policies`.
        """
        assert self._runtime is not None
        runtime = self._runtime
        existing = self.facts.environment(bundle.name)
        layers = layers_for(self.facts.machine, is_server=is_server, may_compile=needs_policies)
        missing = [layer for layer in layers if layer.name not in self.facts.layers]
        is_unchanged = existing and not missing
        with nullcontext() if is_unchanged else self._step(f"Installed nomadpy {bundle.version}"):
            for layer in missing if runtime.is_offline else ():
                self._upload(bundle, layer.archive, runtime.archive(layer, self.report))
            if not existing:
                self.report(f"Uploading nomadpy {bundle.version}")
                self._upload(bundle, versions.ARCHIVE, bundle.archive())
            environment, warnings = self.call(
                "install_with_packages",
                name=bundle.name,
                names=packages,
                runtime=layers,
                script=unpack_script(),
                channel="" if runtime.is_offline else channel_url(),
            )
        self._warn(warnings)
        return str(environment)

    def _upload(self, bundle: Bundle, file: str, content: bytes) -> None:
        self.call("upload", name=bundle.name, file=file, content=content)

    def _warn(self, warnings: Sequence[str]) -> None:
        for warning in warnings:
            self._progress.warn(f"Warning: {self.destination}: {warning}")


class Connections(ExitStack):
    """Opens an operation's connections, and closes them on exit."""

    def __init__(
        self, access: SshAccess, progress: Progress, runtime: Runtime | None = None
    ) -> None:
        super().__init__()
        self._runtime = runtime
        (self._user, self._options), self._progress = access, progress
        self._hosts: dict[str, Host] = {}

    def of(self, facts: HostFacts) -> Host:
        """Return the connection to a host that a plan names."""
        return self._hosts[facts.destination]

    def open_new(self, destinations: Sequence[str], members: Sequence[Member]) -> list[Host]:
        """Connect to hosts with the SSH options that reach the existing ones."""
        options = next((login.options for login in map(self.login, members) if login.options), ())
        logins = [Login(destination, options) for destination in destinations]
        return self.open_many(logins, may_be_copy=True)

    def _new_host(self, login: Login) -> Host:
        return Host(login, self._progress, self._runtime)

    def open(self, login: Login) -> Host:
        """Connect to a host and inspect it. Raises CliError."""
        host = self._log_in(login)
        host.inspect()
        return host

    def open_many(
        self, logins: Sequence[Login], *, may_be_broken: bool = False, may_be_copy: bool = False
    ) -> list[Host]:
        """Like `open`. Only the logins run one at a time, because each may prompt."""
        hosts = [self._log_in(login) for login in logins]
        in_parallel(
            lambda host: host.inspect(may_be_broken=may_be_broken, may_be_copy=may_be_copy), hosts
        )
        return hosts

    def open_saved(self, members: Sequence[Member], limit: int) -> list[Host]:
        """Connect to the members that this machine has a login for, and leave out those that fail."""
        logins = filter(None, (saved_login(member.id) for member in members))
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
        host = self._new_host(Login(login.destination, options))
        self.callback(host.close)
        host.log_in()
        self._hosts.setdefault(host.destination, host)
        return host

    def login(self, member: Member) -> Login:
        """Return a member's saved login, or else one for its advertised address."""
        return saved_login(member.id) or Login(f"{self._user}@{member.address}")

    def open_member(self, member: Member) -> Host:
        """Connect to a member's host. Raises CliError if another host responds."""
        advice = f"To reach {member.name} at another address, pass it as USER@HOST."
        if not member.is_up:
            advice += " If it will not return, use `nomadpy cluster replace`."
        try:
            host = self.open(self.login(member))
        except CliError as error:
            raise CliError(
                f"{error}\n{advice}" if error.unreachable else str(error),
                unreachable=error.unreachable,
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
        host = self._new_host(Login(login.destination, self._options or login.options))
        host.inspect(may_be_down=True)
        return not set(ids).isdisjoint(host.ids)


def in_parallel[T](step: Callable[[Host], T], hosts: Sequence[Host]) -> list[T]:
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
