"""Decide what each new host becomes, and check that the restore may use it."""

import itertools
from collections.abc import Mapping, Sequence
from typing import NamedTuple

import msgspec

from nomadpy.api_client.errors import CliError
from nomadpy.config import cluster_defaults
from nomadpy.models.cluster.backups import RecoveryFile
from nomadpy.provisioning.host import restore as on_host
from nomadpy.provisioning.profile import Profile, client_block
from nomadpy.provisioning.ssh import Session
from nomadpy.restore.journal import Journal, Original, timestamp


class Role(NamedTuple):
    """profile: None for a server that runs no jobs."""

    is_server: bool
    profile: Profile | None

    @property
    def flags(self) -> list[str]:
        """The flags for `cluster init` or `cluster join`."""
        flags = ["-server"] if self.is_server else []
        if self.profile:
            flags += ["-client", f"-dc={self.profile.datacenter}"]
            flags += ["-raw-exec"] if self.profile.has_raw_exec else []
        return flags

    def __str__(self) -> str:
        if self.profile is None:
            return "server"
        place = f"datacenter {self.profile.datacenter}, node pool {self.profile.node_pool}"
        return f"{'server and ' if self.is_server else ''}client ({place}{', raw_exec' if self.profile.has_raw_exec else ''})"


class HostStatus(msgspec.Struct):
    """restore_id: the restore that has claimed the host. Only its first host has the journal."""

    has_agent: bool = False
    restore_id: str = ""
    journal: Journal | None = None
    external_settings: list[str] = []


def assign_roles(original: Original, count: int) -> list[Role]:
    """Return roles that cover as many of the node pools and datacenters as possible. The first is a server."""
    # A snapshot with an even number of servers was probably saved while one was being replaced.
    intended = original.servers + (original.servers % 2 == 0)
    servers = min(intended, count)
    servers -= servers % 2 == 0  # An even number tolerates no more failures.
    profiles = original.nodes or [Profile()]
    dedicated = (
        intended
        if original.dedicated_servers == original.servers > 0
        else original.dedicated_servers
    )
    dedicated = min(dedicated, servers) if count >= dedicated + len(profiles) else 0
    places = [(profile.node_pool, profile.datacenter) for profile in profiles]

    def rank(index: int) -> tuple[bool, bool]:
        return places.index(places[index]) < index, profiles.index(profiles[index]) < index

    ranked = itertools.cycle(sorted(range(len(profiles)), key=rank))
    return [
        Role(index < servers, None if index < dedicated else profiles[next(ranked)])
        for index in range(count)
    ]


def unique_names(hostnames: Sequence[str]) -> list[str]:
    """Number the hosts that share a name, as those from one image often do."""
    return [
        f"{name}-{index + 1}" if name in hostnames[:index] else name
        for index, name in enumerate(hostnames)
    ]


def uncovered_places(original: Original, roles: Sequence[Role]) -> list[str]:
    """Describe the node pools and datacenters that get no host."""
    old = {(profile.node_pool, profile.datacenter) for profile in original.nodes}
    new = {(profile.node_pool, profile.datacenter) for _, profile in roles if profile}
    return [
        f"node pool {pool} in datacenter {datacenter}" for pool, datacenter in sorted(old - new)
    ]


def config_files(recovery: RecoveryFile, role: Role, *, is_rehearsal: bool) -> dict[str, str]:
    """Return the files that a host needs in its configuration directory, by name."""
    lines = ["# The original cluster's settings, written by `nomadpy cluster restore`."]
    settings = {
        name: value
        for name, value in recovery.inherited_settings.items()
        if not (is_rehearsal and name in cluster_defaults.ADDRESS_SETTINGS)
    }
    files = {"00-cluster-defaults.hcl": f"{lines[0]}\n{cluster_defaults.render(settings)}"}
    if role.profile:
        lines.append(client_block(role.profile))
    if role.is_server and recovery.keyring_key:
        files["keyring.key"] = recovery.keyring_key
        lines += [
            'keyring "file" {',
            "  active = true",
            f'  path   = "{on_host.CONFIG_DIR}/keyring.key"',
            "}",
        ]
    return files | {"01-restored.hcl": "\n".join([*lines, ""])}


def read_status(host: Session) -> HostStatus:
    """Raises CliError."""
    return msgspec.convert(host.call("restore_status"), HostStatus)


def resumed_journal(
    statuses: Mapping[str, HostStatus], cluster_id: str, *, is_rehearsal: bool, until_ns: int
) -> Journal | None:
    """Return the journal of an earlier run, or None if all hosts are fresh. statuses: by destination. Raises CliError."""
    first, *_ = statuses
    journal = statuses[first].journal
    for name, status in statuses.items():
        if status.journal and name != first:
            raise CliError(f"{name} is the first host of a restore. To resume that, list it first.")
    for name, status in statuses.items():
        is_ours = journal and (journal.id, journal.cluster_id) == (status.restore_id, cluster_id)
        if (status.has_agent or status.journal) and not is_ours:
            raise CliError(
                f"{name} already belongs to a cluster, and a restore needs fresh hosts. Nothing was changed."
            )
        if is_rehearsal and not status.has_agent and status.external_settings:
            raise CliError(
                f"{name} has settings with which a rehearsal could affect the original: "
                f"{', '.join(status.external_settings)}. Remove them, and rerun this command."
            )
    if journal and (journal.is_rehearsal, journal.until_ns) != (is_rehearsal, until_ns):
        mode = "with" if journal.is_rehearsal else "without"
        time = f"with -to {timestamp(journal.until_ns)}" if journal.until_ns else "without -to"
        raise CliError(
            f"The restore on {first} was started {mode} -rehearsal and {time}. "
            "Use the same flags to resume it, or use fresh hosts."
        )
    return journal


def check_original_is_off(journal: Journal, hosts: Sequence[Session]) -> None:
    """Raise CliError if an old agent responds to this machine or to the first host, which may share its private network."""
    certificates = [host.call("restore_certificate") for host in hosts]
    addresses, ca_pem = journal.original.addresses, journal.original.ca_pem
    responding = on_host.responding(hosts[0].report, addresses, ca_pem, certificates) or hosts[
        0
    ].call("restore_probe", addresses=addresses, ca_pem=ca_pem, own=certificates)
    if responding:
        raise CliError(
            f"The old cluster still responds at {', '.join(responding)}, so the restore has stopped. "
            "Those hosts may have newer data, and both clusters would write to the same backups.\n"
            "To replace one dead host, use `nomadpy cluster replace`. To test the backups, add -rehearsal. "
            "Otherwise, power off the old hosts and rerun this command."
        )
