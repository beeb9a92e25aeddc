"""Open a TCP connection from another host with the user's own `ssh`.

Each connection is the standard input and output of `ssh -W`, so no local port is open to other users, and `ssh` exits when
the connection closes. Its prompts and errors go to the terminal.
"""

import hashlib
import itertools
import os
import re
import socket
import subprocess
import threading
from typing import TYPE_CHECKING

from nomadpy.api_client.config_directory import config_directory
from nomadpy.api_client.errors import CliError, SSHLoginError

if TYPE_CHECKING:
    import ssl

_OPTIONS = ("-oConnectTimeout=10", "-oServerAliveInterval=10", "-oServerAliveCountMax=3")
_LOGIN_S = 120.0  # The user may have to answer a prompt.


class Tunnel:
    """`socket` leads to `host`, as seen from `destination`. If `ssh` fails, it reaches EOF."""

    def __init__(
        self, destination: str, user_options: tuple[str, ...], host: str, port: int
    ) -> None:
        target = f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
        # ssh uses the first value of each option, so the user's come first.
        options = [*user_options, *_OPTIONS]
        self._control_path = path = _control_path(destination, user_options)
        if path:
            options += ["-oControlMaster=auto", f"-oControlPath={path}", "-oControlPersist=15"]
        self.socket, remote = socket.socketpair()
        with remote:
            try:
                self._process = subprocess.Popen(
                    ["ssh", *options, "-W", target, "--", destination],
                    stdin=remote.fileno(),
                    stdout=remote.fileno(),
                )
            except OSError as error:
                self.socket.close()
                raise CliError(
                    f"Cannot run ssh to reach {destination}: {error.strerror}. Install the OpenSSH client."
                ) from error
        threading.Thread(target=self._process.wait, daemon=True).start()

    def handshake(self, connection: ssl.SSLSocket, timeout_s: float) -> None:
        """Complete the TLS handshake. The timeout starts once `ssh` has logged in. Raises OSError."""
        connection.settimeout(timeout_s)
        for attempt in itertools.count(1):
            was_logged_in = os.path.exists(self._control_path)
            try:
                connection.do_handshake()
                return
            except OSError as error:
                may_be_prompting = not was_logged_in and attempt * timeout_s < _LOGIN_S
                if isinstance(error, TimeoutError) and may_be_prompting:
                    continue
                # It would hold our stderr open for as long as it waits for the host.
                self._process.terminate()
                is_eof = isinstance(error, ConnectionError) or "EOF" in str(error)
                if is_eof and self._control_path and not os.path.exists(self._control_path):
                    raise SSHLoginError(str(error)) from error
                raise


def _control_path(destination: str, user_options: tuple[str, ...]) -> str:
    """Share one login among connections, which avoids repeated prompts and firewall rate limits."""
    digest = hashlib.sha256(repr((destination, user_options)).encode()).hexdigest()
    directory = config_directory()
    path = os.path.join(directory, f"ssh-{digest[:12]}")
    # ssh expands special characters, and appends 17 bytes to a path that macOS limits to 103.
    if not re.fullmatch(r"/[\w./@-]{1,85}", path, re.ASCII) or not os.access(directory, os.W_OK):
        return ""
    return path
