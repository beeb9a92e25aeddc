"""Run pebble, Let's Encrypt's test CA, on loopback. Its DNS server resolves every name to `address`."""

import contextlib
import json
import os
import shutil
import ssl
import subprocess
import tempfile
from pathlib import Path
from typing import NamedTuple

import requests

from nomadpy.config.addresses import join_host_port
from nomadpy.demo.client import until
from nomadpy.demo.cluster import free_ports
from nomadpy.pki.certificate_authority import create_ca
from nomadpy.pki.issuing import issue_certificate
from nomadpy.runtime.clock import SystemClock


class Pebble(NamedTuple):
    """ca_file: verifies the ACME server. roots_pem: verifies the certificates that it issues. dns_api: pebble-challtestsrv's."""

    directory: str
    ca_file: str
    roots_pem: str
    dns_api: str

    def trusting_context(self):
        return ssl.create_default_context(cadata=self.roots_pem)


@contextlib.contextmanager
def pebble(http_port, *, lifetime_s=3600, address="127.0.0.1", bind="127.0.0.1"):
    """http_port: where pebble sends HTTP-01 requests. It rejects some nonces, as a real CA may."""
    assert shutil.which("pebble"), "install the Debian package pebble"
    acme, management, dns, dns_api = (join_host_port(bind, port) for port in free_ports(4))
    with (
        tempfile.TemporaryDirectory(prefix="nomadpy-pebble-") as name,
        contextlib.ExitStack() as stack,
    ):
        directory, now_ns = Path(name), SystemClock().now_ns()
        ca, ca_key = create_ca("pebble test", 1, now_ns=now_ns)
        certificate, key = issue_certificate(
            ca, ca_key, "server", "global", ips=[bind], now_ns=now_ns
        )
        config = {
            "listenAddress": acme,
            "managementListenAddress": management,
            "certificate": f"{directory}/cert.pem",
            "privateKey": f"{directory}/key.pem",
            "httpPort": http_port,
            "tlsPort": 1,
            "certificateValidityPeriod": lifetime_s,
        }
        for file, data in (("ca.pem", ca), ("cert.pem", certificate), ("key.pem", key)):
            (directory / file).write_bytes(data)
        (directory / "pebble.json").write_text(json.dumps({"pebble": config}))
        only_dns = ["-http01=", "-https01=", "-tlsalpn01="]
        ipv4, ipv6 = ("", address) if ":" in address else (address, "")
        for command in (
            [
                "pebble-challtestsrv",
                *only_dns,
                f"-defaultIPv4={ipv4}",
                f"-defaultIPv6={ipv6}",
                "-dns01",
                dns,
                "-management",
                dns_api,
            ],
            ["pebble", "-config", f"{directory}/pebble.json", "-dnsserver", dns],
        ):
            environment = {**os.environ, "PEBBLE_VA_NOSLEEP": "1", "PEBBLE_WFE_NONCEREJECT": "5"}
            process = stack.enter_context(
                subprocess.Popen(command, stdout=subprocess.DEVNULL, env=environment)
            )
            stack.callback(process.kill)

        def roots():
            with contextlib.suppress(requests.ConnectionError):
                requests.get(f"https://{acme}/dir", verify=f"{directory}/ca.pem", timeout=10)
                return requests.get(
                    f"https://{management}/roots/0", verify=f"{directory}/ca.pem", timeout=10
                ).text

        yield Pebble(
            f"https://{acme}/dir",
            f"{directory}/ca.pem",
            until(roots, seconds=60, what="pebble"),
            f"http://{dns_api}",
        )
