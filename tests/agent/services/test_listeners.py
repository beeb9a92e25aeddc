"""A check that cannot connect reports what its task listens on."""

import os
import socket
import subprocess

import pytest

from nomadpy.agent.drivers.base import DriverNetwork
from nomadpy.agent.services.addresses import Place
from nomadpy.agent.services.listeners import Listener, describe_listeners, listeners_of
from nomadpy.models.jobs.resources import PortMapping


def test_only_the_tasks_own_sockets_are_listed():
    with (
        socket.create_server(("127.0.0.2", 0)) as own,
        socket.create_server(("127.0.0.1", 0)) as other,
        subprocess.Popen(["cat"], stdin=subprocess.PIPE, pass_fds=[own.fileno()]) as task,
    ):
        assert listeners_of([task.pid], has_own_network=False) == [own.getsockname()[::-1]]
        assert other.getsockname()[::-1] in listeners_of([os.getpid()], has_own_network=False)
    assert listeners_of([task.pid], has_own_network=False) is None


@pytest.mark.parametrize(
    ("listeners", "published", "ending"),
    [
        ([], None, "not listening on any TCP port"),
        (
            [(80, "::")],
            None,
            "[::]:80, not on port 25000: make it listen on ${NOMAD_HOST_PORT_http}",
        ),
        ([(25000, "127.0.0.1")], None, "make it listen on 0.0.0.0"),
        ([(3000, "::")], {"http": 80}, 'not on port 80: set to = 3000 in port "http"'),
        ([(80, "::")], {}, 'add "http" to ports in the task\'s config'),
        ([(80, "::")], {"http": 80}, "listens on [::]:80"),
    ],
)
def test_the_advice_depends_on_the_tasks_network(listeners, published, ending):
    place = Place(
        host_ip="192.0.2.1",
        ports=[PortMapping(label="http", value=25000, to=80)],
        driver=None if published is None else DriverNetwork(ip="192.0.2.9", ports=published),
    )
    assert describe_listeners([Listener(*pair) for pair in listeners], place, 25000).endswith(
        ending
    )
