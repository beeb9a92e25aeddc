"""Scale Spark workers with demand. Arguments: the maximum worker count and the idle timeout in seconds.

Spark's dynamic allocation starts executors on free workers while tasks wait, and stops idle ones. This program keeps
some workers free while applications run, and removes the others. It calls the API on the task's socket, with the task's
identity.
"""

from __future__ import annotations

import contextlib
import http.client
import json
import os
import socket
import sys
import time
from collections import deque
from typing import Any

TIMEOUT_S = 10


def wanted_count(master: dict[str, Any], services: list[dict[str, Any]]) -> int:
    """How many workers are needed now. master: its page /json/. services: the instances of spark-worker."""
    if not master["activeapps"]:
        return 0
    busy = {
        (worker["host"], worker["port"])
        for worker in master["workers"]
        if worker["state"] == "ALIVE" and worker["coresused"]
    }
    # A lower count stops the highest indexes, so it must stay above that of every busy worker.
    kept = [
        int(service["Tags"][0]) + 1
        for service in services
        if (service["Address"], service["Port"]) in busy
    ]
    return max([len(busy) + max(1, len(busy) // 2), *kept])


def ask_master() -> Any:
    """The state of the master, which runs in the same allocation."""
    port = int(os.environ["NOMAD_PORT_web"])
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=TIMEOUT_S)
    with contextlib.closing(connection):
        connection.request("GET", "/json/")
        return json.load(connection.getresponse())


def ask_cluster(path: str, body: Any = None) -> Any:
    """Send a GET, or a POST if there is a body. Raises OSError, including for error responses."""
    with contextlib.closing(http.client.HTTPConnection("localhost")) as connection:
        connection.sock = socket.socket(socket.AF_UNIX)
        connection.sock.settimeout(TIMEOUT_S)
        connection.sock.connect(os.environ["NOMAD_UNIX_ADDR"].removeprefix("unix://"))
        connection.request(
            "POST" if body else "GET",
            f"{path}?namespace={os.environ['NOMAD_NAMESPACE']}",
            json.dumps(body) if body else None,
            {"X-Nomad-Token": os.environ["NOMAD_TOKEN"]},
        )
        answer = connection.getresponse()
        if answer.status != 200:
            raise OSError(f"{path}: {answer.status} {answer.read().decode()}")
        return json.load(answer)


def main(most: int, idle_s: int) -> None:
    """Poll once per second, and scale to the peak demand of the last `idle_s` polls."""
    path = f"/v1/job/{os.environ['NOMAD_JOB_ID']}/scale"
    recent: deque[int] = deque(maxlen=max(idle_s, 1))
    while True:
        time.sleep(1)
        try:
            master = ask_master()
            recent.append(min(most, wanted_count(master, ask_cluster("/v1/service/spark-worker"))))
            if max(recent) != ask_cluster(path)["TaskGroups"]["worker"]["Desired"]:
                why = (
                    f"applications: {len(master['activeapps'])}, busy cores: {master['coresused']}"
                )
                change = {"Target": {"Group": "worker"}, "Count": max(recent), "Message": why}
                ask_cluster(path, change)
        except (OSError, ValueError, http.client.HTTPException) as error:
            print(f"not scaled: {error}", file=sys.stderr)


if __name__ == "__main__":
    main(int(sys.argv[1]), int(sys.argv[2]))
