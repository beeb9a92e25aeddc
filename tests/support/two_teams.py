"""Generate jobs for two teams from a seed, and model who may reach whom. Team `b` may not use the host's network."""

import itertools
import random
from dataclasses import dataclass

from tests.support.docker_daemon import IMAGE
from tests.support.real_cluster import group, job, on_node, shell

CONTAINERS = ("docker", "podman")
DRIVERS = ("raw_exec", "exec", *CONTAINERS)
PORT_STYLES = ("static", "dynamic", "numeric")
EXPOSURES = ("upstream", "proxy", "host_name", "published", "ingress")


@dataclass(kw_only=True)
class App:
    """A job that serves its name over HTTP, and calls all others. mode: "" for no network block."""

    name: str
    number: int
    team: str
    node: str
    driver: str
    mode: str
    task_mode: str = ""
    port_style: str = ""
    exposure: str = ""
    isolate: bool = False
    allow_from: tuple = ()
    no_egress: bool = False

    @property
    def on_host(self):
        """A group of team `b` gets its own network unless it names another."""
        return "host" in (self.mode, self.task_mode) or (self.mode, self.team) == ("", "a")

    @property
    def proxy_port(self):
        return 7000 + self.number


def is_accepted(app):
    return not app.on_host or not (app.team == "b" or app.isolate or app.no_egress)


def may_reach(caller, target, path):
    if caller.on_host:
        return True
    if caller.mode == "none" or (path == "node_port" and caller.no_egress):
        return False
    listed = {f"{caller.team}/{caller.name}", f"{caller.team}/*"} & set(target.allow_from)
    if listed or path in ("published", "ingress"):
        return True
    is_nodes_port = path == "node_port" and (target.on_host or target.port_style != "dynamic")
    return not target.isolate and (is_nodes_port or caller.team == target.team)


def generate(seed):
    """Every seed has each exposure with and without `isolate`, and each driver in each network mode."""
    rng, apps = random.Random(seed), []
    drivers = itertools.cycle(rng.sample(DRIVERS, len(DRIVERS)))
    styles = itertools.cycle(rng.sample(PORT_STYLES, len(PORT_STYLES)))

    def add(driver, mode, **fields):
        node = "h1" if driver in CONTAINERS else rng.choice(("h1", "h2", "h2", "h2"))
        identity = {
            "name": f"s{seed}-app{len(apps)}",
            "number": len(apps),
            "team": rng.choice("ab"),
        }
        apps.append(App(**identity, node=node, driver=driver, mode=mode, **fields))

    for isolate, exposure in itertools.product((True, False), EXPOSURES):
        fields = {"isolate": isolate, "no_egress": rng.random() < 0.25}
        add(next(drivers), "bridge", port_style=next(styles), exposure=exposure, **fields)
    entries = ["a/*", "b/*", *(f"{app.team}/{app.name}" for app in apps)]
    for app in apps:
        app.allow_from = tuple(rng.sample(entries, rng.randrange(3)))
    for driver in DRIVERS:
        task_mode = "host" * (driver in CONTAINERS)
        style, exposure = rng.choice(PORT_STYLES[:2]), rng.choice(EXPOSURES)
        add(driver, "host", task_mode=task_mode, port_style=style, exposure=exposure)
        add(driver, "", task_mode=task_mode)
        add(driver, "none")
        if task_mode:
            add(driver, "bridge", task_mode=task_mode, no_egress=rng.random() < 0.5)
    return apps


def generate_guarded(seed):
    """Return apps on dynamic ports, with and without access rules, also on h3, which is outside the cluster network."""
    rng, apps = random.Random(seed), []
    for node, mode, exposure in itertools.product(
        ("h1", "h3"), ("host", "bridge"), ("guarded", "ingress")
    ):
        driver = rng.choice(DRIVERS if node == "h1" else DRIVERS[:2])
        app = App(
            name=f"guarded{seed}-{len(apps)}",
            number=100 + len(apps),
            team="a" if mode == "host" else rng.choice("ab"),
            node=node,
            driver=driver,
            mode=mode,
            task_mode="host" * (mode == "host" and driver == "podman"),
            port_style="dynamic",
            exposure=exposure,
        )
        apps.append(app)
    return apps


def imported_files(name, port):
    """Return a file for each format that has unpublished ports. Only `port` and `port + 1` are published to other hosts."""
    command = ["sh", "-c", "httpd -p 81; httpd -p 82; trap exit TERM; sleep 3600 & wait"]
    service = {"image": IMAGE, "command": command, "restart": "always", "mem_limit": "32m"}
    ports = [f"{port}:81", f"127.0.0.1:{port + 2}:82"]
    container = {"name": "main", "image": IMAGE, "command": command}
    metadata = {"name": f"{name}-pod", "labels": {"app": name}}
    pod = {"containers": [container | {"ports": [{"containerPort": 82}]}]}
    node_port = {
        "type": "NodePort",
        "selector": {"app": name},
        "ports": [{"port": 81, "nodePort": port + 1}],
    }
    mappings = {"portMappings": [{"containerPort": 81}]}
    return {
        "compose": {
            "services": {"web": service | {"ports": ports}, "cache": service | {"expose": [81]}}
        },
        "swarm": {"services": {"db": service | {"expose": [81]}}},
        "kubernetes": {
            "apiVersion": "v1",
            "kind": "List",
            "items": [
                {"apiVersion": "v1", "kind": kind, "metadata": metadata, "spec": spec}
                for kind, spec in (("Pod", pod), ("Service", node_port))
            ],
        },
        "ecs": {
            "family": f"{name}-ecs",
            "networkMode": "awsvpc",
            "containerDefinitions": [container | mappings | {"cpu": 32, "memory": 32}],
        },
        "marathon": {
            "id": f"/{name}-marathon",
            "args": command,
            "cpus": 0.05,
            "mem": 32,
            "networks": [{"mode": "container"}],
            "container": {"type": "DOCKER", "docker": {"image": IMAGE}, **mappings},
        },
    }


def upstreams_of(app, apps):
    """Restricted lookups keep upstreams within a team."""
    if app.mode != "bridge" or app.on_host:
        return []
    return [peer for peer in apps if peer.exposure == "upstream" and peer.team == app.team]


def job_of(app, apps, marker):
    """marker: identifies the task's process."""
    declared = app.port_style in ("static", "dynamic")
    port = "$NOMAD_PORT_http" if declared else 9000 + app.number
    task = shell(
        f"cd $NOMAD_TASK_DIR; echo {app.name} > index.html; "
        f"exec busybox httpd -f -p {port} -r {marker}{app.name}",
        Driver=app.driver,
        Resources={"CPU": 50, "MemoryMB": 32},
    )
    if app.driver in CONTAINERS:
        task["Config"] |= {"image": IMAGE, "network_mode": app.task_mode}
        if declared and app.mode == "host" and not app.task_mode:
            task["Config"]["ports"] = ["http"]
    network = {"Mode": app.mode}
    mapping = {"Label": "http", "To": 0 if app.on_host else 9000 + app.number}
    if app.port_style == "static":
        network["ReservedPorts"] = [{**mapping, "Value": 15000 + app.number}]
    elif declared:
        network["DynamicPorts"] = [mapping]
    names = [f"{app.name}.test"]
    blocks = {
        "upstream": {},
        "proxy": {"Proxy": {"Port": app.proxy_port}},
        "host_name": {"Proxy": {"HostNames": names}},
        "published": {"Proxy": {"Port": app.proxy_port, "Publish": True}},
        "ingress": {"Ingress": {"HostNames": names, "Redirect": False}},
        "guarded": {
            "Ingress": {
                "HostNames": names,
                "Redirect": False,
                "Middleware": [{"Allow": ["10.88.0.1"]}],
            }
        },
    }
    services = []
    if app.exposure:
        address = {"PortLabel": "http" if declared else str(port)}
        services.append({"Name": app.name, **address, **blocks[app.exposure]})
    if targets := upstreams_of(app, apps):
        rows = [
            {"DestinationName": peer.name, "LocalBindPort": peer.proxy_port} for peer in targets
        ]
        connect = {"SidecarService": {"Proxy": {"Upstreams": rows}}}
        services.append({"Name": f"{app.name}-out", "Connect": connect})
    policy = {
        "Isolate": app.isolate,
        "AllowFrom": list(app.allow_from),
        "Egress": {"Allow": []} if app.no_egress else None,
    }
    return job(
        app.name,
        group(task, Networks=[network] if app.mode else [], Services=services),
        Namespace=app.team,
        Constraints=[on_node(app.node)],
        NetworkPolicy=policy if any(policy.values()) else None,
    )


def generate_grants(seed, accesses):
    """Return some (team, stack, access) grants, and requests: those, and others that differ from one in a single part."""
    rng = random.Random(seed)
    grants = [(rng.choice("ab"), rng.choice(("dash", "dash-2")), access) for access in accesses]
    requests = list(grants)
    for team, stack, access in grants:
        others = [name for name in ("dash", "dash-2", "dash-x-pv0123abcd", "") if name != stack]
        requests += [
            ("a" if team == "b" else "b", stack, access),
            (team, rng.choice(others), access),
            (team, stack, rng.choice(accesses)),
        ]
    return grants, list(dict.fromkeys(requests))
