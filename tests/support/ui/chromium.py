"""Start Debian's Chromium for tests."""

import shlex
import sys
import tempfile
from pathlib import Path

from tests.support.socket_filter import without_sockets


def launch(driver, *arguments):
    """Return a browser that ignores the host's network changes.

    Chromium fails pending requests with ERR_NETWORK_CHANGED, even on loopback, whenever an interface gains or loses an address, as
    when another test starts a container. No flag turns that off, but without netlink it assumes a stable network.
    """
    command = [sys.executable, "-c", without_sockets("AF_NETLINK"), "/usr/bin/chromium"]
    with tempfile.TemporaryDirectory() as directory:
        wrapper = Path(directory, "chromium")
        wrapper.write_text(f'#!/bin/sh\nexec {shlex.join(command)} "$@"\n')
        wrapper.chmod(0o700)
        # Chromium's own sandbox cannot be set up by root.
        return driver.chromium.launch(executable_path=wrapper, args=["--no-sandbox", *arguments])
