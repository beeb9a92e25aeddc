"""A cluster host on which a project has run under Docker Compose, and which of its data belongs to which mount. Pure."""

import posixpath
from collections.abc import Iterable
from typing import NamedTuple

from nomadpy.importers.model import slug
from nomadpy.models.nodes.compose_project import ComposeData, ComposeProject


def mount_place(service: str, target: str) -> str:
    """Return the key of whatever a service mounts at a container path."""
    return f"{slug(service)}:{posixpath.normpath(target)}"


class ComposeHost(NamedTuple):
    """name: the node's. project: the name that Docker Compose knows it by."""

    node_id: str
    name: str
    project: str
    found: ComposeProject

    def data_for(self, keys: Iterable[str]) -> list[ComposeData]:
        """Return each instance's data for the first key that has any. A key is a named volume's, or a `mount_place`."""
        by_source = {data.source: data for data in self.found.data}
        containers = self.found.containers
        mounted = {source for container in containers for source in container.mounts.values()}
        for key in keys:
            named = [data for data in self.found.data if data.key == key]
            # A volume that was given another `name` leaves its predecessor behind, with the same key.
            if named := [data for data in named if data.source in mounted] or named:
                if len(named) == 1:
                    return named
                names = ", ".join(data.source for data in named)
                problem = f'the volumes {names} were all created for "{key}"; run `docker compose create` there to show which is current'
                return [ComposeData(source=named[0].source, key=key, problem=problem)]
            sources = [
                source
                for container in containers
                for target, source in container.mounts.items()
                if mount_place(container.service, target) == key
            ]
            if sources:
                return [by_source[source] for source in dict.fromkeys(sources)]
        return []
