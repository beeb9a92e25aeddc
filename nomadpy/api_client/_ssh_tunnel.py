"""Open a TCP connection from another host with the user's own `ssh`.

Each connection is the standard input and output of `ssh -W`, so no local port is open to other users, and `ssh` exits when
the connection closes. Its prompts and errors go to the terminal.
"""

from __future__ import annotations

import hashlib
import os
import re
import socket
import subprocess
import threading

from nomadpy.api_client._config_directory import config_directory
from nomadpy.api_client.errors import CliError

_OPTIONS = ("-oConnectTimeout=10", "-oServerAliveInterval=10", "-oServerAliveCountMax=3")


def connect(destination: str, user_options: tuple[str, ...], host: str, port: int) -> socket.socket:
    """Return a socket to `host`, as seen from `destination`. If `ssh` fails, the socket reaches EOF."""
    target = f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
    # ssh uses the first value of each option, so the user's come first.
    options = [*user_options, *_OPTIONS, *_multiplexing(destination, user_options)]
    local, remote = socket.socketpair()
    with remote:
        try:
            process = subprocess.Popen(
                ["ssh", *options, "-W", target, "--", destination],
                stdin=remote.fileno(),
                stdout=remote.fileno(),
            )
        except OSError as error:
            local.close()
            raise CliError(
                f"Cannot run ssh to reach {destination}: {error.strerror}. Install the OpenSSH client."
            ) from error
    threading.Thread(target=process.wait, daemon=True).start()
    return local


def _multiplexing(destination: str, user_options: tuple[str, ...]) -> list[str]:
    """Share one login among connections, which avoids repeated prompts and firewall rate limits."""
    digest = hashlib.sha256(repr((destination, user_options)).encode()).hexdigest()
    directory = config_directory()
    path = os.path.join(directory, f"ssh-{digest[:12]}")
    # ssh expands special characters, and appends 17 bytes to a path that macOS limits to 103.
    if not re.fullmatch(r"/[\w./@-]{1,85}", path, re.ASCII) or not os.access(directory, os.W_OK):
        return []
    return ["-oControlMaster=auto", f"-oControlPath={path}", "-oControlPersist=15"]
