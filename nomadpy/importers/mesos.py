"""Features shared by Mesos frameworks: the sandbox, the fetcher, constraints, and Docker parameters."""

import posixpath
import re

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
IMAGE_SANDBOX = "/mnt/mesos/sandbox"
_PROVIDED = re.compile(r"\$\{?((?:MARATHON|CHRONOS|MESOS|LIBPROCESS)_\w+)")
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
    """Mesos agent attributes map to node metadata."""
    return _ATTRIBUTES.get(name, f"meta.{name}")


def sandboxed(spec: Field, name: str, image: str, *, cores: float) -> Container:
    """Return a task with the resources and downloads of an app or job. cores: the default for `cpus`."""
    container = Container(
        name,
        image,
        env={
            "MESOS_SANDBOX": IMAGE_SANDBOX if image else SANDBOX,
            "MESOS_TASK_ID": reference("NOMAD_ALLOC_ID"),
            "HOST": reference("attr.unique.network.ip-address"),
        },
        mounts=[Mount("sandbox", "local", IMAGE_SANDBOX)] if image else [],
        work_dir="" if image else SANDBOX,
        cores=spec["cpus"].number(cores),
        memory_mb=spec["mem"].number(128),
        gpus=spec["gpus"].integer(),
    )
    kind = spec["container"]["type"]
    if kind.text().upper() == "MESOS" and image:
        container.work_dir = IMAGE_SANDBOX
        kind.differs("the command starts in the sandbox, even if the image has a WORKDIR")
    downloads = {_url(uri): Download(_url(uri)) for uri in spec["uris"].each()}
    for entry in spec["fetch"]:
        # A single file can always be executed.
        unpack = entry["extract"].flag(True) & (not entry["executable"].flag())
        entry.accept(cache="false")
        url, target = _url(entry["uri"]), entry["destPath"] or entry["outputFile"]
        downloads[url] = Download(url, unpack, target.text() and _in_sandbox(target))
    container.downloads = list(downloads.values())
    spec.accept(executor="")
    return container


def _url(uri: Field) -> str:
    if uri.required().startswith(("/", "file:")):
        uri.differs(
            "this is a file on the node, so the client's artifacts.local_paths must list it"
        )
    return f"file://{uri.text()}" if uri.text().startswith("/") else uri.text()


def _in_sandbox(path: Field) -> str:
    relative = posixpath.normpath(path.text())
    if relative.startswith("/") or relative.split("/")[0] == "..":
        raise path.invalid("a path inside the sandbox")
    return relative


def resource_variables(container: Container, spec: Field) -> list[str]:
    """Return the CPUs, memory and disk as the frameworks print them."""
    return [
        str(float(amount))
        for amount in (container.cores, container.memory_mb, spec["disk"].number())
    ]


def report_unset(spec: Field, container: Container) -> None:
    """Report the framework's variables that a task's commands use, but that are not set here."""
    checks = (word for check in container.checks for word in check.command)
    used = _PROVIDED.findall(" ".join((*container.args, *checks)))
    if unset := sorted(set(used) - set(container.env)):
        spec.differs(f"its command uses variables that are not set: {', '.join(unset)}")


def add_host_volume(
    volume: Field,
    container: Container,
    keys: tuple[str, str] = ("hostPath", "containerPath"),
    sandbox: tuple[str, str] = ("local", IMAGE_SANDBOX),
) -> None:
    """Mount a host path, or a path in the sandbox if it is relative.

    keys: the names of the source and target fields. sandbox: its path from the task directory, and in the container.
    """
    source, target = volume[keys[0]].text(), volume[keys[1]].required()
    if container.image and source.startswith("/"):
        volume.differs(NEEDS_VOLUMES)
        container.mounts.append(Mount("host", source, target, is_read_only(volume)))
    elif container.image and source:
        source = posixpath.normpath(f"{sandbox[0]}/{_in_sandbox(volume[keys[0]])}")
        target = posixpath.join(sandbox[1], target)
        container.mounts.append(Mount("sandbox", source, target, is_read_only(volume)))
    elif container.image:
        volume.skip("it has no host path")
    else:
        volume.skip("only image-based containers can mount a host path; use a host volume")


def is_read_only(volume: Field) -> bool:
    return volume["mode"].choice({"RO": True, "RW": False}, False)


def add_parameters(parameters: Field, container: Container) -> None:
    """Import `docker run` options."""
    for parameter in parameters:
        key, value = (parameter["name"] or parameter["key"]).required(), parameter["value"].text()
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
            parameter.skip("this Docker option is not converted; set it in the task's config block")


def add_constraints(constraints: Field, group: Group) -> None:
    """Import constraints of the form [attribute, operator, value]."""
    for constraint in constraints:
        parts = [part.text() for part in constraint]
        if len(parts) not in (2, 3):
            raise constraint.error('must be a list such as ["rack", "LIKE", "a.*"]')
        name, operator, value = attribute(parts[0]), parts[1].upper(), "".join(parts[2:])
        if parts[0] == "@region":
            constraint.skip("a job runs in the region it is submitted to; select one with -region")
        elif operator == "GROUP_BY":
            group.spreads.append(name)
        elif rules := _rules(name, operator, value):
            group.rules += rules
        else:
            constraint.skip("there is no equivalent constraint")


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
    operators = {"CLUSTER": "=", "IS": "=", "EQUALS": "=", "MAX_PER": "distinct_property"}
    return [Rule(name, operators[operator], value)] if operator in operators else []
