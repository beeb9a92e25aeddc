"""Build a task's environment, and interpolate `${...}` in its definition.

Variable names match Nomad's. NOMAD_TASK_CERT_FILE, NOMAD_TASK_KEY_FILE, NOMAD_TASK_CA_FILE and NOMAD_SPIFFE_ID are
nomadpy extensions that come from the task's credentials. Paths are as the task sees them.
"""

import re
from collections.abc import Iterator, Mapping

import msgspec

from nomadpy.agent.drivers.base import TaskPaths, translated
from nomadpy.jobspec.children import protected_meta
from nomadpy.jobspec.config_expressions import evaluated, is_expression
from nomadpy.jobspec.interpolate import interpolate, interpolate_value, lookup, references
from nomadpy.models.allocations.allocation import SLOT_VARIABLE, Allocation
from nomadpy.models.allocations.sizes import requested_sizes
from nomadpy.models.jobs.job import TaskGroup, find_group
from nomadpy.models.jobs.resources import AllocatedTaskResources, PortMapping
from nomadpy.models.jobs.task import Task
from nomadpy.models.nodes.node import Node, node_variables

_INVALID_CHARS = re.compile(r"[^A-Za-z0-9_]")
_INVALID_META_CHARS = re.compile(r"[^A-Za-z0-9_.]")
# Shell expansions such as ${x:-1} are not interpolated.
_NAME = re.compile(r"""[A-Za-z0-9_.\-]+(\[["'][^"']+["']\])?""")
_INDEX = re.compile(r"\[(\d+)\]$")


class TaskEnvironment(msgspec.Struct, frozen=True, kw_only=True):
    """variables: the task's environment. names: values for `${...}`, including node attributes and metadata.

    host_names: the same, with host paths. inherited: the agent's variables that the driver passes on, also included
    in `names`. template_names: what a template's `env` function sees, which is `names` without secrets or values
    set by templates. placement: the names that say where the task runs, with nothing from hooks or the job.
    """

    variables: dict[str, str]
    names: dict[str, str]
    host_names: dict[str, str]
    inherited: dict[str, str] = {}
    template_names: dict[str, str] = {}
    placement: dict[str, str] = {}

    def resolve(self, text: str) -> str:
        """Interpolate the defined names in `text`, leaving the rest unchanged."""
        return interpolate(text, self.names)

    def resolve_all(self, value: object) -> object:
        """Interpolate every string in nested lists and maps."""
        resolved: object = interpolate_value(value, self.names)
        return resolved

    def resolve_on_host(self, value: object) -> object:
        """Like `resolve_all`, but with host paths."""
        resolved: object = interpolate_value(value, self.host_names)
        return resolved

    def unknown(self, value: object) -> list[str]:
        """Return the distinct undefined `${...}` names in nested strings, lists and maps."""
        return list(dict.fromkeys(name for text in _strings(value) for name in self._unknown(text)))

    def _unknown(self, text: str) -> list[str]:
        return [
            name
            for name in references(text)
            if (_NAME.fullmatch(name) or is_expression(name)) and lookup(name, self.names) is None
        ]


def build(
    alloc: Allocation,
    task: Task,
    node: Node,
    paths: TaskPaths,
    *,
    region: str,
    extra: Mapping[str, str],
    chosen: Mapping[str, str] | None = None,
    devices: Mapping[str, str] | None = None,
    more_names: Mapping[str, str] | None = None,
    seen: TaskPaths | None = None,
    inherited: Mapping[str, str] | None = None,
    ports_inside: Mapping[str, int] | None = None,
) -> TaskEnvironment:
    """Build a task's environment.

    extra: from credentials and other hooks; the job's env overrides it. chosen: from templates; overrides the job's
    env. devices: from device plugins; overrides the job's env, so a job cannot claim other tasks' devices.
    more_names: values available only for interpolation, such as secrets. paths: host paths. seen: the same
    directories as the task sees them, or None without isolation. ports_inside: by label, ports that the driver maps
    differently from the network block.
    """
    seen = seen or paths
    group = group_of(alloc)
    variables = {
        **_identity(alloc, node, region),
        "NOMAD_TASK_NAME": task.name,
        **_limits(task_resources(alloc, task.name)),
        **_directories(seen),
    }
    for mapping in ports_of(alloc, task.name):
        variables.update(_port(mapping, (ports_inside or {}).get(mapping.label, mapping.to)))
    variables.update(_task_networks(alloc, task.name))
    facts = _node_names(node, region) | _slot(alloc)
    placement = facts | variables
    variables.update({key: translated(value, paths, seen) for key, value in extra.items()})
    variables.update(devices or {})
    known = {**facts, **(more_names or {})}
    meta = _merged_meta(alloc, group, task, placement)
    variables.update(_meta_variables(meta, known | variables))
    known = {**(inherited or {}), **known, **variables}
    variables.update(_resolved(task.env or {}, known))
    template_names = {**(inherited or {}), **facts, **variables, **(devices or {})}
    variables.update(chosen or {})
    variables.update(devices or {})
    names = known | variables
    names |= evaluated(
        (reference for text in _strings(task.config) for reference in references(text)), names
    )
    environment = TaskEnvironment(
        variables=variables,
        names=names,
        host_names=names,
        inherited=dict(inherited or {}),
        template_names=template_names,
        placement=placement,
    )
    if seen == paths:
        return environment
    on_host = build(
        alloc,
        task,
        node,
        paths,
        region=region,
        extra=extra,
        chosen=chosen,
        devices=devices,
        more_names=more_names,
        inherited=inherited,
        ports_inside=ports_inside,
    )
    return msgspec.structs.replace(environment, host_names=on_host.names)


def group_of(alloc: Allocation) -> TaskGroup:
    """The allocation's task group. Raises LookupError when its job does not have it."""
    if group := find_group(alloc.job, alloc.task_group):
        return group
    raise LookupError(f"allocation {alloc.id}: its job has no group {alloc.task_group!r}")


def task_resources(alloc: Allocation, task: str) -> AllocatedTaskResources | None:
    """Return the resources that the scheduler allocated to the task. During a resize, that is its new size."""
    return requested_sizes(alloc).get(task)


def ports_of(alloc: Allocation, task: str) -> list[PortMapping]:
    """All ports the task may use: the group's, and its own legacy network's."""
    allocated = alloc.allocated_resources
    if allocated is None:
        return []
    ports = list(allocated.shared.ports or [])
    known = {port.label for port in ports}
    resources = (allocated.tasks or {}).get(task)
    networks = [
        *(allocated.shared.networks or []),
        *((resources.networks if resources else None) or []),
    ]
    for network in networks:
        for port in [*(network.reserved_ports or []), *(network.dynamic_ports or [])]:
            if port.label not in known:
                known.add(port.label)
                ports.append(
                    PortMapping(label=port.label, value=port.value, to=port.to, host_ip=network.ip)
                )
    return ports


def alloc_index(name: str) -> str:
    """The index in an allocation's name, `web.frontend[3]`; "" when it has none."""
    match = _INDEX.search(name)
    return match.group(1) if match else ""


def names_of(alloc: Allocation, node: Node, region: str) -> dict[str, str]:
    """Return the `${...}` values available to a group: the node, the allocation, its ports and its metadata."""
    names = {**_node_names(node, region), **_slot(alloc), **_identity(alloc, node, region)}
    for mapping in ports_of(alloc, ""):
        names.update(_port(mapping, mapping.to))
    meta = _merged_meta(alloc, group_of(alloc), None, names)
    return names | _meta_variables(meta, names)


def in_group_scope(alloc: Allocation, environment: TaskEnvironment) -> TaskEnvironment:
    """Return a task's environment as a group's service sees it: the group's and the job's metadata override the task's."""
    meta = _merged_meta(alloc, group_of(alloc), None, environment.placement)
    if not meta:
        return environment
    overridden = _meta_variables(meta, environment.names).keys()
    names = {key: value for key, value in environment.names.items() if key not in overridden}
    return msgspec.structs.replace(environment, names=names | _meta_variables(meta, names))


def _resolved(
    entries: Mapping[str, str], known: Mapping[str, str], prefix: str = ""
) -> dict[str, str]:
    """Interpolate the values of a block. They may refer to each other, as `prefix` and key, where `known` has no such name.

    A reference is followed through one entry only, which keeps the size of the result bounded.
    """
    siblings = {f"{prefix}{key}": interpolate(value, known) for key, value in entries.items()}
    names = {**siblings, **known}
    return {
        # An entry cannot define itself.
        key: interpolate(value, known if f"{prefix}{key}" in references(value) else names)
        for key, value in sorted(entries.items())
    }


def _identity(alloc: Allocation, node: Node, region: str) -> dict[str, str]:
    job = alloc.job
    variables = {
        "NOMAD_ALLOC_ID": alloc.id,
        "NOMAD_SHORT_ALLOC_ID": alloc.id[:8],
        "NOMAD_ALLOC_NAME": alloc.name,
        "NOMAD_ALLOC_INDEX": alloc_index(alloc.name),
        "NOMAD_GROUP_NAME": alloc.task_group,
        "NOMAD_JOB_ID": alloc.job_id,
        "NOMAD_JOB_NAME": job.name if job is not None else alloc.job_id,
        "NOMAD_DC": node.datacenter,
        "NOMAD_REGION": region,
        "NOMAD_NAMESPACE": alloc.namespace,
    }
    if job is not None and job.parent_id:
        variables["NOMAD_JOB_PARENT_ID"] = job.parent_id
    if node.cgroup_parent:
        variables["NOMAD_PARENT_CGROUP"] = node.cgroup_parent
    return variables


def _limits(resources: AllocatedTaskResources | None) -> dict[str, str]:
    if resources is None:
        return {}
    variables = {
        "NOMAD_CPU_LIMIT": str(resources.cpu.cpu_shares),
        "NOMAD_MEMORY_LIMIT": str(resources.memory.memory_mb),
    }
    if resources.memory.memory_max_mb > resources.memory.memory_mb:
        variables["NOMAD_MEMORY_MAX_LIMIT"] = str(resources.memory.memory_max_mb)
    if resources.cpu.reserved_cores:
        variables["NOMAD_CPU_CORES"] = core_list(resources.cpu.reserved_cores)
    return variables


def core_list(cores: list[int]) -> str:
    """Cores as the kernel writes them: `0-2,5`."""
    ranges: list[list[int]] = []
    for core in sorted(set(cores)):
        if ranges and core == ranges[-1][1] + 1:
            ranges[-1][1] = core
        else:
            ranges.append([core, core])
    return ",".join(str(a) if a == b else f"{a}-{b}" for a, b in ranges)


def _directories(paths: TaskPaths) -> dict[str, str]:
    return {
        "NOMAD_ALLOC_DIR": paths.alloc,
        "NOMAD_TASK_DIR": paths.local,
        "NOMAD_SECRETS_DIR": paths.secrets,
        "NOMAD_UNIX_ADDR": f"unix://{paths.secrets}/api.sock",
    }


def _port(mapping: PortMapping, to: int) -> dict[str, str]:
    """to: the mapped port, or 0 to use the host port."""
    label = variable_part(mapping.label)
    host = str(mapping.value)
    task_port = str(to) if to > 0 else host
    address = mapping.host_ip
    joined = f"[{address}]" if ":" in address else address
    return {
        f"NOMAD_IP_{label}": address,
        f"NOMAD_PORT_{label}": task_port,
        f"NOMAD_ADDR_{label}": f"{joined}:{host}",
        f"NOMAD_ALLOC_PORT_{label}": task_port,
        # Nomad sets this one with the label as it is written.
        f"NOMAD_ALLOC_PORT_{mapping.label}": task_port,
        f"NOMAD_HOST_IP_{label}": address,
        f"NOMAD_HOST_PORT_{label}": host,
        f"NOMAD_HOST_ADDR_{label}": f"{joined}:{host}",
    }


def _task_networks(alloc: Allocation, task: str) -> dict[str, str]:
    """Variables for ports in the `resources` of tasks. Those of other tasks have the task's name before the label."""
    variables = {}
    allocated = alloc.allocated_resources
    for name, resources in ((allocated.tasks if allocated is not None else None) or {}).items():
        for network in resources.networks or []:
            ip = network.ip
            for port in [*(network.reserved_ports or []), *(network.dynamic_ports or [])]:
                if name == task:
                    variables[f"NOMAD_IPv{6 if ':' in ip else 4}_{variable_part(port.label)}"] = ip
                    continue
                label = variable_part(f"{name}_{port.label}")
                variables[f"NOMAD_IP_{label}"] = ip
                variables[f"NOMAD_PORT_{label}"] = str(port.value)
                variables[f"NOMAD_ADDR_{label}"] = f"{f'[{ip}]' if ':' in ip else ip}:{port.value}"
    return variables


def _merged_meta(
    alloc: Allocation, group: TaskGroup, task: Task | None, placement: Mapping[str, str]
) -> dict[str, str]:
    """Return the metadata, to be interpolated once."""
    job = alloc.job
    job_meta = protected_meta(job, placement) if job is not None else {}
    # Optional dispatch metadata is defined even if it was omitted.
    optional: dict[str, str] = {}
    if job is not None and job.dispatched and job.parameterized_job is not None:
        optional = dict.fromkeys(job.parameterized_job.meta_optional or [], "")
    return {**optional, **job_meta, **(group.meta or {}), **((task.meta if task else None) or {})}


def _meta_variables(meta: Mapping[str, str], known: Mapping[str, str]) -> dict[str, str]:
    """Export each key both as written and in uppercase. Dots are kept, as in Nomad; a form without them is added for shells."""
    exact: dict[str, str] = {}
    shell_safe: dict[str, str] = {}
    entries = {interpolate(key, known): value for key, value in meta.items()}
    for key, value in _resolved(entries, known, "NOMAD_META_").items():
        for target, invalid_chars in ((exact, _INVALID_META_CHARS), (shell_safe, _INVALID_CHARS)):
            name = invalid_chars.sub("_", key)
            target[f"NOMAD_META_{name}"] = value
            target[f"NOMAD_META_{name.upper()}"] = value
    return {**shell_safe, **exact}


def _strings(value: object) -> Iterator[str]:
    if isinstance(value, str):
        yield value
    elif isinstance(value, Mapping):
        for key, item in value.items():
            yield from _strings(key)
            yield from _strings(item)
    elif isinstance(value, list | tuple):
        for item in value:
            yield from _strings(item)


def _slot(alloc: Allocation) -> dict[str, str]:
    index = alloc_index(alloc.name)
    return {SLOT_VARIABLE: str(int(index) + 1)} if index else {}


def _node_names(node: Node, region: str) -> dict[str, str]:
    return node_variables(node) | {"node.region": region}


def variable_part(name: str) -> str:
    """Sanitize a label for use in a variable name."""
    return _INVALID_CHARS.sub("_", name)
