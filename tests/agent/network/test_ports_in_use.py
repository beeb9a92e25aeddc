"""A port in use by a host process is not mapped to an allocation."""

import socket

import pytest

from nomadpy.agent.hooks.base import SetupError
from nomadpy.agent.network.hook import check_free
from nomadpy.demo.cluster import free_ports
from nomadpy.models.jobs.resources import PortMapping


@pytest.mark.parametrize("kind", [socket.SOCK_STREAM, socket.SOCK_DGRAM])
@pytest.mark.parametrize("host_ip", ["", "127.0.0.1"])
def test_a_port_with_a_listener_is_rejected_and_a_free_one_is_not(kind: int, host_ip: str) -> None:
    with socket.socket(socket.AF_INET, kind) as listener:
        listener.bind(("127.0.0.1", *free_ports(1)))
        if kind == socket.SOCK_STREAM:
            listener.listen()
        port = PortMapping(label="http", value=listener.getsockname()[1], host_ip=host_ip)
        with pytest.raises(SetupError, match=f"port {port.value} .* is in use by another process"):
            check_free([port])
    check_free([port])
