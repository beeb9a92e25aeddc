"""Run the CLI, and kill it with SIGKILL just before one of its writes: power_cut.py NUMBER ARGUMENT..."""

import itertools
import os
import signal
import sys

from nomadpy.api_client.client import Client, _is_write
from nomadpy.cli.main import main

if __name__ == "__main__":
    send, writes = Client._send, itertools.count(1)

    def send_or_die(client, method, path, *rest):
        # The lock is renewed at arbitrary times, and released after the work is complete.
        if (
            _is_write(method, path)
            and not path.endswith("/lock")
            and next(writes) == int(sys.argv[1])
        ):
            print(f"Cut before {method} {path}", flush=True)
            os.kill(os.getpid(), signal.SIGKILL)
        return send(client, method, path, *rest)

    Client._send = send_or_die
    sys.exit(main(sys.argv[2:]))
