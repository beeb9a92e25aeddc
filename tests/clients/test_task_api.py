"""A task calls the API through the socket in its secrets directory, with its workload identity."""

import sys

import pytest

from nomadpy.demo.client import ApiClient, until
from tests.support.real_cluster import group, job, shell

pytestmark = [pytest.mark.real_time, pytest.mark.slow]

CLIENT_SCRIPT = """
import http.client, os, socket
def ask(path, token):
    connection = http.client.HTTPConnection("task")
    connection.sock = socket.socket(socket.AF_UNIX)
    # The whole path may be longer than an address of a socket.
    folder, _, name = os.environ["NOMAD_UNIX_ADDR"].removeprefix("unix://").rpartition("/")
    os.chdir(folder)
    connection.sock.connect(name)
    headers = {"Authorization": "Bearer " + token} if token else {}
    connection.request("GET", path, headers=headers)
    answer = connection.getresponse()
    return f"{answer.status} {answer.read().decode()[:12]}"
mine = os.environ["NOMAD_TOKEN"]
print("own variable:", ask("/v1/var/nomad/jobs/asker", mine))
print("other variable:", ask("/v1/var/other", mine))
print("without token:", ask("/v1/status/leader", ""))
print("unknown token:", ask("/v1/status/leader", "3" * 36))
"""


def test_a_task_reads_its_variable_through_its_socket_and_needs_its_token(
    guarded_agent: ApiClient,
) -> None:
    api = guarded_agent
    api.put("/v1/var/nomad/jobs/asker", {"Items": {"pin": "1234"}})
    task = shell(f"exec {sys.executable} -c '{CLIENT_SCRIPT}'", Identity={"Env": True})
    api.put("/v1/jobs", {"Job": job("asker", group(task), kind="batch")})

    def read_output() -> list[str] | None:
        for alloc in api.get("/v1/job/asker/allocations"):
            path = f"/v1/client/fs/logs/{alloc['ID']}"
            lines = api.get(path, task="main", type="stdout", plain="true").splitlines()
            return lines if len(lines) == 4 else None
        return None

    assert until(read_output, seconds=30, what="the task's output") == [
        'own variable: 200 {"Namespace"',
        "other variable: 403 Permission d",
        "without token: 401 Unauthorized",
        "unknown token: 403 Forbidden",
    ]
