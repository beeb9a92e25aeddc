"""`doctor`: check this host and its cluster, and print how to fix each problem."""

import contextlib
import json
import os
import re
import shlex
from collections import Counter
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import TYPE_CHECKING

from nomadpy.api_client.client import Client, Settings
from nomadpy.api_client.errors import CliError
from nomadpy.cli.core.command import JSON, Call, command
from nomadpy.cli.core.connection import settings_from
from nomadpy.cli.core.flags import Flag, many
from nomadpy.cli.core.output import now_ns, say
from nomadpy.doctor.cluster import (
    Response,
    check_alerts,
    check_cluster,
    check_grants,
    check_hosts,
    check_open_ports,
)
from nomadpy.doctor.findings import Finding, describe
from nomadpy.runtime.errors import ConfigError, NomadError

if TYPE_CHECKING:
    from nomadpy.config.interfaces import HostNetwork
    from nomadpy.config.model import Config

REQUEST_TIMEOUT_S = 15.0


@command(
    "doctor [options]",
    "Check this host and its cluster, and explain how to fix each problem. "
    "This command makes no changes.\n\n"
    "Host checks cover cgroups, Docker, CNI, the firewall, the clock, the advertised address, and disk "
    "space. If an agent is installed, its certificates and security settings are checked too, "
    "which may require root. Cluster checks cover the leader, quorum, nodes, pending reboots, "
    "settings that differ between hosts, backups, open ports, and alerts. "
    "Without NOMAD_ADDR or -address, they query the installed agent and use its admin.env file, if there "
    "is one.\n\n"
    "On a client, it also sends test packets from running tasks to the node's DNS server, and from "
    "the tasks and the host to other nodes.\n\n"
    "The exit code is 1 if a check fails or a critical alert is firing. Warnings do not affect it.",
    flags=(
        many(
            "config",
            "The agent's configuration file or directory. Can be repeated. Defaults to /etc/nomadpy or ~/.nomadpy/config.",
            "path",
        ),
        Flag(
            "ignore-alerts",
            "Leave out the cluster's alerts, which may be about other hosts or about jobs.",
        ),
        JSON,
    ),
    examples=("nomadpy doctor", "nomadpy doctor -config /etc/nomadpy"),
)
def doctor(call: Call) -> int:
    """Check this host and its cluster for problems."""
    findings = list(dict.fromkeys(_findings(call)))
    if call.options.on("ignore-alerts"):
        findings = [finding for finding in findings if finding.check != "alerts"]
    report = [
        {key.title(): value for key, value in finding._asdict().items()} for finding in findings
    ]
    counts = Counter(finding.status for finding in findings)
    if not call.formatted(report):
        say(describe(findings))
        say(
            f"\nPassed: {counts['ok']}, warnings: {counts['warn']}, "
            f"failed: {counts['fail']}, skipped: {counts['skip']}"
        )
    return 1 if counts["fail"] else 0


def _findings(call: Call) -> Iterator[Finding]:
    from nomadpy.config.interfaces import host_network
    from nomadpy.config.load import load
    from nomadpy.doctor.host import check_host
    from nomadpy.doctor.network import check_servers
    from nomadpy.doctor.settings import check_settings

    installed = (Path("/etc/nomadpy"), Path.home() / ".nomadpy" / "config")
    paths = (
        call.options.many("config")
        or [str(directory) for directory in installed if directory.is_dir()][:1]
    )
    settings = settings_from(call.options)
    remote = bool(settings.context or call.options.text("address") or os.environ.get("NOMAD_ADDR"))
    if not paths:
        fix = "Pass -config, or run `nomadpy cluster init` or `nomadpy cluster join`."
        if remote:
            yield Finding("host", "skip", "No agent is installed on this host", fix)
            yield from _cluster(settings, "Check NOMAD_ADDR and the agent's log.")
        else:
            roles = {"server": True, "client": True, "data_dir": "/var/lib/nomadpy"}
            yield from check_host(host_network(load([], roles)))
            yield Finding(
                "cluster", "skip", "No agent is installed, and NOMAD_ADDR is not set", fix
            )
        return
    try:
        host = host_network(load(paths, {}))
    except PermissionError as error:
        yield Finding("config", "skip", f"Cannot read {error.filename}", "Run this as root.")
    except ConfigError as error:
        yield Finding(
            "config", "fail", error.message, "The agent cannot start until this is fixed."
        )
    else:
        yield _check_config(host.config, paths)
        yield from check_host(host)
        yield from check_servers(host.config)
        yield from check_settings(host.config, now_s=now_ns() / 1e9)
        if not remote:
            with contextlib.suppress(ConfigError):  # The address check already reported this.
                settings = _local_agent(settings, host, paths)
        yield from _connectivity(settings, host)
        if not remote and _lacks_certificate(settings, host.config):
            message = "tls.verify_https_client requires a client certificate, and the agent's key is not readable"
            fix = "Run this as root, or set NOMAD_CLIENT_CERT and NOMAD_CLIENT_KEY."
            yield Finding("api", "skip", message, fix)
            return
    yield from _cluster(settings, "Check `systemctl status nomadpy` and `journalctl -u nomadpy`.")


def _check_config(config: Config, paths: Sequence[str]) -> Finding:
    """Run the checks of `config validate`. An error is only a warning, because the agent's flags may correct it."""
    from nomadpy.config.load import check_tls
    from nomadpy.daemon.validation import check_startup

    try:
        check_tls(config)
        check_startup(config)
    except NomadError as error:
        reason = error.message.partition("\n")[0]
        message = f"An agent cannot start with this configuration: {reason}"
        fix = f"Run `nomadpy config validate {shlex.join(paths)}` for details."
        return Finding("config", "warn", message, fix)
    return Finding("config", "ok", f"Loaded {', '.join(paths)}")


def _connectivity(settings: Settings, host: HostNetwork) -> list[Finding]:
    from nomadpy.doctor.connectivity import check_connectivity

    try:
        client = Client(settings, answer_s=REQUEST_TIMEOUT_S)
        return check_connectivity(host, lambda path: client.raw("GET", path))
    except CliError, json.JSONDecodeError:  # The cluster checks report this.
        return check_connectivity(host, None)


def _local_agent(settings: Settings, host: HostNetwork, paths: Sequence[str]) -> Settings:
    from nomadpy.provisioning.local.machine import ADMIN

    token = settings.token
    for path in paths:
        with contextlib.suppress(OSError):
            match = re.search(r"NOMAD_TOKEN=(\S+)", Path(path, ADMIN).read_text())
            token = token or (match[1] if match else "")
    tls = host.config.tls
    if _lacks_certificate(settings, host.config) and os.access(tls.key_file, os.R_OK):
        settings = settings._replace(client_cert=tls.cert_file, client_key=tls.key_file)
    return settings._replace(
        address=f"{'https' if tls.http else 'http'}://{host.advertise('http')}",
        ca_cert=settings.ca_cert or tls.ca_file,
        token=token,
    )


def _lacks_certificate(settings: Settings, config: Config) -> bool:
    return config.tls.http and config.tls.verify_https_client and not settings.client_cert


def _cluster(settings: Settings, fix: str) -> Iterator[Finding]:
    try:
        # Some checks are about the agent that responds, and any server of a context will do.
        client = Client(Client(settings).locate(), answer_s=REQUEST_TIMEOUT_S)
        statuses: set[int] = set()

        def get(path: str) -> Response:
            response = client.raw("GET", path)
            statuses.add(response.status)
            return response

        for finding in check_cluster(get, lambda: now_ns() / 1e9):
            yield finding
            if (finding.check, finding.status) == ("leader", "fail"):
                return
        yield from check_hosts(get)
        yield from check_grants(get)
        yield from check_open_ports(get)
        yield from check_alerts(get, is_limited=403 in statuses)
    except CliError as error:
        message, _, advice = str(error).partition("\n")
        if settings.address.startswith("https:") and not settings.client_cert:
            fix += " If the agent sets tls.verify_https_client, set NOMAD_CLIENT_CERT and NOMAD_CLIENT_KEY."
        yield Finding(
            "api", "fail", message.rstrip("."), fix if error.unreachable else advice or fix
        )
