"""Fetch a commit from a git repository with the `git` command.

Git runs without user configuration, prompts or submodules. As in Nomad, it uses the agent's SSH keys and .netrc
unless the operator sets `artifacts.isolate_git`.
"""

import asyncio
import base64
import binascii
import contextlib
import os
import re
import shlex
import shutil
from pathlib import Path
from urllib.parse import unquote, urlsplit, urlunsplit

from nomadpy.agent.artifact.http_download import check_host, route_to
from nomadpy.agent.artifact.settings import ArtifactError, ArtifactSettings
from nomadpy.agent.artifact.source import Source
from nomadpy.runtime import programs
from nomadpy.runtime.network.http_proxy import ProxyRule, through

_MAX_STDERR = 500
_ALL_BRANCHES = "+refs/heads/*:refs/remotes/origin/*"
_ISOLATED_SSH = "-F /dev/null -o IdentityAgent=none -o IdentitiesOnly=yes -o IdentityFile=none"
_ISOLATED_VARIABLES = frozenset(
    ("PATH", "HTTP_PROXY", "HTTPS_PROXY", "ALL_PROXY", "NO_PROXY", "SSL_CERT_FILE", "SSL_CERT_DIR")
)


async def fetch(
    source: Source, into: Path, settings: ArtifactSettings, *, insecure: bool = False
) -> None:
    """Check out the commit, including `.git`, in the new directory `into`. Raises ArtifactError."""
    host = urlsplit(source.url).hostname or ""
    check_host(host, settings)
    url = urlsplit(source.url)
    namespace, proxy = route_to(url.scheme, host, settings, url.port)
    addresses = await _checked_addresses(host, settings, has_proxy=bool(proxy))
    ref, depth = source.options.get("ref", ""), source.options.get("depth", "")
    if ref.startswith("-") or (depth and not depth.isdigit()):
        raise ArtifactError(
            f"invalid ref = {ref!r} or depth = {depth!r}: expected a git reference and a number"
        )
    if namespace:
        # ssh tries only the first address, and a group network may have no IPv6.
        addresses.sort(key=lambda address: ":" in address)
    key = _key(source, into)
    git = _Git(
        into,
        source.url,
        insecure=insecure,
        key=key,
        # The host's DNS resolver may be unreachable from a group network.
        only=addresses if settings.isolate_git or settings.network else [],
        isolated=settings.isolate_git,
        variables=settings.git_variables,
        namespace=namespace,
        proxy=proxy,
    )
    try:
        async with asyncio.timeout(settings.git_timeout_s):
            await git.run("init", "--quiet", str(into))
            target = await _load(git, ref, depth)
            await git.run("checkout", "--quiet", "--detach", target, "--")
            await git.run("config", "remote.origin.url", _public_url(source))
            await git.run("config", "remote.origin.fetch", _ALL_BRANCHES)
    except TimeoutError as cause:
        raise ArtifactError(
            f"git timed out after {settings.git_timeout_s:g} s, the limit set by artifact.git_timeout",
            recoverable=True,
        ) from cause
    finally:
        (into.parent / _KEY_FILE).unlink(missing_ok=True)


async def _load(git: _Git, ref: str, depth: str) -> str:
    """Fetch the commit and return a name for it. Without `depth`, all branches and tags are fetched, as in a clone."""
    revision = ref or "HEAD"
    if depth:
        # Not every server serves shallow history, or a commit by its hash.
        with contextlib.suppress(ArtifactError):
            await git.run("fetch", "--quiet", "--no-tags", "--depth", depth, "origin", revision)
            return "FETCH_HEAD"
    await git.run("fetch", "--quiet", "--tags", "origin", _ALL_BRANCHES)
    try:
        await git.run("fetch", "--quiet", "--no-tags", "origin", revision)
    except ArtifactError:
        if not re.fullmatch("[0-9a-f]{4,64}", ref):
            raise
        return ref
    return "FETCH_HEAD"


def _public_url(source: Source) -> str:
    """The URL for the clone's own configuration, which tasks can read. An SSH user is not a secret."""
    parts = urlsplit(source.url)
    if parts.scheme == "ssh" and parts.username:
        return source.shown.replace("://", f"://{parts.username}@", 1)
    return source.shown


_KEY_FILE = "ssh-key"


def _key(source: Source, into: Path) -> Path | None:
    """Write the `sshkey` option to a private key file for ssh."""
    text = source.options.get("sshkey", "")
    if not text:
        return None
    try:
        key = base64.b64decode(text + "=" * (-len(text) % 4), validate=True)
    except binascii.Error as cause:
        raise ArtifactError("sshkey is not a base64-encoded private key") from cause
    file = into.parent / _KEY_FILE
    file.touch(mode=0o600)
    file.write_bytes(key.rstrip(b"\n") + b"\n")
    return file


async def _checked_addresses(
    host: str, settings: ArtifactSettings, *, has_proxy: bool
) -> list[str]:
    try:
        resolved = await asyncio.get_running_loop().getaddrinfo(host, None)
    except OSError as cause:
        if has_proxy:
            return []  # On a host without outside DNS, the proxy resolves the name and decides what can be reached.
        raise ArtifactError(f"cannot resolve {host}: {cause.strerror}", recoverable=True) from cause
    except UnicodeError as cause:
        raise ArtifactError(f"{host!r} is not a valid hostname") from cause
    addresses = list(dict.fromkeys(str(address[0]) for *_, address in resolved))
    for address in addresses:
        settings.check_address(address)
    return addresses


class _Git:
    """Runs git in one directory."""

    def __init__(
        self,
        folder: Path,
        url: str,
        *,
        insecure: bool,
        key: Path | None,
        only: list[str],
        isolated: bool,
        namespace: str,
        proxy: str | None,
        variables: tuple[str, ...] = (),
    ) -> None:
        """only: the addresses that git may connect to; empty for any. isolated: withhold the agent's credentials.

        namespace: the network namespace to run in, or "". proxy: one that git must use, however it reads the environment.
        variables: see `ArtifactSettings.git_variables`.
        """
        self._enter = ["nsenter", f"--net={namespace}"] if namespace else []
        self._directory = folder
        self._program = shutil.which("git") or ""
        if not self._program:
            raise ArtifactError(
                "git is not installed on this node: install it, or download an archive over https"
            )
        ssh = "ssh -o BatchMode=yes" + (
            f" -o IdentitiesOnly=yes -i {shlex.quote(str(key))}" if key else ""
        )
        inherited = {
            name: value
            for name, value in os.environ.items()
            if not name.startswith("GIT_") or name in variables
        }
        if only:
            ssh += f" {_pinned_ssh(url, only[0])}"
        self._route = through(proxy)
        # git's own reading of the variables applies only to an ALL_PROXY that is set on its own.
        if namespace or ProxyRule.from_environment().variables():
            inherited = {k: v for k, v in inherited.items() if not k.upper().endswith("_PROXY")}
            inherited["all_proxy"] = proxy or ""
        if isolated or variables:
            inherited = {
                name: value
                for name, value in inherited.items()
                if name.upper() in _ISOLATED_VARIABLES or name in ("HOME", *variables)
            }
        if isolated:
            ssh += f" {_ISOLATED_SSH}"
            inherited["HOME"] = os.devnull
        self._environment = {
            **inherited,
            "GIT_TERMINAL_PROMPT": "0",
            "GIT_ASKPASS": "/bin/false",
            "GIT_CONFIG_GLOBAL": "/dev/null",
            "GIT_CONFIG_NOSYSTEM": "1",
            "GIT_ALLOW_PROTOCOL": "http:https:ssh",
            "GIT_SSH_COMMAND": ssh,
            **({"GIT_SSL_NO_VERIFY": "1"} if insecure else {}),
            **_settings(url, only),
        }

    async def run(self, *arguments: str) -> None:
        """Run a git command. Raises ArtifactError with git's error message."""
        self._directory.mkdir(mode=0o700, exist_ok=True)
        # The new session includes its helpers, such as ssh.
        done = await programs.run_async(
            [*self._enter, self._program, *arguments],
            None,
            cwd=self._directory,
            env=self._environment,
            stdout=asyncio.subprocess.DEVNULL,
            start_new_session=True,
            umask=0o022,
        )
        if done.returncode:
            route = self._route and f" (sent{self._route})"
            raise ArtifactError(_reason(done.stderr) + route, recoverable=True)


def _reason(stderr_bytes: str) -> str:
    """The fatal line and the one before it, where ssh names its cause. Only general advice follows them."""
    lines = [line for line in stderr_bytes.splitlines() if line.strip()] or ["no error output"]
    end = next((at for at, line in enumerate(lines, 1) if line.startswith("fatal:")), len(lines))
    return _without_password(" ".join(lines[:end][-2:]))[:_MAX_STDERR]


def _pinned_ssh(url: str, address: str) -> str:
    """Options that make ssh connect to the address, and still look up the host key by name."""
    host, port = urlsplit(url).hostname, _port(url)
    alias = host if port == 22 else f"[{host}]:{port}"
    return shlex.join(("-o", f"HostName={address}", "-o", f"HostKeyAlias={alias}"))


def _port(url: str) -> int:
    parts = urlsplit(url)
    try:
        return parts.port or {"http": 80, "https": 443}.get(parts.scheme, 22)
    except ValueError as cause:
        raise ArtifactError("the port in the URL is not a number from 1 to 65535") from cause


def _settings(url: str, only: list[str]) -> dict[str, str]:
    """Pass the remote in environment variables, because other users on the host can read a process's arguments."""
    parts = urlsplit(url)
    user, separator, host = parts.netloc.rpartition("@")
    settings = {"remote.origin.url": url}
    if separator and parts.scheme in ("http", "https"):
        name, _, password = user.partition(":")
        pair = f"{unquote(name)}:{unquote(password)}".encode()
        settings = {
            "remote.origin.url": urlunsplit(parts._replace(netloc=host)),
            "http.extraHeader": f"Authorization: Basic {base64.b64encode(pair).decode()}",
        }
    if only:
        settings["http.followRedirects"] = "false"
        if parts.hostname not in only:
            listed = ",".join(f"[{address}]" if ":" in address else address for address in only)
            settings["http.curloptResolve"] = f"{parts.hostname}:{_port(url)}:{listed}"
    variables = {"GIT_CONFIG_COUNT": str(len(settings))}
    for number, (key, value) in enumerate(settings.items()):
        variables[f"GIT_CONFIG_KEY_{number}"] = key
        variables[f"GIT_CONFIG_VALUE_{number}"] = value
    return variables


def _without_password(text: str) -> str:
    """Remove URL credentials from git's output."""
    words = []
    for word in text.split(" "):
        before, separator, after = word.partition("://")
        host, slash, path = after.partition("/")
        words.append(
            f"{before}{separator}{host.rpartition('@')[2]}{slash}{path}" if separator else word
        )
    return " ".join(words)
