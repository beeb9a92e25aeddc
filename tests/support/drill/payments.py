"""A client that sends slow POSTs over HTTPS to the application in tests/drill/payments, and keeps a ledger of them."""

import contextlib
import itertools
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor

HOST_NAME = "payments.example"
_PAUSE_S = 1


class Payments:
    """curl has no retry option here, but like a browser, it resends a request whose stream was refused."""

    def __init__(self, hosts):
        self._hosts = hosts
        self._numbers = itertools.count()

    @contextlib.contextmanager
    def sending(self):
        """Start a payment every second, through each host in turn. Yields their statuses by number, complete after the block."""
        statuses = {}
        done = threading.Event()

        def pay(number, host):
            statuses[number] = _request(host, f"?{number}", "--data", "amount=1")[0]

        def send():
            with ThreadPoolExecutor(64) as pool:
                for host in itertools.cycle(self._hosts):
                    pool.submit(pay, next(self._numbers), host)
                    if done.wait(_PAUSE_S):
                        return

        sender = threading.Thread(target=send)
        sender.start()
        try:
            yield statuses
        finally:
            done.set()
            sender.join()

    def is_served(self):
        return all(_request(host)[0] == "200" for host in self._hosts)

    def recorded(self):
        """Return the numbers that the application has recorded, or [] while it is down."""
        status, body = _request(self._hosts[0])
        return [int(number) for number in body.split()] if status.startswith("200") else []


def _request(host, query="", *options):
    command = ["curl", "-sk", "--http2", "--noproxy", "*", "-m", "60", *options]
    command += ["--resolve", f"{HOST_NAME}:443:{host.address}"]
    command += ["-w", "%{stderr}%{http_code}"]
    done = subprocess.run(
        [*command, f"https://{HOST_NAME}/cgi-bin/pay{query}"], capture_output=True, text=True
    )
    return done.stderr, done.stdout
