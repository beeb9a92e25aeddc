"""What the `inspect` operation reports about a host."""

from pathlib import PurePosixPath

import msgspec


class AgentFacts(msgspec.Struct, frozen=True, kw_only=True):
    """A host's agent, as host/describe.py prints it. It is false if the host has no nomadpy service."""

    name: str = ""
    region: str = ""
    server_id: str = ""
    node_id: str = ""
    data_dir: str = ""
    config_dir: str = ""
    environment: str = ""
    advertised: str = ""
    local_url: str = ""
    ca_file: str = ""
    certificate: tuple[str, ...] = ()
    identity_paths: tuple[str, ...] = ()
    state_dir: str = ""
    raft_dir: str = ""
    copy_of: str = ""
    """The address of the machine that has this agent's identity, if this one is quarantined."""

    def __bool__(self) -> bool:
        return bool(self.name)


class HostFacts(msgspec.Struct, frozen=True, kw_only=True):
    """versions: the installed ones, by path. is_unconfirmed: its upgrade was interrupted."""

    destination: str = ""
    hostname: str = ""
    has_systemd: bool = True
    has_apt: bool = True
    missing_for_install: list[str] = []
    missing_for_clock: list[str] = []
    missing_for_client: list[str] = []
    versions: dict[str, str] = {}
    is_unconfirmed: bool = False
    is_partly_removed: bool = False
    machine: str = "x86_64"
    """Its architecture, as `uname -m` prints it."""
    layers: list[str] = []
    """The names of the runtime layers that it has."""
    damaged_environment: str = ""
    """The path of its agent's installation, if that cannot run. Most other facts are then unknown."""
    agent: AgentFacts = AgentFacts()
    copied_agent: AgentFacts = AgentFacts()
    """Replaces `agent` on a copy of a member's disk."""

    @property
    def ids(self) -> list[str]:
        """The IDs of the host's server and client."""
        return list(filter(None, (self.agent.server_id, self.agent.node_id)))

    def environment(self, name: str) -> str:
        """Return the path of the installed version with this directory name, or ""."""
        return next((path for path in self.versions if PurePosixPath(path).name == name), "")
