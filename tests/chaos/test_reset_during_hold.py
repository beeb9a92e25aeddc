"""For 30 seconds after a restart, new connections to a service wait instead of being refused. A fault must still refuse them."""

import pytest

from tests.support.waiting import wait

pytestmark = [pytest.mark.real_time, pytest.mark.slow]

CONNECT = """/usr/bin/python3 -S -c '
import socket
try:
    socket.create_connection(("db", 5000), 3).close()
    print("connected")
except OSError as error:
    print(type(error).__name__)'"""


def test_a_reset_refuses_connections_to_a_service_that_has_just_restarted(project):
    app = project("held")
    app.cli("up")
    (before,) = app.allocations("db")
    app.cli("alloc", "stop", "-detach", before)
    wait(lambda: app.allocations("db") not in ([], [before]), "the new instance")
    wait(lambda: app.sh("web", CONNECT) == "connected", "a connection")
    app.cli("operator", "fault", "-for", "30s", "reset=held-db")
    assert app.sh("web", CONNECT) == "ConnectionRefusedError"
