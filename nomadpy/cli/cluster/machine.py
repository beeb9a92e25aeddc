"""What one machine is in a cluster: where its files are, and the configuration that is written for it. Pure.

The configuration is short on purpose. Other files of the same folder are read as well, so an operator's settings have a
place that no command touches.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, NamedTuple

from nomadpy.config.cluster_defaults import quoted, render

CONFIG = "nomadpy.hcl"
DEFAULTS = "00-cluster-defaults.hcl"
FIRST_START = "first-start.hcl"
ADMIN = "admin.env"
CA = "nomad-agent-ca.pem"


class Machine(NamedTuple):
    """Choices that the command line makes. bind, advertise, node, dc: "" takes the agent's own default."""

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

    @property
    def role(self) -> str:
        """The role in its certificate: a server is one also when it runs jobs."""
        return "server" if self.server else "client"

    @property
    def what(self) -> str:
        """What it is, for people."""
        kinds = [name for name, on in (("server", self.server), ("agent", self.client)) if on]
        return " and ".join(kinds)

    @property
    def config_file(self) -> Path:
        """What `cluster init` and `cluster join` write."""
        return self.config_dir / CONFIG

    @property
    def defaults_file(self) -> Path:
        """The cluster-wide defaults. The name sorts first, so any other file overrides them."""
        return self.config_dir / DEFAULTS

    @property
    def first_start(self) -> Path:
        """Lets the first server form a cluster alone. It is gone when that is done: a server that lost its disk must not
        form another one."""
        return self.config_dir / FIRST_START

    @property
    def admin_file(self) -> Path:
        """The first management token, and how to reach the cluster."""
        return self.config_dir / ADMIN

    @property
    def ca(self) -> Path:
        """The certificate of the authority, for this node and for users."""
        return self.config_dir / CA

    @property
    def tls_dir(self) -> Path:
        """Where the agent replaces its certificate."""
        return self.data_dir / "tls"

    @property
    def ca_key(self) -> Path:
        """The authority's key, until the cluster has it."""
        return self.tls_dir / "nomad-agent-ca-key.pem"

    @property
    def certificate(self) -> Path:
        """The node's certificate."""
        return self.tls_dir / f"{self.region}-{self.role}-nomad.pem"

    @property
    def key(self) -> Path:
        """The node's key, which is made here and never leaves."""
        return self.tls_dir / f"{self.region}-{self.role}-nomad-key.pem"


def configuration(machine: Machine, servers: Sequence[str] = ()) -> str:
    """The text of `nomadpy.hcl`. servers: rpc addresses of the cluster, none for its first machine."""
    known = ", ".join(map(quoted, servers))
    top = {
        "name": machine.node,
        "region": "" if machine.region == "global" else machine.region,
        "datacenter": machine.dc,
        "data_dir": str(machine.data_dir),
        "bind_addr": machine.bind,
    }
    said = {name: value for name, value in top.items() if value}
    width = max(map(len, said))
    lines = [
        "# Written by `nomadpy cluster`. For settings of your own, add another .hcl file to this folder.",
        *(f"{name.ljust(width)} = {quoted(value)}" for name, value in said.items()),
        "",
    ]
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
        "}",
        "",
    ]
    return "\n".join(lines)


def defaults_text(settings: Mapping[str, Any]) -> str:
    """Return the text of the defaults file. settings: by dotted name, see config/cluster_defaults.py."""
    return (
        "# Cluster-wide defaults. Hosts that join inherit the server's values.\n"
        "# To change one, edit it here or set it in another .hcl file in this directory.\n\n"
        + render(settings)
    )


FIRST_START_TEXT = """# The first start forms the cluster; then this file is removed.
server {
  bootstrap_expect = 1
}
"""


def admin_text(address: str, ca: Path, token: str) -> str:
    """Lines for a shell: how to reach the cluster, as somebody who may do everything."""
    values = {"NOMAD_ADDR": f"https://{address}", "NOMAD_CACERT": str(ca), "NOMAD_TOKEN": token}
    return "".join(f"export {name}={_shell(value)}\n" for name, value in values.items())


def _shell(text: str) -> str:
    import shlex

    return shlex.quote(text)
