"""A host's role in a cluster, the paths of its files, and the configuration generated for it. Pure.

The generated file is short on purpose. The agent loads every file in the directory, so operators keep their own settings
in files that no command touches.
"""

import shlex
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, NamedTuple

from nomadpy.config.client_options import ADVERTISED, PUBLIC_ADDRESS
from nomadpy.config.cluster_defaults import quoted, render

CONFIG = "nomadpy.hcl"
DEFAULTS = "00-cluster-defaults.hcl"
FIRST_START = "first-start.hcl"
ADMIN = "admin.env"
CA = "nomad-agent-ca.pem"
SERVERS = "nomadpy-servers.hcl"
QUERIES = "nomadpy-queries.hcl"
ADOPTED_CONFIG = "zz-nomadpy.hcl"
"""Sorts last, so that it overrides the files of an adopted directory."""
DISPOSABLE_DEADLINE = "1m"
"""Cloud providers cut the power of a machine that takes more than a few minutes to shut down."""
GENERATED = "# Written by `nomadpy cluster`."
"""How every generated configuration file begins."""


class Machine(NamedTuple):
    """The choices made on the command line. For bind, advertise, node and dc, "" means the agent's default.

    adopted: `config_dir` was written for Nomad, so our files have names that its owner is unlikely to use.
    address_kind: the client option `network.advertised`, or "" to leave it out.
    disposable: a client that drains itself and leaves the cluster when it is stopped.
    """

    config_dir: Path
    data_dir: Path
    server: bool
    client: bool
    region: str = "global"
    dc: str = ""
    node: str = ""
    bind: str = ""
    raw_exec: bool = False
    advertise: str = ""
    adopted: bool = False
    address_kind: str = ""
    public_address: str = ""
    node_pool: str = ""
    disposable: bool = False

    @property
    def role(self) -> str:
        """The role in the host's certificate. A server that also runs jobs has the server role."""
        return "server" if self.server else "client"

    @property
    def what(self) -> str:
        """The host's roles, for messages."""
        roles = [
            name for name, enabled in (("server", self.server), ("client", self.client)) if enabled
        ]
        return " and ".join(roles)

    @property
    def config_file(self) -> Path:
        """The file that `cluster init` and `cluster join` generate."""
        return self.config_dir / (ADOPTED_CONFIG if self.adopted else CONFIG)

    @property
    def defaults_file(self) -> Path:
        """The cluster-wide defaults. The name sorts first, so any other file overrides them."""
        return self.config_dir / DEFAULTS

    @property
    def servers_file(self) -> Path:
        """More server addresses, for a host whose `config_file` was edited by hand."""
        return self.config_dir / SERVERS

    @property
    def queries_file(self) -> Path:
        """The queries with which a client finds servers that have replaced those that it knows."""
        return self.config_dir / QUERIES

    @property
    def first_start(self) -> Path:
        """Lets the first server bootstrap alone. Removed afterward, so that losing its disk does not start a second cluster."""
        return self.config_dir / (f"zz-nomadpy-{FIRST_START}" if self.adopted else FIRST_START)

    @property
    def admin_file(self) -> Path:
        """Shell variables with the cluster's address and its first management token."""
        return self.config_dir / ADMIN

    @property
    def ca(self) -> Path:
        """The CA certificate, for this agent and for users."""
        return self.config_dir / ("nomadpy-ca.pem" if self.adopted else CA)

    @property
    def tls_dir(self) -> Path:
        """The directory in which the agent renews its certificate."""
        return self.data_dir / ("nomadpy-tls" if self.adopted else "tls")

    @property
    def ca_key(self) -> Path:
        """The CA's private key, until the cluster has stored it."""
        return self.tls_dir / "nomad-agent-ca-key.pem"

    @property
    def certificate(self) -> Path:
        """The agent's certificate."""
        return self.tls_dir / f"{self.region}-{self.role}-nomad.pem"

    @property
    def key(self) -> Path:
        """The agent's private key, which never leaves this host."""
        return self.tls_dir / f"{self.region}-{self.role}-nomad-key.pem"


def configuration(machine: Machine, servers: Sequence[str] = ()) -> str:
    """Return the contents of `machine.config_file`. servers: the cluster's RPC addresses; none for the first server."""
    known = ", ".join(map(quoted, servers))
    top = {
        "name": machine.node,
        "region": "" if machine.region == "global" else machine.region,
        "datacenter": machine.dc,
        "data_dir": str(machine.data_dir),
        "bind_addr": machine.bind,
    }
    settings = {name: value for name, value in top.items() if value}
    width = max(map(len, settings))
    advice = (
        "It overrides the other files in this directory."
        if machine.adopted
        else "Put your own settings in another .hcl file in this directory."
    )
    lines = [
        f"{GENERATED} {advice}",
        *(f"{name.ljust(width)} = {quoted(value)}" for name, value in settings.items()),
        "",
    ]
    if machine.disposable:
        lines += ["leave_on_terminate = true", ""]
    if machine.advertise:
        address = quoted(machine.advertise)
        lines += ["advertise {", f"  http = {address}", f"  rpc  = {address}", "}", ""]
    if machine.server:
        lines += ["server {", "  enabled = true"]
        if servers:
            lines += ["", "  server_join {", f"    retry_join = [{known}]", "  }"]
        lines += ["}", ""]
    if machine.client:
        lines += ["client {", "  enabled = true"]
        if servers and not machine.server:
            lines += [f"  servers = [{known}]"]
        if machine.node_pool:
            lines += ["", f"  node_pool = {quoted(machine.node_pool)}"]
        if machine.disposable:
            lines += ["", "  drain_on_shutdown {", f'    deadline = "{DISPOSABLE_DEADLINE}"', "  }"]
        options = {ADVERTISED: machine.address_kind, PUBLIC_ADDRESS: machine.public_address}
        if entries := [
            f'    "{key.name}" = {quoted(text)}' for key, text in options.items() if text
        ]:
            lines += ["", "  options {", *entries, "  }"]
        lines += ["}", ""]
    if machine.client and machine.raw_exec:
        lines += ['plugin "raw_exec" {', "  config {", "    enabled = true", "  }", "}", ""]
    lines += [
        "acl {",
        "  enabled = true",
        "}",
        "",
        "tls {",
        "  http       = true",
        "  rpc        = true",
        "  auto_renew = true",
        f"  ca_file    = {quoted(str(machine.ca))}",
        f"  cert_file  = {quoted(str(machine.certificate))}",
        f"  key_file   = {quoted(str(machine.key))}",
    ]
    if machine.adopted:
        lines += [
            "",
            "  # Joining hosts and users have no client certificate. ACLs protect the API.",
            "  verify_https_client = false",
        ]
    return "\n".join([*lines, "}", ""])


def servers_text(machine: Machine, servers: Sequence[str]) -> str:
    """Return the contents of `machine.servers_file`. The agent appends these addresses to those in other files."""
    block, name = ("server", "retry_join") if machine.server else ("client", "servers")
    return f"{GENERATED}\n{block} {{\n  {name} = {quoted(list(servers))}\n}}\n"


def queries_text(queries: Sequence[str]) -> str:
    """Return the contents of `machine.queries_file`."""
    block = f"  server_join {{\n    retry_join = {quoted(list(queries))}\n  }}"
    return f"{GENERATED}\nclient {{\n{block}\n}}\n"


def defaults_text(settings: Mapping[str, Any]) -> str:
    """Return the contents of the defaults file. settings: by dotted name, see config/cluster_defaults.py."""
    return (
        "# Cluster-wide defaults. Hosts that join inherit the server's values.\n"
        "# To change one, edit it here or set it in another .hcl file in this directory.\n\n"
        + render(settings)
    )


FIRST_START_TEXT = """# Bootstraps the cluster. `nomadpy cluster init` removes this file when it finishes.
server {
  bootstrap_expect = 1
}
"""


def first_start_text(ranges: Mapping[str, str | int]) -> str:
    """Return the contents of `machine.first_start`. ranges: the cluster network's, which the first leader stores."""
    lines = "".join(f"    {name} = {quoted(value)}\n" for name, value in ranges.items())
    return FIRST_START_TEXT.removesuffix("}\n") + f"\n  cluster_network {{\n{lines}  }}\n}}\n"


def admin_text(address: str, ca: Path, token: str) -> str:
    """Return shell commands that point the CLI at the cluster with a management token."""
    values = {"NOMAD_ADDR": f"https://{address}", "NOMAD_CACERT": str(ca), "NOMAD_TOKEN": token}
    return "".join(f"export {name}={shlex.quote(value)}\n" for name, value in values.items())
