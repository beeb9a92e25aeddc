"""Enforce the client options `user.denylist` and `user.checked_drivers`."""

import pwd
from collections.abc import Mapping
from dataclasses import dataclass

from nomadpy.agent.hooks.base import SetupError
from nomadpy.config.client_options import USER_BLACKLIST, USER_CHECKED_DRIVERS, USERS_DENIED


@dataclass(frozen=True)
class DeniedUsers:
    """The users that tasks of some drivers cannot run as."""

    users: tuple[str, ...] = ()
    drivers: tuple[str, ...] = ()

    @classmethod
    def from_options(cls, options: Mapping[str, str]) -> DeniedUsers:
        """Nobody is denied unless one of the options is set."""
        users = (*USERS_DENIED.read(options), *USER_BLACKLIST.read(options))
        has_list = USERS_DENIED.name in options or USER_BLACKLIST.name in options
        if not has_list and USER_CHECKED_DRIVERS.name in options:
            users = ("root",)
        return cls(users, USER_CHECKED_DRIVERS.read(options))

    def check(self, driver: str, user: str) -> None:
        """Raise SetupError if `user`, as USER or USER:GROUP, is a denied user by name or by ID."""
        name = user.partition(":")[0].strip()
        if not (self.users and name and driver in self.drivers):
            return
        if _identity(name) in map(_identity, self.users):
            raise SetupError(
                f'running as user "{name}" is disallowed by this node\'s user.denylist; '
                "set another `user` in the task"
            )


def _identity(user: str) -> int | str:
    """Return the user's ID, or its name if this host does not know it."""
    try:
        return pwd.getpwnam(user).pw_uid
    except KeyError, ValueError:
        pass
    try:
        return int(user)
    except ValueError:
        return user
