"""A pod template while it is being imported."""

from dataclasses import dataclass, field

from nomadpy.importers.kubernetes.objects import Objects, data_of
from nomadpy.importers.model import Endpoint, Group, Secret
from nomadpy.importers.source import Field
from nomadpy.importers.target import Destination


@dataclass
class Pod:
    """A pod template being imported.

    claims: the volume for each claim template. ports: maps pod port names to labels. unassigned: the
    endpoints to publish once all services are known, with their ports.
    """

    objects: Objects
    namespace: str
    spec: Field
    group: Group
    labels: dict[str, str]
    metadata: Field
    claims: dict[str, str] = field(default_factory=dict)
    ports: dict[str, str] = field(default_factory=dict)
    unassigned: list[tuple[Endpoint, Field]] = field(default_factory=list)
    in_cluster_network: bool = False
    services: dict[Field, dict[str, int]] = field(default_factory=dict)
    """The Services that select it, with their ports by SRV name."""
    subdomain: str = ""
    """The Service that governs its StatefulSet."""
    destination: Destination = field(default_factory=Destination)
    name: str = ""
    """Its name, with references to what differs between instances."""
    hostname: str = ""
    """Its hostname, unless its spec sets one."""
    needs_api: bool = False
    instance_metadata: dict[str, str] = field(default_factory=dict)
    """The labels and annotations that its controller gives each pod."""

    @property
    def containers(self) -> list[Field]:
        """Its containers and init containers."""
        return [*self.spec["containers"], *self.spec["initContainers"]]

    @property
    def mounts(self) -> list[Field]:
        """The `volumeMounts` of all containers."""
        return [mount for container in self.containers for mount in container["volumeMounts"]]

    def port(self, port: Field) -> str:
        """Return the label for a port number or name."""
        if port.required().isdecimal():
            return self.group.port(port.integer(least=1, most=65535))
        if port.text() not in self.ports:
            raise port.invalid("a port number or the name of a container port")
        return self.ports[port.text()]

    def items(self, kind: str, source: Field, keys: list[str]) -> dict[str, bytes | Secret]:
        """Return the items of the ConfigMap or Secret that `source` names, optionally only `keys`.

        The user must supply any that are missing from the files.
        """
        name = (source["secretName"] or source["name"]).required()
        optional = source["optional"].flag()
        document = self.objects.find(kind, self.namespace, name)
        prefix = name.replace("-", "_")
        if document is None:
            if optional:
                source.approximate(f"this optional {kind} is not in the imported files")
                return {}
            if not keys:
                raise source.error(
                    f'requires every key of {kind} "{name}"; add the file that defines it'
                )
            return {key: Secret(f"{prefix}__{key}", None, f"{kind}/{name}/{key}") for key in keys}
        data = data_of(document)
        if not optional and (missing := [key for key in keys if key not in data]):
            raise source.error(
                f'requires key "{missing[0]}", which is missing from {kind} "{name}"'
            )
        return {
            key: Secret(f"{prefix}__{key}", value, f"{kind}/{name}/{key}")
            if kind == "Secret"
            else value
            for key, value in data.items()
            if key in keys or not keys
        }
