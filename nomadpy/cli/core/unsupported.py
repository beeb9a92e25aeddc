"""Nomad commands and flags that nomadpy does not support, with the reason for each."""

import sys

from nomadpy.api_client.errors import CliError

_ENTERPRISE = "It is available only in Nomad Enterprise."
_BUILT_IN_MESH = "Connect upstreams use the built-in proxy and need no setup."
_VAULT = "A dev agent reads Vault secrets from variables. To use a real Vault, add a vault block to its configuration."
_NO_GOSSIP_FILES = (
    "The Raft log files use a different format from Nomad's. To see the Raft peers, run: "
    "nomadpy operator raft list-peers"
)

REASONS = {
    "check": "It was a legacy health check. Query /v1/agent/health instead.",
    "license": _ENTERPRISE,
    "operator client-state": "To see a client's state, run: nomadpy node status -self",
    "operator raft info": _NO_GOSSIP_FILES,
    "operator raft logs": _NO_GOSSIP_FILES,
    "operator raft migrate-backend": "There is only one Raft log backend, so no migration is needed.",
    "operator raft state": "To see the state, run `nomadpy operator snapshot save` and then `nomadpy operator snapshot state`.",
    "operator utilization": _ENTERPRISE,
    "setup consul": "Create the auth method with Consul's own CLI; see docs/how-to/consul.md.",
    "windows": "Agents run only on Linux.",
}
"""The leading words of unsupported commands."""

_IN_CONFIGURATION = "Set it in the configuration file instead."
_EVENT_LOG = "Agents run only on Linux."
_PROFILES = "Agents do not have Go profiles. Stack traces are in goroutine.txt."
FLAGS = {
    "agent": {
        "acl-replication-token": _IN_CONFIGURATION,
        "alloc-mounts-dir": _IN_CONFIGURATION,
        "client-intro-token": _IN_CONFIGURATION,
        "consul-*": _IN_CONFIGURATION,
        "dev-connect": _BUILT_IN_MESH,
        "dev-consul": "Set consul { external = true } in the configuration file instead.",
        "dev-vault": _VAULT,
        "eventlog": _EVENT_LOG,
        "eventlog-level": _EVENT_LOG,
        "host-volume-plugin-dir": _IN_CONFIGURATION,
        "host-volumes-dir": _IN_CONFIGURATION,
        "log-include-location": _IN_CONFIGURATION,
        "raft-protocol": "Only one Raft protocol version is supported.",
        "vault-*": _IN_CONFIGURATION,
    },
    "job init": {"connect": _BUILT_IN_MESH},
    "job plan": {"vault-namespace": _ENTERPRISE},
    "job run": {"consul-namespace": _ENTERPRISE, "vault-namespace": _ENTERPRISE},
    "job validate": {"vault-namespace": _ENTERPRISE},
    "operator autopilot set-config": {
        "enable-custom-upgrades": _ENTERPRISE,
        "enable-redundancy-zones": _ENTERPRISE,
        "redundancy-zone-tag": _ENTERPRISE,
        "upgrade-version-tag": _ENTERPRISE,
    },
    "operator debug": {
        "consul-*": "No data is collected from Consul.",
        "log-lookback": "Logs are captured from the start of the command. Use -log-file-export to include earlier logs.",
        "pprof-duration": _PROFILES,
        "pprof-interval": _PROFILES,
        "vault-*": "No data is collected from Vault.",
    },
    "tls cert create": {
        "domain": "Server names must end in .nomad, because agents use them to verify each other."
    },
    "var lock": {
        "backoff": "The renewal interval is derived from the TTL.",
        "out": "The command's own output is passed through.",
    },
    "volume create": {"policy-override": _ENTERPRISE},
    "volume register": {"policy-override": _ENTERPRISE},
}
"""Unsupported Nomad flags, by command. A trailing * matches any suffix."""


def reason(words: list[str]) -> str:
    """Return why a Nomad command is unsupported, or "" if it is not a Nomad command."""
    for length in (1, 2, 3):
        if explanation := REASONS.get(" ".join(words[:length])):
            return explanation
    return ""


def flag_reason(command: str, flag: str) -> str:
    """Return why a Nomad flag is unsupported, or "" if it is not a Nomad flag."""
    for name, explanation in FLAGS.get(command, {}).items():
        if name == flag or (name.endswith("*") and flag.startswith(name[:-1])):
            return explanation
    return ""


def require_linux() -> None:
    """Raise CliError if this machine cannot run an agent."""
    if sys.platform != "linux":
        raise CliError(
            "Agents run only on Linux. To use this machine with a Linux server or virtual machine, run: "
            "nomadpy cluster init -ssh USER@HOST\n"
            "To add a host to a cluster, run: nomadpy cluster add USER@HOST"
        )
