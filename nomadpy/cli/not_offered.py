"""Commands and flags of Nomad that this version does not have, and why."""

from __future__ import annotations

_CSI = "This version has no CSI volumes. It has host volumes: nomadpy volume create -help"
_ENTERPRISE = "Only Nomad Enterprise has it."
_CONSUL = "This version does not use Consul: services are part of it."
_VAULT = "This version sets up nothing in Vault. The agent's configuration says how to reach it."
_NO_GOSSIP_FILES = (
    "The files of a server's log are not those of Nomad. See the cluster's view of it with: "
    "nomadpy operator raft list-peers"
)

REASONS = {
    "check": "It served health checks of old versions. Ask /v1/agent/health instead.",
    "license": _ENTERPRISE,
    "operator client-state": "The state of an agent is read through it: nomadpy node status -self",
    "operator raft info": _NO_GOSSIP_FILES,
    "operator raft logs": _NO_GOSSIP_FILES,
    "operator raft migrate-backend": "There is one kind of log, and nothing to migrate.",
    "operator raft state": "See the state with: nomadpy operator snapshot save, then nomadpy operator snapshot state",
    "operator utilization": _ENTERPRISE,
    "plugin": _CSI,
    "setup consul": _CONSUL,
    "volume deregister": _CSI,
    "volume detach": _CSI,
    "volume snapshot": _CSI,
    "windows": "Agents run on Linux.",
}
"""The first words of such commands."""

_IN_CONFIGURATION = "It is set in the configuration file."
_EVENT_LOG = "Agents run on Linux."
_PROFILES = "Agents have no Go profiles; their stacks are in goroutine.txt."
FLAGS = {
    "agent": {
        "acl-replication-token": _IN_CONFIGURATION,
        "alloc-mounts-dir": _IN_CONFIGURATION,
        "client-intro-token": _IN_CONFIGURATION,
        "consul-*": _CONSUL,
        "dev-connect": _CONSUL,
        "dev-consul": _CONSUL,
        "dev-vault": _VAULT,
        "eventlog": _EVENT_LOG,
        "eventlog-level": _EVENT_LOG,
        "host-volume-plugin-dir": _IN_CONFIGURATION,
        "host-volumes-dir": _IN_CONFIGURATION,
        "log-include-location": _IN_CONFIGURATION,
        "raft-protocol": "There is one.",
        "vault-*": _IN_CONFIGURATION,
    },
    "job init": {"connect": _CONSUL},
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
        "consul-*": _CONSUL,
        "log-lookback": "Logs are followed from now on; -log-file-export takes what was written.",
        "pprof-duration": _PROFILES,
        "pprof-interval": _PROFILES,
        "vault-*": "Nothing is gathered from Vault.",
    },
    "setup vault": dict.fromkeys(("destroy", "jwks-ca-file", "jwks-url", "kv-path", "y"), _VAULT),
    "tls cert create": {"domain": "Names of servers end in .nomad, by which they know each other."},
    "var lock": {
        "backoff": "Renewals are timed by the ttl.",
        "out": "The output is that of the command.",
    },
    "volume create": {"policy-override": _ENTERPRISE},
    "volume delete": {"secret": _CSI},
    "volume register": {"policy-override": _ENTERPRISE},
}
"""Flags of Nomad that a command lacks; a star at the end stands for all that begin so."""


def reason(words: list[str]) -> str:
    """Return why these words call nothing, or "" when they are no command of Nomad either."""
    for length in (1, 2, 3):
        if found := REASONS.get(" ".join(words[:length])):
            return found
    return ""


def flag_reason(command: str, flag: str) -> str:
    """Return why a command lacks a flag, or "" when Nomad's has none of this name."""
    for name, why in FLAGS.get(command, {}).items():
        if name == flag or (name.endswith("*") and flag.startswith(name[:-1])):
            return why
    return ""
