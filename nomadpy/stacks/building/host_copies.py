"""Fill new volumes from the data that Docker Compose left on one of the cluster's hosts. Functions raise CliError."""

import shlex
from collections.abc import Iterable, Mapping, Sequence

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import CliError
from nomadpy.api_client.routes.moving import compose_project, copy_compose_data
from nomadpy.api_client.settings import format_command
from nomadpy.importers.compose_host import ComposeHost
from nomadpy.importers.stack_storage import Seed, host_origin
from nomadpy.models.nodes.compose_project import ComposeData
from nomadpy.models.nodes.host_volume import HostVolumeStub, index_of
from nomadpy.runtime.printable import one_line, size


def compose_command(host: ComposeHost, verb: str) -> str:
    """Return a Docker Compose command that works in any directory of the host."""
    return shlex.join(["docker", "compose", "-p", host.project, verb])


def stopped_data(
    client: Client, host: ComposeHost, seeds: Iterable[Seed]
) -> dict[str, ComposeData]:
    """Return the seeds' data as it is now, by source, provided that no container can write to any of it."""
    found = compose_project(client, host.node_id, host.project, change_times=True)
    wanted = {data.source for seed in seeds for data in seed.hosted}
    current = {data.source: data for data in found.data if data.source in wanted}
    if missing := sorted(wanted - current.keys()):
        raise CliError(one_line(f"{', '.join(missing)} is no longer on {host.name}."))
    if writers := sorted({name for data in current.values() for name in data.writers}):
        is_project = {container.name for container in found.containers}.issuperset(writers)
        stop = (
            compose_command(host, "stop")
            if is_project
            else shlex.join(["docker", "stop", *writers])
        )
        raise CliError(
            one_line(
                f"Nothing was copied, because running containers can write to the data: {', '.join(writers)}. "
                f"Run `{stop}` on {host.name}, and try again."
            )
        )
    return current


def copy_from_host(
    client: Client,
    host: ComposeHost,
    seeds: Mapping[str, Seed],
    volumes: Mapping[str, Sequence[HostVolumeStub]],
) -> dict[str, str]:
    """Fill each seed's volumes, and return their origins. None may be used after an error, because they belong together."""
    before = stopped_data(client, host, seeds.values())
    for name, seed in seeds.items():
        targets = {index_of(v.name): v for v in volumes[name] if v.node_id == host.node_id}
        if not targets:
            raise CliError(f'The volume "{name}" is not on {host.name}, where its data is.')
        for index, data in enumerate(seed.hosted):
            if (volume := targets.get(index)) is None:
                client.warn(
                    one_line(f"Not copying {data.label}, which no instance corresponds to.")
                )
                continue
            client.report(one_line(f"Copying {data.label} on {host.name}"))
            done = copy_compose_data(client, volume, host.project, data.source, seed.file_name)
            text = f'Copied {data.label} to volume "{volume.name}" ({size(done.size)}, verified)'
            client.report(one_line(text), "volume", volume.name)
    if stopped_data(client, host, seeds.values()) != before:
        raise CliError(
            f"The data on {host.name} changed while it was copied. Stop whatever writes to it."
        )
    down = format_command(client.settings, "down")
    client.report(
        one_line(
            f"The originals on {host.name} are unchanged. To go back to them, run `{down}`, then "
            f"`{compose_command(host, 'start')}` there. Once you no longer need to, run "
            f"`{compose_command(host, 'down')}` there, or a reboot may start the old containers."
        )
    )
    return {
        name: host_origin([before[data.source] for data in seed.hosted])
        for name, seed in seeds.items()
    }
