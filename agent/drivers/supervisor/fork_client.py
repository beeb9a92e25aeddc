"""The agent's client for the fork server, which starts supervisors."""

import asyncio
import json
import os
import socket
import subprocess
import sys
from collections.abc import Sequence

from nomadpy.agent.drivers.base import DriverError
from nomadpy.agent.drivers.supervisor import fork_server
from nomadpy.agent.drivers.supervisor.main import ALREADY_RUNS

START_TIMEOUT_S = 20.0
_SCRIPT = os.path.abspath(fork_server.__file__)


class ForkServer:
    """The process that starts supervisors for all drivers. It is launched on first use."""

    def __init__(self) -> None:
        self._connection: socket.socket | None = None
        self._request_lock = asyncio.Lock()

    async def start(self, directory: str, cgroups: Sequence[str]) -> None:
        """Start the supervisor for a directory unless it is already running. Raises DriverError with its output."""
        request = json.dumps({"directory": directory, "cgroups": list(cgroups)}).encode()
        async with self._request_lock:
            try:
                async with asyncio.timeout(START_TIMEOUT_S):
                    # If the fork server has exited, retry once with a new one.
                    response = await self._send_request(request) or await self._send_request(
                        request
                    )
            except TimeoutError as error:
                raise DriverError(
                    f"the supervisor did not start in {START_TIMEOUT_S:.0f} s", recoverable=True
                ) from error
            except (OSError, subprocess.SubprocessError) as error:
                raise DriverError(
                    f"the supervisor did not start: {error}", recoverable=True
                ) from error
        reply = json.loads(response or b'{"status": -1, "error_output": "the fork server ended"}')
        if reply["status"] not in (0, ALREADY_RUNS):
            raise DriverError(
                f"the supervisor exited with status {reply['status']}: {reply['error_output']}",
                recoverable=True,
            )

    def close(self) -> None:
        """Stop the fork server. Supervisors keep running."""
        if self._connection is not None:
            self._connection.close()
            self._connection = None

    async def _send_request(self, request: bytes) -> bytes:
        """Return the response, or b"" if the server has exited."""
        loop = asyncio.get_running_loop()
        try:
            if self._connection is None:
                self._connection = await asyncio.to_thread(_launch)
            try:
                await loop.sock_sendall(self._connection, request)
                response = await loop.sock_recv(self._connection, fork_server.MAX_MESSAGE)
            except BrokenPipeError, ConnectionResetError:
                response = b""
        except BaseException:
            # A late response would be mistaken for the next request's.
            self.close()
            raise
        if not response:
            self.close()
        return response


def _launch() -> socket.socket:
    parent_end, child_end = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    try:
        subprocess.run(
            [sys.executable, "-I", "-S", _SCRIPT, str(child_end.fileno())],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            env={"PATH": os.defpath},
            cwd="/",
            pass_fds=[child_end.fileno()],
            start_new_session=True,
            timeout=START_TIMEOUT_S,
            check=True,
        )
    except BaseException:
        parent_end.close()
        raise
    finally:
        child_end.close()
    parent_end.setblocking(False)
    return parent_end
