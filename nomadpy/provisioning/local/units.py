"""Generate the systemd units for servers and clients. Pure.

config/nomadpy-server.service and config/nomadpy-agent.service are copies for manual installations.
"""

import shlex
from collections.abc import Sequence
from pathlib import Path

from nomadpy.provisioning.local.machine import Machine

USER = "nomadpy"
EXECUTABLE = "/usr/local/bin/nomadpy"
DATA_DIR = Path("/var/lib/nomadpy")

_UNIT = """[Unit]
Description=nomadpy {what}
Wants=network-online.target
# When it stops, the agent uses D-Bus to find out whether the host is shutting down.
After=network-online.target dbus.service

[Service]
Type=notify
ExecStart={start}
ExecReload=/bin/kill -HUP $MAINPID
# Tasks outlive the agent.
KillMode=process
OOMPolicy=continue
Restart=on-failure
RestartSec=5
# A server loads its state before it is ready.
TimeoutStartSec=10min
WatchdogSec=2min
SyslogIdentifier=nomadpy
LimitNOFILE=65536
{more}
[Install]
WantedBy=multi-user.target
"""

_SERVER = """
# A server needs only its data directory and two unprivileged ports.
User={user}
StateDirectory=nomadpy nomadpy-snapshots
StateDirectoryMode=0700
{writable}UMask=0077
CapabilityBoundingSet=
NoNewPrivileges=yes
LockPersonality=yes
MemoryDenyWriteExecute=yes
PrivateDevices=yes
PrivateTmp=yes
ProtectClock=yes
ProtectControlGroups=yes
ProtectHome=read-only
ProtectHostname=yes
ProtectKernelLogs=yes
ProtectKernelModules=yes
ProtectKernelTunables=yes
ProtectProc=invisible
ProtectSystem=strict
RemoveIPC=yes
RestrictAddressFamilies=AF_INET AF_INET6 AF_UNIX AF_NETLINK
RestrictNamespaces=yes
RestrictRealtime=yes
RestrictSUIDSGID=yes
SystemCallArchitectures=native
SystemCallErrorNumber=EPERM
SystemCallFilter=@system-service
SystemCallFilter=~@privileged
"""

_AGENT = """
# A client runs as root without a sandbox: the host and Docker must see its mounts, and tasks would inherit any restriction.
"""


def unit(machine: Machine, *, start: Sequence[str] = (EXECUTABLE,), user: str = USER) -> str:
    """Return the unit file. start: the command that runs nomadpy. user: runs a server that is not also a client."""
    command = shlex.join([*start, "agent", "-config", str(machine.config_dir)])
    writable = "" if machine.data_dir == DATA_DIR else f"ReadWritePaths={machine.data_dir}\n"
    return _UNIT.format(
        what=machine.what,
        start=command.replace("%", "%%"),
        more=_AGENT if machine.client else _SERVER.format(user=user, writable=writable),
    )
