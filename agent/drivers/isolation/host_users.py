"""Resolve a task's `user` to host IDs, and enforce `denied_host_uids` and `denied_host_gids`."""

import os
import pwd
import re

import msgspec

from nomadpy.agent.drivers.base import DriverError

_RANGE = re.compile(r"([0-9]+)(?:\s*-\s*([0-9]+))?")


class HostUser(msgspec.Struct, frozen=True):
    """The IDs that a process runs with. groups: the supplementary ones."""

    uid: int
    gid: int
    groups: list[int] = []


class DeniedIds:
    """The user and group IDs that one driver's tasks must not run with."""

    def __init__(self, driver: str, uids: str, gids: str) -> None:
        """uids, gids: IDs and inclusive ranges, such as "0,10-20". Raises ValueError for anything else."""
        self._driver = driver
        self._uids = _ranges("denied_host_uids", uids)
        self._gids = _ranges("denied_host_gids", gids)

    def __bool__(self) -> bool:
        return bool(self._uids or self._gids)

    def check(self, user: HostUser) -> None:
        """Raise DriverError, naming the setting, if the user or any of its groups is denied."""
        if any(user.uid in denied for denied in self._uids):
            raise self._error(f"running as user id {user.uid}", "denied_host_uids")
        for gid in (user.gid, *user.groups):
            if any(gid in denied for denied in self._gids):
                raise self._error(f"running with group id {gid}", "denied_host_gids")

    def _error(self, subject: str, setting: str) -> DriverError:
        return DriverError(
            f'{subject} is denied on this node by {setting} in plugin "{self._driver}":'
            " change the task's `user`, or ask the operator to allow it"
        )


def host_user(name: str) -> HostUser:
    """Return the IDs that a task with this user name or number gets; "" is the agent's user. Blocks.

    Raises DriverError for an unknown user, or one that the agent cannot switch to.
    """
    agent = HostUser(os.getuid(), os.getgid(), os.getgroups())
    if not name:
        return agent
    try:
        entry = pwd.getpwuid(int(name)) if name.isdecimal() else pwd.getpwnam(name)
    except (KeyError, ValueError) as error:
        raise DriverError(f"failed to identify user {name!r}: unknown user") from error
    if agent.uid == 0:
        return HostUser(entry.pw_uid, entry.pw_gid, os.getgrouplist(entry.pw_name, entry.pw_gid))
    if entry.pw_uid != agent.uid:
        raise DriverError(f"cannot run as user {name!r}: the agent is not root")
    return agent


def _ranges(setting: str, text: str) -> list[range]:
    ranges = []
    for part in filter(None, map(str.strip, text.split(","))):
        match = _RANGE.fullmatch(part)
        ids = range(int(match[1]), int(match[2] or match[1]) + 1) if match else range(0)
        if not ids:
            raise ValueError(
                f'{setting}: {part!r} is not an ID or an ascending range; write it like "0,10-20"'
            )
        ranges.append(ids)
    return ranges
