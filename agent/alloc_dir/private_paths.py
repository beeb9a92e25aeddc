"""The host paths that no isolated task may see, whatever the operator's other settings allow."""

import glob
import os

import msgspec

from nomadpy.agent.alloc_dir.mount_table import MountTable

_HOST_SECRETS = (
    "/etc/shadow",
    "/etc/shadow-",
    "/etc/gshadow",
    "/etc/gshadow-",
    "/etc/security/opasswd",
    "/etc/krb5.keytab",
    "/etc/ssl/private",
    "/etc/pki/tls/private",
)
_HOST_PATTERNS = ("/etc/ssh/ssh_host_*_key", "/var/backups/*shadow*")


class PrivatePaths(msgspec.Struct, frozen=True, kw_only=True):
    """The agent's private paths; the host's secrets are always included. Methods block, and resolve symlinks on every call.

    secrets: files, and directories with everything in them. patterns: globs for more secrets.
    homes: directories that are hidden as a whole, but inside which an operator may offer a path that is not a secret,
    such as a host volume in the data directory.
    """

    secrets: tuple[str, ...] = ()
    patterns: tuple[str, ...] = ()
    homes: tuple[str, ...] = ()

    def resolved(self) -> ResolvedPaths:
        """Return where these paths lead now, including their other paths through bind mounts."""
        matches = [
            path for pattern in (*_HOST_PATTERNS, *self.patterns) for path in glob.glob(pattern)
        ]
        table = MountTable()

        def resolve(*paths: str) -> frozenset[str]:
            return frozenset().union(*(table.aliases(os.path.realpath(path)) for path in paths))

        return ResolvedPaths(
            secrets=resolve(*_HOST_SECRETS, *self.secrets, *matches), homes=resolve(*self.homes)
        )


class ResolvedPaths(msgspec.Struct, frozen=True, kw_only=True):
    """PrivatePaths without symlinks. Methods are pure and take absolute paths without symlinks."""

    secrets: frozenset[str]
    homes: frozenset[str]

    def is_secret(self, path: str) -> bool:
        """Whether the path is a secret or inside one."""
        return any(is_within(path, secret) for secret in self.secrets)

    def is_private(self, path: str) -> bool:
        """Whether a task must not get the path at all."""
        return path in self.homes or self.is_secret(path)

    def below(self, directory: str) -> list[str]:
        """Return what to hide in a directory, relative to it. No result is inside another."""
        to_hide: list[str] = []
        for path in sorted(self.secrets | self.homes):
            is_below = path != directory and is_within(path, directory)
            if is_below and not any(is_within(path, outer) for outer in to_hide):
                to_hide.append(path)
        return [os.path.relpath(path, directory) for path in to_hide]


def is_within(path: str, directory: str) -> bool:
    """Whether a normalized path is the directory or below it."""
    return path == directory or path.startswith(f"{directory.rstrip('/')}/")
