"""Find and run CNI plugins. All functions block.

Implements CNI specification 0.4.0, which every distribution's plugins support. A plugin takes parameters from
environment variables and JSON configuration from stdin, and prints its result as JSON to stdout.
"""

import contextlib
import json
import os
import re
import subprocess
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import msgspec

from nomadpy.runtime.errors import DefiniteError

TIMEOUT_S = 30.0
SPEC_VERSION = "0.4.0"
_VERSION_TIMEOUT_S = 15.0
_CONCURRENT_QUERIES = 4
_RELEASE = re.compile(r"plugin v?(\d+\.\d+\.\d+\S*)")
_SYSTEM_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"


def search_path(first: str) -> str:
    """Return a PATH made up of `first`, the agent's PATH and the standard system directories."""
    return ":".join(part for part in (first, os.environ.get("PATH", ""), _SYSTEM_PATH) if part)


class PluginError(DefiniteError):
    """A CNI plugin is missing or returned an error."""

    code = "cni"


class PluginTimeoutError(PluginError):
    """A plugin or iptables timed out, which does not mean that it is broken."""


class Attachment(msgspec.Struct, frozen=True, kw_only=True):
    """What a plugin should attach. container: a unique ID. namespace: its path, or "" if gone. arguments: for CNI_ARGS."""

    container: str
    namespace: str
    interface: str = "eth0"
    arguments: dict[str, str] = {}


class Plugins:
    """The CNI plugins in a list of directories. The first match wins."""

    def __init__(self, folders: Sequence[str]) -> None:
        self._directories = list(folders)
        self._versions: dict[tuple[str, float], str] = {}
        # Plugins run `iptables` by name, so a directory at the front of PATH selects the variant; see firewall.py.
        self.programs = ""

    def find(self, name: str) -> str:
        """The path of a plugin. Raises PluginError."""
        for directory in self._directories:
            path = os.path.join(directory, name)
            if os.path.isfile(path) and os.access(path, os.X_OK):
                return path
        raise PluginError(
            f"CNI plugin {name!r} not found in {', '.join(self._directories)}: install the reference "
            "plugins (Debian: containernetworking-plugins)"
        )

    def versions(self) -> dict[str, str]:
        """Return each plugin's version by name, or else the newest CNI specification version that it supports."""
        files: list[tuple[str, float]] = []
        for directory in reversed(self._directories):
            with contextlib.suppress(OSError):
                for name in os.listdir(directory):
                    path = os.path.join(directory, name)
                    if os.path.isfile(path) and os.access(path, os.X_OK):
                        files.append((path, os.stat(path).st_mtime))
        # The node does not register until this returns.
        with ThreadPoolExecutor(_CONCURRENT_QUERIES) as pool:
            queries = {
                key: pool.submit(self._version, key[0])
                for key in files
                if key not in self._versions
            }
        for key, query in queries.items():
            # A timeout is not cached, so the next fingerprint retries.
            with contextlib.suppress(subprocess.TimeoutExpired):
                self._versions[key] = query.result()
        versions = {
            os.path.basename(key[0]): version
            for key in files
            if (version := self._versions.get(key))
        }
        return dict(sorted(versions.items()))

    def call(
        self,
        command: str,
        config: Mapping[str, Any],
        attachment: Attachment,
        *,
        inside: str = "",
        held: Sequence[int] = (),
    ) -> dict[str, Any]:
        """Run the plugin `config["type"]` with ADD, DEL or CHECK, and return its result or {}. Raises PluginError.

        inside: the namespace to treat as the host's, or "" for the agent's. held: files that stay open while the plugin
        runs, even if the agent dies.
        """
        name = str(config.get("type", ""))
        program = [self.find(name)]
        if inside:
            program = ["nsenter", f"--net={inside}", *program]
        arguments = {"IgnoreUnknown": "1", **attachment.arguments}
        env = {
            "PATH": search_path(self.programs),
            "CNI_COMMAND": command,
            "CNI_CONTAINERID": attachment.container,
            "CNI_NETNS": attachment.namespace,
            "CNI_IFNAME": attachment.interface,
            "CNI_ARGS": ";".join(f"{key}={value}" for key, value in arguments.items()),
            "CNI_PATH": ":".join(self._directories),
        }
        try:
            done = subprocess.run(
                program,
                input=json.dumps(config),
                env=env,
                capture_output=True,
                text=True,
                errors="replace",
                timeout=TIMEOUT_S,
                check=False,
                pass_fds=held,
            )
        except subprocess.TimeoutExpired as error:
            raise PluginTimeoutError(
                f"CNI plugin {name!r}: {command} timed out after {TIMEOUT_S:.0f} s"
            ) from error
        except OSError as error:
            raise PluginError(f"cannot run CNI plugin {name!r}: {error}") from error
        if done.returncode:
            raise PluginError(f"CNI plugin {name!r}: {command} failed: {_reason(done)}")
        try:
            result = json.loads(done.stdout or "{}")
        except ValueError as error:
            raise PluginError(f"CNI plugin {name!r} returned invalid JSON: {error}") from error
        return result if isinstance(result, dict) else {}

    def _version(self, path: str) -> str:
        """Return "" for a program that is not a CNI plugin. Raises subprocess.TimeoutExpired."""
        try:
            done = subprocess.run(
                [path],
                input="{}",
                env={"CNI_COMMAND": "VERSION", "PATH": _SYSTEM_PATH},
                capture_output=True,
                text=True,
                errors="replace",
                timeout=_VERSION_TIMEOUT_S,
                check=False,
            )
            supported = json.loads(done.stdout)["supportedVersions"]
            version_output = subprocess.run(
                [path, "--version"],
                env={"PATH": _SYSTEM_PATH},
                stdin=subprocess.DEVNULL,
                capture_output=True,
                text=True,
                errors="replace",
                timeout=_VERSION_TIMEOUT_S,
                check=False,
            )
        except OSError, ValueError, KeyError, TypeError:
            return ""
        release = _RELEASE.search(version_output.stdout + version_output.stderr)
        return release[1] if release else str(supported[-1]) if supported else ""


def _reason(done: subprocess.CompletedProcess[str]) -> str:
    """Extract a plugin's error, which is JSON with msg and details, or plain text."""
    try:
        error = json.loads(done.stdout)
        return ": ".join(str(error[key]) for key in ("msg", "details") if error.get(key))
    except ValueError, KeyError, TypeError, AttributeError:
        return (done.stderr or done.stdout).strip()[-500:] or f"exit code {done.returncode}"
