"""Notice that a project has run under Docker Compose on the cluster's hosts, and decide what to copy from there."""

import contextlib
import shlex
from collections.abc import Collection, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import cached_property

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import ApiError, CliError
from nomadpy.api_client.routes.lookups import readable
from nomadpy.api_client.routes.moving import compose_project
from nomadpy.api_client.views import views
from nomadpy.importers.compose_host import ComposeHost
from nomadpy.importers.jobs.stack import Stack
from nomadpy.importers.stack_storage import FROM_HOST, StackStorage, base_name, host_origin
from nomadpy.models.jobs.preview import is_preview
from nomadpy.models.nodes.host_volume import HostVolumeStub
from nomadpy.models.nodes.node import NodeListStub
from nomadpy.runtime.printable import each_line, in_sentence, one_line
from nomadpy.stacks.building import local_docker
from nomadpy.stacks.building.host_copies import compose_command
from nomadpy.stacks.building.sources import Sources
from nomadpy.stacks.deployed import StackState

MAX_NODES = 16
LOCAL = "local"
"""The value of -copy-from that selects this machine's Docker."""
_NOTICE_TIMEOUT_S = 5
_SCAN_TIMEOUT_S = 90


class MovingIn:
    """Where one project's data is, and which of it `sources` asks for. Members raise CliError."""

    def __init__(self, client: Client, sources: Sources, project: str) -> None:
        self._client = client
        self._sources = sources
        self._project = project
        self._node_name, _, other_project = sources.copy_from.partition(":")
        self._host_project = local_docker.compose_name(other_project or project)
        self._obstacles: list[str] = []
        """Why a place could not be searched."""
        self._failures: list[str] = []
        """Those of them that were unexpected."""
        self._unsearched: list[str] = []
        """Those of them that concern a host which this token could otherwise search."""

    @cached_property
    def local_volumes(self) -> dict[str, list[str]]:
        """The project's volumes in this machine's Docker, unless the user has chosen a host."""
        if self._sources.saved or self._node_name not in ("", LOCAL):
            return {}
        try:
            return local_docker.compose_volumes(self._project)
        except CliError as error:
            self._obstacles.append(f"This machine: {error}")
            return {}

    @cached_property
    def source(self) -> ComposeHost | None:
        """The host to copy from, or None for this machine or for no copy at all."""
        if not self._sources.copy_volumes or self.local_volumes:
            return None
        hosts = [host for host in self._hosts if host.found.data]
        if len(hosts) > 1:
            raise _ambiguous(self._host_project, [host.name for host in hosts])
        if hosts:
            return hosts[0]
        places = self._node_name or "this machine or the cluster's hosts"
        lines = [
            f'No changes were made: found no data of a Compose project named "{self._host_project}" on '
            f"{'this machine' if places == LOCAL else places}.",
            *(f"  {obstacle}" for obstacle in self._obstacles),
            "If `docker compose ls -a` shows another name on a host, add -copy-from HOST:PROJECT.",
        ]
        raise CliError(each_line(lines))

    def check(self, storage: StackStorage) -> None:
        """Reject a draft that would start on the wrong data."""
        if self.source:
            check_copies(self.source, storage)
            if any(seed.hosted for seed in storage.seeds.values()):
                self._require_complete_search(self.source.name)
        elif volumes := [name for seed in storage.seeds.values() for name in seed.docker_volumes]:
            # This machine's Docker can be a host's. Daemon IDs would not tell, because cloned machines share them.
            local = local_docker.creation_times(volumes)
            names = [
                host.name
                for host in self._hosts
                if host.found.data
                and local.isdisjoint((data.source, data.created) for data in host.found.data)
            ]
            if names:
                raise _ambiguous(self._host_project, [LOCAL, *names])
            self._require_complete_search(LOCAL)
        self.require_choice(storage)

    def require_choice(self, storage: StackStorage) -> None:
        """Stop a deployment that would start without the project's data on a host, unless the user has chosen what to copy."""
        is_chosen = self._sources.copy_volumes or self._sources.start_empty
        if is_chosen or not storage.empty_volumes or is_preview(self._project):
            return
        found = {host.name: labels for host in self._hosts if (labels := left_data(host, storage))}
        if not found:
            return
        hosts = [host for host in self._hosts if host.name in found]
        is_only = len(self._hosts) == 1 and not self.local_volumes
        lines = [
            f'No changes were made, because the stack would start without the data of the Compose project "{self._host_project}":',
            *(f"  On {name}: {', '.join(labels)}" for name, labels in found.items()),
        ]
        for host in hosts:
            flags = shlex.join(["-copy-volumes"] if is_only else ["-copy-from", host.name])
            lines.append(
                f"To copy it in, run `{compose_command(host, 'stop')}` on {host.name}, and add {flags} to `nomadpy up`."
            )
        raise CliError(each_line([*lines, "To start without it, add -start-empty."]))

    def _require_complete_search(self, place: str) -> None:
        """A host that was not searched may have the real data, and `place` only an old or a test copy."""
        if not self._unsearched or self._node_name:
            return
        lines = [
            f'No changes were made: these hosts could not be searched for the data of "{self._host_project}":',
            *(f"  {reason}" for reason in sorted(self._unsearched)),
            f"Fix that, or to copy the data on {'this machine' if place == LOCAL else place} anyway, "
            f"add `{shlex.join(['-copy-from', place])}`.",
        ]
        raise CliError(each_line(lines))

    def warnings(self, state: StackState, storage: StackStorage) -> Iterator[str]:
        """Say what the deployment leaves behind on the hosts, and which of their ports it may not get."""
        if self.source:
            yield from copy_warnings(self.source, storage)
        elif state.jobs and not storage.empty_volumes:
            return
        others = [host for host in self._hosts if host != self.source]
        yield from self._failures
        for host in others:
            is_only = len(others) == 1 and not self.local_volumes and not self.source
            flags = ["-copy-volumes"] if is_only else ["-copy-from", host.name]
            yield from notices(host, storage.empty_volumes, shlex.join(flags))

    @cached_property
    def _hosts(self) -> list[ComposeHost]:
        """Those that have anything of the project. For a mere notice, only the oldest MAX_NODES are queried."""
        if self._node_name == LOCAL:
            return []
        if (listed := readable(self._client, "/v1/nodes", resources=True)) is None:
            self._obstacles.append("The hosts: searching them requires a management token.")
            return []
        nodes = self._searchable(views(NodeListStub, listed))
        if self._node_name:
            names = ", ".join(sorted(node.name for node in nodes)) or "none"
            if not (nodes := [node for node in nodes if self._node_name in (node.name, node.id)]):
                raise CliError(
                    one_line(
                        f'No changes were made: "{self._node_name}" is not one of the ready hosts that run Docker ({names}).'
                    )
                )
        nodes = sorted(nodes, key=lambda node: node.create_index)
        if not self._sources.copy_volumes:
            del nodes[MAX_NODES:]
        with ThreadPoolExecutor(MAX_NODES) as pool:
            hosts = filter(None, pool.map(self._search, nodes))
            return [host for host in hosts if host.found.data or host.found.containers]

    def _searchable(self, nodes: Sequence[NodeListStub]) -> list[NodeListStub]:
        """Return the ready nodes that run Docker, and note the others that may have data in it."""
        searchable = []
        for node in nodes:
            if (docker := (node.drivers or {}).get("docker")) is None:
                continue
            if node.status != "ready":
                self._skip(node, f"it is {node.status}.")
            elif not docker.healthy:
                self._skip(node, "its Docker is not running.")
            else:
                searchable.append(node)
        return searchable

    def _skip(self, node: NodeListStub, reason: str) -> None:
        self._obstacles.append(f"{node.name}: {reason}")
        self._unsearched.append(f"{node.name}: {reason}")

    def _search(self, node: NodeListStub) -> ComposeHost | None:
        copies = self._sources.copy_volumes
        timeout_s = _SCAN_TIMEOUT_S if copies else _NOTICE_TIMEOUT_S
        try:
            with contextlib.closing(Client(self._client.settings, answer_s=timeout_s)) as client:
                found = compose_project(client, node.id, self._host_project, change_times=copies)
        except CliError as error:
            reason = str(error)
            if isinstance(error, ApiError) and error.code == 403:
                self._obstacles.append(f"{node.name}: searching it requires a management token.")
                return None
            if isinstance(error, ApiError) and error.code in (404, 501):
                reason = "it is unreachable, or needs `nomadpy cluster upgrade`."
            else:
                self._failures.append(
                    f"Cannot check whether {node.name} has this project's data from Docker Compose. {error}"
                )
            self._skip(node, reason)
            return None
        return ComposeHost(node.id, node.name, self._host_project, found)


def _ambiguous(project: str, places: Sequence[str]) -> CliError:
    names = in_sentence("this machine" if place == LOCAL else place for place in places)
    flags = " or ".join(f"`{shlex.join(['-copy-from', place])}`" for place in places)
    return CliError(
        one_line(
            f'No changes were made: the Compose project "{project}" has data on {names}. To choose, add {flags}.'
        )
    )


def left_data(host: ComposeHost, storage: StackStorage) -> list[str]:
    """Return the labels of a host's data that the stack's new mounts would lack. Pure."""
    return sorted(
        {
            data.label
            for key in storage.empty_volumes
            for data in host.data_for([key])
            if storage.equivalents.get(key) not in (data.source, data.digest)
        }
    )


def notices(host: ComposeHost, empty_keys: Collection[str], flags: str) -> Iterator[str]:
    """Describe a host that nothing is copied from. flags: those of `up` that would copy from it. Pure."""
    labels = sorted({data.label for key in empty_keys for data in host.data_for([key])})
    if labels:
        yield (
            f'The Compose project "{host.project}" has data on {host.name}: {", ".join(labels)}. '
            f"It is not copied from there. To do so, run `{compose_command(host, 'stop')}` there, "
            f"then `nomadpy up {flags}` with the same options."
        )
    yield from _held_ports(host)


def _held_ports(host: ComposeHost) -> Iterator[str]:
    holders = [
        f"{container.name} ({', '.join(container.ports)})"
        for container in host.found.containers
        if container.running and container.ports
    ]
    if holders:
        yield (
            f"Containers of Docker Compose hold ports on {host.name}: {', '.join(holders)}. Connections to those "
            f"ports do not reach the cluster until you run `{compose_command(host, 'stop')}` there."
        )


def copy_warnings(host: ComposeHost, storage: StackStorage) -> Iterator[str]:
    """Describe what a copy from this host leaves out. Pure."""
    claimed = {data.source for group in storage.claimed.values() for data in group}
    if left := [data.label for data in host.found.data if data.source not in claimed]:
        yield f"Not copied from {host.name}, because no new volume of the stack corresponds to it: {', '.join(left)}."
    if not any(seed.hosted for seed in storage.seeds.values()):
        yield f"Nothing is left to copy from {host.name}. To copy a volume again, add -reseed VOLUME."
    elif not host.found.containers:
        yield (
            f"The project has no containers on {host.name}, so only its named volumes were found. If it has data in "
            "mounted directories, run `docker compose create` there first."
        )
    yield from _held_ports(host)


def check_copies(host: ComposeHost, storage: StackStorage) -> None:
    """Raise CliError if data cannot be copied, or has changed since it was. Pure."""
    hosted = (data for seed in storage.seeds.values() for data in seed.hosted)
    if data := next((data for data in hosted if data.problem), None):
        raise CliError(
            one_line(
                f"No changes were made: cannot copy {data.label} on {host.name}: {data.problem}."
            )
        )
    origins = storage.deployed.origins
    copied = {
        name: group
        for name, group in storage.claimed.items()
        if origins.get(name, "").startswith(FROM_HOST)
    }
    changed = [
        group[0].label for name, group in copied.items() if host_origin(group) != origins[name]
    ]
    if changed:
        flags = shlex.join(word for name in sorted(copied) for word in ("-reseed", base_name(name)))
        lines = [
            f"No changes were made: {', '.join(changed)} changed on {host.name} after the data was copied.",
            f"To copy it again, and detach the cluster's volumes, add: {flags}",
            "To keep the cluster's data, omit -copy-volumes and -copy-from.",
        ]
        raise CliError(each_line(lines))


def place_volumes(stack: Stack, state: StackState, storage: StackStorage) -> Stack:
    """Put the volumes that are filled from a host on that host, with those that must share their node. Pure."""
    if (host := storage.source_host) is None:
        return stack
    hosted = {name for name, seed in storage.seeds.items() if seed.hosted}
    existing = views(HostVolumeStub, state.volumes)
    placed = []
    for group in stack.volumes:
        is_filled = any(name.partition("[")[0] in hosted for name in group.names)
        if group.everywhere or not is_filled:
            placed.append(group)
            continue
        for volume in existing:
            if volume.name in group.names and volume.node_id != host.node_id:
                raise CliError(
                    one_line(
                        f'No changes were made: the volume "{volume.name}" must be on {host.name}, with the copied data. '
                        f"Move it with `nomadpy volume move`, or start it over with -reseed {base_name(volume.name)}."
                    )
                )
        placed.append(group._replace(node_id=host.node_id))
    return stack._replace(volumes=placed)
