"""An agent with one role does not pay for the other's code."""

import subprocess
import sys

import pytest

PROGRAM = """
import sys
from nomadpy.daemon.main import import_roles
import_roles(server=sys.argv[1] == "server", client=sys.argv[1] == "client")
print(*sys.modules)
"""
CODE = {
    "server": {"nomadpy.server.server", "nomadpy.scheduler.schedule", "nomadpy.fsm.apply"},
    "client": {"nomadpy.agent.agent", "nomadpy.agent.drivers.registry", "nomadpy.agent.hooks.base"},
}


@pytest.mark.slow
@pytest.mark.parametrize("role", CODE)
def test_an_agent_loads_only_the_code_of_its_role(role):
    loaded = subprocess.check_output([sys.executable, "-c", PROGRAM, role], text=True).split()
    assert set(loaded) & (CODE["server"] | CODE["client"]) == CODE[role]
