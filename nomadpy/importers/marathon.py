"""Import Marathon apps and groups. The app /shop/web becomes the job shop-web."""

import math
import posixpath
import re
from collections.abc import Iterator
from typing import NamedTuple

from nomadpy.importers import mesos
from nomadpy.importers.check_delay import capped_delay_s
from nomadpy.importers.docker import SHELL, grace_period, privileged
from nomadpy.importers.inputs import Inputs
from nomadpy.importers.model import (
    Check,
    Container,
    Endpoint,
    File,
    Group,
    Mount,
    Restart,
    Secret,
    Update,
    Wait,
    Workload,
    reference,
    slug,
)
from nomadpy.importers.report import CLOSED_PORT
from nomadpy.importers.source import Field

REASONS = {
    "pods": "pods are not imported; define their containers as tasks in one group",
}
HARMLESS = {
    "acceptedResourceRoles role": "jobs have no Mesos role; use a node pool or a namespace",
    "backoffFactor maxLaunchDelaySeconds": "restarts use a constant delay",
    "unreachableStrategy": "add a disconnect block to the group",
    "killSelection": "the instances with the highest indexes stop first",
    "size": "volumes have no size limit",
}
_STATUS = "version versionInfo tasks tasksStaged tasksRunning tasksHealthy tasksUnhealthy deployments lastTaskFailure".split()
_NETWORKS = {
    "host": "host",
    "bridge": "bridge",
    "user": "bridge",
    "container": "bridge",
    "container/bridge": "bridge",
    "none": "none",
}
_PROTOCOLS = {"COMMAND": "script"} | {
    prefix + name: name.lower() for prefix in ("", "MESOS_") for name in ("HTTP", "HTTPS", "TCP")
}


class _App(NamedTuple):
    """A Marathon app. `needs` holds the paths that it and its groups depend on, with the fields that declare them."""

    path: str
    spec: Field
    needs: dict[str, Field]


def read(inputs: Inputs) -> list[Workload]:
    """Accepts an app, a group, a list of them, or a response from /v2/apps or /v2/groups."""
    apps = [
        app
        for document in inputs.documents()
        for app in _apps(document["app"] or document, "/", {})
    ]
    return [_workload(app, [other.path for other in apps]) for app in apps]


def _apps(spec: Field, parent: str, inherited: dict[str, Field]) -> Iterator[_App]:
    is_group = bool(spec["apps"] or spec["groups"])
    path = _resolve(parent, spec["id"].text() if is_group else spec["id"].required())
    spec.ignore(*_STATUS)
    needs = dict(inherited)
    for dependency in spec["dependencies"]:
        # Both `../db` and `db` are used to refer to a sibling app.
        base = path if dependency.required().startswith("..") else posixpath.dirname(path)
        needs[_resolve(base, dependency.text())] = dependency
    if not is_group:
        yield _App(path, spec, needs)
    for child in (*spec["apps"], *spec["groups"]):
        yield from _apps(child, path, needs)


def _resolve(base: str, path: str) -> str:
    return posixpath.normpath(posixpath.join(base, path))


def _workload(app: _App, paths: list[str]) -> Workload:
    spec, container = app.spec, _container(app)
    group = Group(
        container.name,
        [container],
        count=spec["instances"].integer(1),
        restart=Restart(None, max(1, spec["backoffSeconds"].number(1))),
        disk_mb=spec["disk"].number(),
        meta=spec["labels"].mapping(),
    )
    for needed, source_field in app.needs.items():
        within = [
            path for path in paths if f"{path}/".startswith(f"{needed}/") and path != app.path
        ]
        if not within:
            source_field.differs(
                f'the dependency is not in the imported files, so the job waits for a job named "{slug(needed)}"'
            )
        group.waits += [Wait(slug(path), "healthy") for path in within or [needed]]
    strategy = spec["upgradeStrategy"]
    min_healthy = math.ceil(
        round(group.count * strategy["minimumHealthCapacity"].number(1, most=1), 6)
    )
    extra = math.ceil(round(group.count * strategy["maximumOverCapacity"].number(1, most=1), 6))
    mesos.add_constraints(spec["constraints"], group)
    # There may be no node for new instances while the old ones are running.
    has_distinct_rule = any("distinct" in rule.operator for rule in group.rules)
    group.update = Update(group.count - min_healthy, 0 if has_distinct_rule else extra)
    labels = _ports(app, group)
    container.checks = [_health(check, group, labels) for check in spec["healthChecks"]]
    container.checks += [_readiness(check, group) for check in spec["readinessChecks"]]
    mesos.report_unset(spec, container)
    return Workload(slug(app.path), spec, [group])


def _container(app: _App) -> Container:
    spec, docker = app.spec, app.spec["container"]["docker"]
    if spec["containers"]:
        raise spec.error("is a pod; only apps and groups can be imported")
    name = slug(posixpath.basename(app.path))
    container = mesos.sandboxed(spec, name, docker["image"].text(), cores=1)
    if command := spec["cmd"].text():
        container.entrypoint, container.args = SHELL, [command]
    else:
        container.args = spec["args"].texts()
    container.user = spec["user"].text()
    container.stop_wait_s = grace_period(spec["taskKillGracePeriodSeconds"], 3)
    container.options = {
        "force_pull": docker["forcePullImage"].flag(),
        "privileged": privileged(docker["privileged"]),
    }
    container.env |= {
        "MARATHON_APP_ID": app.path,
        **_app_variables(spec, container),
    }
    for key, variable in spec["env"].entries().items():
        container.env[key] = (
            variable.text()
            if variable.is_text or not variable
            else container.reveal(_secret(spec, variable))
        )
    mesos.add_parameters(docker["parameters"], container)
    _volumes(app, container)
    return container


def _app_variables(spec: Field, container: Container) -> dict[str, str]:
    """Return the variables in which Marathon describes the app to its tasks."""
    labels = {
        re.sub(r"[^A-Z0-9_]+", "_", key.upper()): value
        for key, value in spec["labels"].mapping().items()
    }
    cpus, memory, disk = mesos.resource_variables(container, spec)
    variables = {
        "RESOURCE_CPUS": cpus,
        "RESOURCE_MEM": memory,
        "RESOURCE_DISK": disk,
        "RESOURCE_GPUS": str(container.gpus),
        "DOCKER_IMAGE": container.image,
        "VERSION": spec["version"].text(),
        "LABELS": " ".join(labels),
        **{f"LABEL_{key}": value for key, value in labels.items()},
    }
    return {f"MARATHON_APP_{name}": value for name, value in variables.items() if value}


def _secret(spec: Field, use: Field) -> Secret:
    name = use["secret"].required()
    spec["secrets"][name]["source"].required()
    return Secret(name)


def _volumes(app: _App, container: Container) -> None:
    volumes = list(app.spec["container"]["volumes"])
    sandbox = mesos.IMAGE_SANDBOX if container.image else mesos.SANDBOX
    persistent = {volume["containerPath"].required() for volume in volumes if volume["persistent"]}
    for volume in volumes:
        target = posixpath.join(sandbox, volume["containerPath"].required())
        # A second entry mounts a persistent volume at an absolute path.
        name = volume["containerPath" if volume["persistent"] else "hostPath"].text()
        if name in persistent:
            volume["persistent"].accept(type="root")
            container.mounts.append(
                Mount(
                    "member",
                    slug(app.path, name),
                    target,
                    mesos.is_read_only(volume),
                    f"{name} of {app.path}",
                )
            )
        elif volume["secret"] and container.image:
            container.files.append(File(target, _secret(app.spec, volume)))
        else:
            mesos.add_host_volume(volume, container)


def _ports(app: _App, group: Group) -> list[str]:
    """Add the network, and return the port labels in order."""
    spec, docker = app.spec, app.spec["container"]["docker"]
    mode = next((network["mode"] for network in spec["networks"]), docker["network"])
    group.network = mode.choice(_NETWORKS, "bridge" if list(spec["networks"]) else "host")
    fixed = spec["requirePorts"].flag()
    entries = spec["portDefinitions"] or spec["ports"]
    if group.network != "host":
        entries = spec["container"]["portMappings"] or docker["portMappings"]
    elif not entries:
        # An app that specifies no ports gets one.
        entries.value = [Field({}, spec.file, spec.line, entries.path)]
    labels: list[str] = []
    for entry in entries:
        if entry.is_text:
            entry.value = {"port": Field(entry.value, entry.file, entry.line, entry.path)}
        labels.append(_port(app, entry, group, len(labels), fixed=fixed))
    env = group.containers[0].env
    if labels:
        env.setdefault("PORT", env["PORT0"])
        env.setdefault("PORTS", ",".join(env[f"PORT{at}"] for at in range(len(labels))))
    return labels


def _port(app: _App, entry: Field, group: Group, index: int, *, fixed: bool) -> str:
    if group.network == "host":
        container_port, number = 0, entry["port"].port()
        static, published = (number, 0) if fixed else (0, number)
    else:
        container_port, static, published = (
            entry[key].port() for key in ("containerPort", "hostPort", "servicePort")
        )
    name = entry["name"].text()
    label = group.port(container_port, name)
    group.ports[label].map_from(static, entry["hostPort"])
    # On a container network, Marathon maps only the ports that have a hostPort.
    modes = [network["mode"] for network in app.spec["networks"]]
    mode = next(iter(modes), app.spec["container"]["docker"]["network"]).text().lower()
    group.ports[label].is_private = mode in ("container", "user") and not entry["hostPort"].text()
    for key in (
        f"PORT{index}",
        *(f"PORT_{suffix}" for suffix in (name.upper(), container_port) if suffix),
    ):
        group.containers[0].env.setdefault(key, reference(f"NOMAD_HOST_PORT_{label}"))
    service = slug(app.path, name or index) if index else slug(app.path)
    udp = entry["protocol"].choice(
        {"tcp": False, "udp": True, "tcp,udp": False, "udp,tcp": False}, False
    )
    if "," in entry["protocol"].text() and published:
        entry["protocol"].differs("the service port supports only TCP")
    dns_name = "-".join(reversed(app.path.strip("/").split("/"))) + ".marathon.mesos"
    hosts = [dns_name] if static or container_port else []
    web_names = group.meta.get(f"HAPROXY_{index}_VHOST", "").replace(",", " ").split()
    endpoint = Endpoint(
        service, label, static or container_port, hosts, udp, published, web_names=web_names
    )
    endpoint.local = bool(published or web_names) and _is_restricted(app.spec["labels"], index)
    group.endpoints.append(endpoint)
    for key, address in entry["labels"].entries().items():
        if key.startswith("VIP_"):
            _add_address(address, Endpoint(slug(service, key), label, udp=udp), group)
    return label


def _is_restricted(labels: Field, index: int) -> bool:
    """Return whether Marathon-LB may keep some requests from a port, and report the labels that say so."""
    pattern = rf"HAPROXY_{index}_(\w*(AUTH|ACL|USERLIST)\w*|PATH|BIND_ADDR|BIND_OPTIONS)"
    restrictions = [
        label
        for name, label in labels.entries().items()
        if re.fullmatch(pattern, name[:100])
        or (
            name.startswith(f"HAPROXY_{index}_")
            and re.search(r"\b(deny|reject|auth) ", label.text())
        )
    ]
    balancers = labels[f"HAPROXY_{index}_GROUP"] or labels["HAPROXY_GROUP"]
    if balancers.text() == "internal":
        restrictions.append(balancers)
    for restriction in restrictions:
        restriction.skip(CLOSED_PORT)
    return bool(restrictions)


def _add_address(address: Field, endpoint: Endpoint, group: Group) -> None:
    name, _, port = address.text().rpartition(":")
    if not port.isdecimal() or len(port) > 5 or name.replace(".", "").isdecimal():
        address.skip("only addresses of the form /NAME:PORT are imported")
        return
    address.differs("only containers on a bridge network can resolve this name")
    endpoint.port = int(port)
    endpoint.hosts = [f"{name.replace('/', '')}.marathon.l4lb.thisdcos.directory"]
    group.endpoints.append(endpoint)


def _health(spec: Field, group: Group, labels: list[str]) -> Check:
    protocol = spec["protocol"].choice(_PROTOCOLS, "http")
    spec.accept(ignoreHttp1xx="false", ipProtocol="IPv4")
    failures = spec["maxConsecutiveFailures"].integer(3)
    check = Check(
        protocol.replace("https", "http"),
        https=protocol == "https",
        interval_s=spec["intervalSeconds"].number(60),
        timeout_s=spec["timeoutSeconds"].number(20),
        grace_s=spec["gracePeriodSeconds"].number(300) + spec["delaySeconds"].number(),
        failures=failures,
        restarts=failures > 0,
    )
    check.start_period_s = capped_delay_s(check.grace_s, spec)
    if protocol == "script":
        check.command = [*SHELL, spec["command"]["value"].required()]
        if group.network == "bridge" and re.search(r"\$\{?HOST\b", check.command[-1]):
            spec.differs(
                "to reach its own host port, the client needs bridge_network_hairpin_mode = true; "
                "otherwise check 127.0.0.1 and the container port"
            )
    elif number := spec["port"].port():
        static = [label for label, port in group.ports.items() if port.static == number]
        check.port = static[0] if static else group.port(number)
    elif spec["portIndex"].integer() < len(labels):
        check.port = labels[spec["portIndex"].integer()]
    else:
        raise spec["portIndex"].error(
            f"refers to a port that does not exist; the app has {len(labels)}"
        )
    if check.kind == "http":
        check.path = spec["path"].text("/")
    return check


def _readiness(spec: Field, group: Group) -> Check:
    spec.ignore("name")
    label = spec["portName"].text("http-api").replace("-", "_")
    if label not in group.ports:
        raise spec["portName"].invalid("the name of one of the app's ports")
    return Check(
        "http",
        label,
        spec["path"].text("/"),
        https=spec["protocol"].choice({"HTTP": False, "HTTPS": True}, False),
        interval_s=spec["intervalSeconds"].number(30),
        timeout_s=spec["timeoutSeconds"].number(10),
        restarts=False,
    )
