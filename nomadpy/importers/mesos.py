"""Features shared by Mesos frameworks: the sandbox, the fetcher, constraints, and Docker parameters."""

from __future__ import annotations

from nomadpy.importers.docker import NEEDS_VOLUMES
from nomadpy.importers.model import (
    DISTINCT_HOSTS,
    Container,
    Download,
    Group,
    Mount,
    Rule,
    reference,
)
from nomadpy.importers.source import Field

SANDBOX = "/local"
_ATTRIBUTES = {
    "host": "node.unique.name",
    "hostname": "node.unique.name",
    "@hostname": "node.unique.name",
    "@zone": "node.datacenter",
}
_LISTS = {
    "add-host": "extra_hosts",
    "cap-add": "cap_add",
    "cap-drop": "cap_drop",
    "dns": "dns_servers",
    "tmpfs": "tmpfs",
}
_MAPS = {"label": "labels", "sysctl": "sysctl", "ulimit": "ulimit"}


def attribute(name: str) -> str:
    """Attributes of an agent are the meta of a node here."""
    return _ATTRIBUTES.get(name, f"meta.{name}")


def sandboxed(spec: Field, name: str, image: str, *, cores: float) -> Container:
    """A task with the resources and downloads of an app or job. cores: without `cpus`."""
    container = Container(
        name,
        image,
        env={"MESOS_SANDBOX": SANDBOX, "MESOS_TASK_ID": reference("NOMAD_ALLOC_ID")},
        work_dir="" if image else SANDBOX,
        cores=spec["cpus"].number(cores),
        memory_mb=spec["mem"].number(128),
        gpus=spec["gpus"].integer(),
    )
    downloads = {url: Download(url) for url in spec["uris"].texts()}
    for one in spec["fetch"]:
        # A single file can always be executed.
        unpack = one["extract"].flag(True) & (not one["executable"].flag())
        one.accept(cache="false")
        url = one["uri"].required()
        downloads[url] = Download(url, unpack, (one["destPath"] or one["outputFile"]).text())
    container.downloads = list(downloads.values())
    spec.accept(executor="")
    return container


def add_host_volume(
    volume: Field, container: Container, keys: tuple[str, str] = ("hostPath", "containerPath")
) -> None:
    """Mount a path of the node. keys: of that path, and of the one inside."""
    source, target = volume[keys[0]].text(), volume[keys[1]].required()
    if container.image and source.startswith("/"):
        volume.differs(NEEDS_VOLUMES)
        container.mounts.append(Mount("host", source, target, is_read_only(volume)))
    else:
        volume.skip(
            "only image-based containers can mount an absolute host path; use a host volume"
        )


def is_read_only(volume: Field) -> bool:
    """The mode of a volume."""
    return volume["mode"].choice({"RO": True, "RW": False}, False)


def add_parameters(parameters: Field, container: Container) -> None:
    """Options of `docker run`."""
    for one in parameters:
        key, value = (one["name"] or one["key"]).required(), one["value"].text()
        name, _, rest = value.partition("=")
        if key in _LISTS:
            container.options.setdefault(_LISTS[key], []).append(value)
        elif key in _MAPS:
            container.options.setdefault(_MAPS[key], {})[name] = rest
        elif key == "env":
            container.env[name] = rest
        elif key == "user":
            container.user = value
        elif key == "workdir":
            container.work_dir = value
        else:
            one.skip("this Docker option is not converted; set it in the task's config block")


def add_constraints(constraints: Field, group: Group) -> None:
    """Lists of attribute, operator and value."""
    for one in constraints:
        parts = [part.text() for part in one]
        if len(parts) not in (2, 3):
            raise one.error('must be a list such as ["rack", "LIKE", "a.*"]')
        name, operator, value = attribute(parts[0]), parts[1].upper(), "".join(parts[2:])
        if parts[0] == "@region":
            one.skip("a job runs in the region it is submitted to; select one with -region")
        elif operator == "GROUP_BY":
            group.spreads.append(name)
        elif rules := _rules(name, operator, value):
            group.rules += rules
        else:
            one.skip("there is no equivalent constraint")


def _rules(name: str, operator: str, value: str) -> list[Rule]:
    if operator == "UNIQUE":
        return [
            DISTINCT_HOSTS if name == "node.unique.name" else Rule(name, "distinct_property", "1")
        ]
    if not value:
        return []
    if operator == "LIKE":
        # Mesos matches the whole value, whereas an unanchored pattern here would match a substring.
        return [Rule(name, "regexp", f"^(?:{value})$")]
    if operator == "UNLIKE" and not set(value) & set("\\.*+?()[]{}^$"):
        return [Rule(name, "!=", word) for word in value.split("|")]
    ours = {"CLUSTER": "=", "IS": "=", "EQUALS": "=", "MAX_PER": "distinct_property"}
    return [Rule(name, ours[operator], value)] if operator in ours else []
