"""All nemeses by name, in the form FAULT-TARGET."""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Literal

import msgspec

from jepsen_style.cluster import OwnCluster
from jepsen_style.nemesis.agents import (
    DrainAgent,
    FreezeHost,
    IsolateHost,
    KillAgent,
    PartitionAgents,
    PauseAgent,
    PowerOffAgent,
    StopAgent,
)
from jepsen_style.nemesis.base import TARGETS, Nemesis, Note, Target
from jepsen_style.nemesis.clock import Bump, Drift, Strobe
from jepsen_style.nemesis.corrupt import CorruptAgent, CorruptServer
from jepsen_style.nemesis.disk import FAULTS, DiskFault
from jepsen_style.nemesis.docker import (
    KillContainers,
    KillDaemon,
    RemoveContainers,
    RemoveImage,
    StopDaemon,
)
from jepsen_style.nemesis.lifecycle import ChangeAddress, UpgradeDowngrade
from jepsen_style.nemesis.membership import GrowShrink, RecoverPeers, Remove, Replace, Transfer
from jepsen_style.nemesis.packet import PACKETS, WHERE, Packets
from jepsen_style.nemesis.pairs import PAIRS, PROCEDURES, Pair
from jepsen_style.nemesis.partition import GRUDGES, Partition
from jepsen_style.nemesis.power import LyingDisks, PowerCut
from jepsen_style.nemesis.procedures import StaleRestore
from jepsen_style.nemesis.process import Kill, Pause, RestartAll, RollingRestart
from jepsen_style.nemesis.resource import LittleCpu, NoMemoryYet, NoThreads, OutOfMemory
from jepsen_style.nemesis.trust import RevokeClient, RevokeServer, RotateCa
from jepsen_style.nemesis.workers import KillWorkers

Make = Callable[[OwnCluster, Note], Nemesis]


class Kind(msgspec.Struct, frozen=True):
    """A nemesis that users can request.

    needs: the required fixtures (see fixtures/registry.py). excludes: fixtures that it cannot share a run with.
    refuted: a run with this nemesis must be invalid.

    family: faults of one family never overlap. It defaults to the first word of the name. Faults that stop processes
    or need them to stay stopped belong to "processes". alone: it cannot overlap with any fault, because it needs a
    healthy cluster or the combination would be unrecoverable.
    """

    make: Make
    about: str
    needs: frozenset[str] = frozenset()
    family: str = ""
    alone: bool = False
    refuted: bool = False
    excludes: frozenset[str] = frozenset()


AGENTS = frozenset({"agents"})
DISK = frozenset({"disk"})
MANAGED = frozenset({"managed-ca", "hosts"})
RELEASE = frozenset({"release"})
LEADER_ONE_MAJORITY: tuple[Target, ...] = ("leader", "one", "majority")
LEADER_OR_ONE: tuple[Literal["leader", "one"], ...] = ("leader", "one")
EACH_OR_ALL: tuple[Target, ...] = ("leader", "one", "all")
MOVABLE: tuple[Literal["leader", "one", "agent"], ...] = ("leader", "one", "agent")

NEMESES: dict[str, Kind] = {
    **{
        f"kill-{t}": Kind(
            partial(Kill, target=t), f"SIGKILL, then restart later: {t}", family="processes"
        )
        for t in TARGETS
    },
    **{
        f"pause-{t}": Kind(partial(Pause, target=t), f"SIGSTOP, then SIGCONT later: {t}")
        for t in TARGETS
    },
    "restart-all": Kind(
        RestartAll, "SIGKILL all servers and restart them immediately", family="processes"
    ),
    "restart-rolling": Kind(
        RollingRestart, "gracefully restart one server at a time", family="processes"
    ),
    **{
        f"partition-{name}": Kind(
            partial(Partition, grudge=grudge),
            (grudge.__doc__ or "").split(".")[0].lower(),
            needs=frozenset({"hosts"}),
        )
        for name, grudge in GRUDGES.items()
    },
    **{
        f"packet-{fault}-{where}": Kind(
            partial(Packets, fault=fault, where=where),
            f"{(make.__doc__ or '').split('.')[0].lower()}: {'all links' if where == 'all' else 'leader links'}",
            needs=frozenset({"wire"}),
            family=f"packet-{fault}",
        )
        for fault, make in PACKETS.items()
        for where in WHERE
    },
    **{
        f"clock-{fault}-{t}": Kind(
            partial(clock, target=t), f"{description}: {t}", needs=frozenset({"skew"})
        )
        for fault, clock, description in (
            ("bump", Bump, "the wall clock jumps by seconds or hours"),
            ("strobe", Strobe, "the wall clock oscillates continuously"),
            ("drift", Drift, "the wall clock runs at half to double speed"),
        )
        for t in EACH_OR_ALL
    },
    **{
        f"cgroup-{fault}-{t}": Kind(
            partial(starve, target=t),
            f"{description}: {t}",
            needs=frozenset({"cgroup"}),
            family=family,
        )
        for fault, starve, description, family, where in (
            ("cpu", LittleCpu, "limit to 10% of one CPU", "cgroup-cpu", EACH_OR_ALL),
            ("memory", OutOfMemory, "trigger the OOM killer", "processes", LEADER_OR_ONE),
            ("hang", NoMemoryYet, "block memory allocation", "processes", LEADER_OR_ONE),
            ("pids", NoThreads, "block thread creation", "processes", LEADER_OR_ONE),
        )
        for t in where
    },
    **{
        f"disk-{fault}-{t}": Kind(
            partial(DiskFault, target=t, fault=make),
            f"{(make.__doc__ or '').split('.')[0].lower()}: {t}",
            needs=DISK,
            family="disk-slow" if fault == "slow" else "processes",
        )
        for fault, make in FAULTS.items()
        for t in LEADER_ONE_MAJORITY
    },
    **{
        f"power-{t}": Kind(
            partial(PowerCut, target=t),
            f"kill and discard unsynced data: {t}",
            needs=DISK,
            family="processes",
        )
        for t in TARGETS
    },
    "lying-disks": Kind(
        LyingDisks,
        "ignore fsync, then cut power to all servers; the run must be invalid",
        needs=DISK,
        family="processes",
        alone=True,
        refuted=True,
    ),
    **{
        f"corrupt-{file_kind}": Kind(
            partial(CorruptServer, files=files, damages=damages, target="one"),
            description,
            needs=frozenset({"snapshots"}),
            family="processes",
            alone=True,
        )
        for file_kind, files, damages, description in (
            ("log", "log/segment-*.log", ("flip",), "flip one bit in a stopped server's log"),
            ("log-truncate", "log/segment-*.log", ("truncate",), "truncate a stopped server's log"),
            ("log-zero", "log/segment-*.log", ("zero",), "zero part of a stopped server's log"),
            (
                "vote",
                "log/hard-state",
                ("flip", "truncate", "zero"),
                "corrupt a stopped server's term and vote",
            ),
            (
                "snapshot",
                "snapshots/*.snap",
                ("flip", "truncate", "zero"),
                "corrupt a stopped server's snapshot",
            ),
        )
    },
    "corrupt-agent-state": Kind(
        CorruptAgent, "corrupt a stopped client node's state", AGENTS, family="agents"
    ),
    "membership-replace": Kind(
        Replace, "restart a server with an empty disk", family="processes", alone=True
    ),
    "membership-remove": Kind(
        partial(Remove, leader=False),
        "remove a follower and rejoin it as a new server",
        family="processes",
        alone=True,
    ),
    "membership-remove-leader": Kind(
        partial(Remove, leader=True),
        "remove the leader and rejoin it as a new server",
        family="processes",
        alone=True,
    ),
    "membership-grow-shrink": Kind(
        GrowShrink,
        "add two servers, then remove them",
        family="processes",
        alone=True,
        excludes=frozenset({"managed-ca"}),
    ),
    "membership-transfer": Kind(Transfer, "transfer leadership continuously", alone=True),
    "membership-recover": Kind(
        RecoverPeers,
        "destroy a majority and recover with peers.json",
        family="processes",
        alone=True,
    ),
    "rotate-ca": Kind(RotateCa, "rotate the cluster's CA", MANAGED, alone=True, excludes=RELEASE),
    **{
        f"revoke-{t}": Kind(
            partial(RevokeServer, target=t),
            f"revoke a server, rotate the CA, and join a replacement: {t}",
            MANAGED,
            alone=True,
            excludes=RELEASE,
        )
        for t in LEADER_OR_ONE
    },
    "revoke-agent": Kind(
        RevokeClient,
        "join a spare client and revoke it",
        MANAGED | AGENTS,
        alone=True,
        excludes=RELEASE | {"wire"},
    ),
    **{
        f"address-{t}": Kind(
            partial(ChangeAddress, target=t),
            f"change a host's IP address: {t}",
            MANAGED | {"addresses"} | (AGENTS if t == "agent" else frozenset()),
            alone=True,
            excludes=RELEASE | {"wire"},
        )
        for t in MOVABLE
    },
    "upgrade-downgrade": Kind(
        UpgradeDowngrade,
        "rolling upgrade from the previous release, then a rolling downgrade",
        MANAGED | RELEASE,
        alone=True,
    ),
    **{
        name: Kind(
            partial(Pair, names=names),
            "overlap two operations on the stack workload",
            MANAGED.union(*(PROCEDURES[procedure].needs for procedure in names)),
            alone=True,
            # These two add or replace a network namespace.
            excludes=RELEASE | {"wire"} if {"cluster-backup", "replace"} & {*names} else RELEASE,
        )
        for name, names in PAIRS.items()
    },
    "stale-restore": Kind(
        StaleRestore,
        "restore an old backup of the stack workload's volume; the run must be invalid",
        MANAGED,
        alone=True,
        refuted=True,
    ),
    "kill-agent": Kind(
        KillAgent, "SIGKILL a client node, then restart it later", AGENTS, family="agents"
    ),
    "stop-agent": Kind(
        StopAgent, "SIGTERM a client node, then restart it later", AGENTS, family="agents"
    ),
    "pause-agent": Kind(
        PauseAgent, "SIGSTOP a client node, then SIGCONT later", AGENTS, family="agents"
    ),
    "host-loss": Kind(
        PowerOffAgent,
        "cut the power of a client node, then restart it later",
        AGENTS | {"hosts"},
        alone=True,
        excludes=frozenset({"docker"}),
    ),
    "host-freeze": Kind(
        FreezeHost, "suspend a client node with its tasks", AGENTS | {"hosts"}, alone=True
    ),
    "host-isolate": Kind(
        IsolateHost, "isolate a client node from all other nodes", AGENTS | {"hosts"}, alone=True
    ),
    "drain-agent": Kind(DrainAgent, "drain a client node", AGENTS, alone=True),
    "worker-kill": Kind(KillWorkers, "SIGKILL some warm workers", AGENTS),
    "partition-agents": Kind(
        PartitionAgents,
        "isolate one or all client nodes from the servers",
        needs=AGENTS | {"hosts"},
    ),
    **{
        f"docker-{fault}": Kind(make, description, needs=AGENTS | {"docker"})
        for fault, make, description in (
            ("kill-daemon", KillDaemon, "SIGKILL the Docker daemon, then restart it later"),
            ("stop-daemon", StopDaemon, "SIGSTOP the Docker daemon, then SIGCONT later"),
            ("kill-container", KillContainers, "kill the main process of some containers"),
            ("remove-container", RemoveContainers, "remove some containers"),
            ("remove-image", RemoveImage, "remove the image and kill some of its containers"),
        )
    },
}


def family_of(name: str) -> str:
    """Return the family that a nemesis belongs to."""
    return NEMESES[name].family or name.partition("-")[0]


def may_overlap(name: str) -> bool:
    """Whether a nemesis can overlap with others."""
    return not NEMESES[name].alone


def conflict(name: str, others: Sequence[str]) -> str:
    """Return why a nemesis cannot share a run with the others, or "" if it can."""
    conflicts = [other for other in others if NEMESES[other].needs & NEMESES[name].excludes]
    return f"cannot share a run with {conflicts[0]}" if conflicts else ""


def expand(names: list[str], *, agents: bool = False) -> list[str]:
    """Expand each fault without a target to all of its targets, including client nodes only if the run has any.

    Raises ValueError for an unknown name.
    """
    expanded: list[str] = []
    for name in names:
        matches = [n for n in NEMESES if n == name] or [
            n for n in NEMESES if n.startswith(f"{name}-") and (agents or not of_agents(n))
        ]
        if not matches and name != "none":
            raise ValueError(f"unknown nemesis {name!r}; see --list")
        expanded += [m for m in matches if m not in expanded]
    return expanded


def of_agents(name: str) -> bool:
    """Whether a nemesis targets client nodes or their dependencies."""
    return NEMESES[name].needs >= AGENTS
