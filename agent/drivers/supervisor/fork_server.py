"""The fork server (`python -I -S fork_server.py FD`): one process per agent that starts its supervisors.

It preloads the supervisor's code, so starting one takes a 2 ms fork instead of a 40 ms interpreter startup, and
supervisors share memory. FD is a socket to the agent; the server exits when the agent closes it. A request is
{directory, cgroups} and a response is {status, said}, matching the arguments and result of `main` in main.py.
"""

import json
import os
import socket
import sys

if __name__ == "__main__":
    # Isolated mode has no path to our package; the standard library still comes first.
    sys.path.append(os.path.abspath(__file__).rsplit("/nomadpy/agent/", 1)[0])

from nomadpy.agent.drivers.supervisor import main as supervisor

# mypy knows the name; importing typing itself would cost half a megabyte in every supervisor.
TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

MAX_MESSAGE = 64 * 1024


def serve(agent: socket.socket) -> None:
    """Start supervisors on request until the agent disconnects."""
    while body := agent.recv(MAX_MESSAGE):
        request = json.loads(body)
        response = _start(request["directory"], request["cgroups"], agent)
        agent.sendall(json.dumps(response).encode())


def _start(directory: str, cgroups: list[str], agent: socket.socket) -> dict[str, Any]:
    reader, writer = os.pipe()
    pid = os.fork()
    if pid == 0:
        status = 1
        try:
            agent.close()
            os.close(reader)
            os.dup2(writer, 2)
            os.close(writer)
            status = supervisor.main(directory, *cgroups)
        except Exception as error:  # noqa: BLE001 - the process ends here, and the agent reads why
            os.write(2, f"{type(error).__name__}: {error}".encode())
        finally:
            os._exit(status)
    os.close(writer)
    with os.fdopen(reader, "rb") as pipe:
        error_output = pipe.read(MAX_MESSAGE // 8).decode("utf-8", "replace")
    _, status = os.waitpid(pid, 0)
    return {"status": os.waitstatus_to_exitcode(status), "error_output": error_output.strip()}


if __name__ == "__main__":
    if os.fork():
        # The caller continues as soon as the supervisor is listening.
        os._exit(0)
    serve(socket.socket(fileno=int(sys.argv[1])))
