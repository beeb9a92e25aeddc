"""Multiple host ports for one container port, in each format that supports them."""

import json
from collections.abc import Callable

import pytest

from tests.support.import_samples import Imported, imported


def marathon(*host_ports: int) -> Imported:
    mappings = [{"containerPort": 80, "hostPort": port} for port in host_ports]
    container = {"docker": {"image": "web"}, "portMappings": mappings}
    app = {"id": "web", "networks": [{"mode": "container/bridge"}], "container": container}
    return imported("marathon", json.dumps(app))


def compose(*host_ports: int) -> Imported:
    ports = [{"target": 80, "published": port, "mode": "host"} for port in host_ports]
    return imported("compose", json.dumps({"services": {"web": {"image": "web", "ports": ports}}}))


def kubernetes(*host_ports: int) -> Imported:
    ports = [{"containerPort": 80, "hostPort": port} for port in host_ports]
    spec = {"containers": [{"name": "web", "image": "web", "ports": ports}]}
    pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "web"}, "spec": spec}
    return imported("kubernetes", json.dumps(pod))


def ecs(*host_ports: int) -> Imported:
    mappings = [{"containerPort": 80, "hostPort": port} for port in host_ports]
    container = {"name": "web", "image": "web", "memory": 64, "portMappings": mappings}
    return imported("ecs", json.dumps({"family": "web", "containerDefinitions": [container]}))


@pytest.mark.parametrize("read", [marathon, compose, kubernetes, ecs])
@pytest.mark.parametrize(
    ("host_ports", "kept", "notes"),
    [
        (
            (8080, 8081),
            8081,
            ["this mapping replaces port 8080 because a port can be mapped only once"],
        ),
        ((8080, 8080), 8080, []),
        ((8080, 0), 8080, []),
        ((0, 8080), 8080, []),
    ],
)
def test_host_port_is_kept_or_reported(
    read: Callable[..., Imported], host_ports: tuple[int, ...], kept: int, notes: list[str]
) -> None:
    result = read(*host_ports)
    ports = result.group().networks[0].reserved_ports or []
    assert [(port.value, port.to) for port in ports] == [(kept, 80)]
    assert [row.reason for row in result.report if "replaces" in row.reason] == notes
