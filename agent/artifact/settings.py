"""Artifact settings, and the error raised by every step of a download."""

import ipaddress

import msgspec

from nomadpy.agent.alloc_dir.private_paths import PrivatePaths
from nomadpy.config import client_options
from nomadpy.runtime.errors import DefiniteError

GIB = 1 << 30


class ArtifactError(DefiniteError):
    """An artifact could not be fetched. If `recoverable` is true, the restart policy may retry."""

    code = "artifact"

    def __init__(self, message: str, *, recoverable: bool = False, answer_status: int = 0) -> None:
        """answer_status: the HTTP status that the source responded with, if that is the cause."""
        super().__init__(message, recoverable=recoverable)
        self.recoverable = recoverable
        self.answer_status = answer_status


class TaskNetwork(msgspec.Struct, frozen=True, kw_only=True):
    """The group network that a task's downloads connect from, so that the kernel applies the job's policy to them.

    path: the network namespace. job: its namespace and ID. may_use_proxy: whether the agent's HTTP proxy applies.
    """

    path: str
    job: tuple[str, str]
    is_connected: bool = True
    may_use_proxy: bool = True


class ArtifactSettings(msgspec.Struct, frozen=True, kw_only=True):
    """A node's artifact limits.

    most_bytes: per download. most_unpacked_bytes, most_files: per archive. denied: blocked networks; link-local by
    default, because cloud metadata services there expose the host's credentials. local_paths: host directories that
    jobs may copy from. cache_bytes: cache size for downloads with a checksum; 0 disables it. private: never copied,
    even from local_paths. isolate_git: git gets none of the agent's credentials, connects only to the checked
    address, and follows no redirects. s3_credential_hosts: globs of S3 endpoints whose requests are signed with the
    agent's AWS credentials. confine: the client option `network.confine`. network: set for one task's downloads.
    """

    most_bytes: int = 100 * GIB
    most_unpacked_bytes: int = 100 * GIB
    most_files: int = 4096
    web_timeout_s: float = 1800.0
    git_timeout_s: float = 1800.0
    denied: tuple[str, ...] = client_options.ARTIFACTS_DENIED.read({})
    local_paths: tuple[str, ...] = ()
    cache_bytes: int = GIB
    private: PrivatePaths = PrivatePaths()
    isolate_git: bool = False
    git_variables: tuple[str, ...] = ()
    """If set, git inherits only these of the agent's variables, besides those for paths, proxies and CAs."""
    s3_credential_hosts: tuple[str, ...] = ()
    confine: bool = False
    network: TaskNetwork | None = None

    def check(self) -> None:
        """Raise ValueError for an invalid network or a relative path."""
        for network in self.denied:
            ipaddress.ip_network(network, strict=False)
        for directory in self.local_paths:
            if not directory.startswith("/"):
                raise ValueError(f"artifacts.local_paths: {directory!r} is not an absolute path")

    def check_address(self, ip: str) -> None:
        """Raise ArtifactError if the address is denied."""
        address = ipaddress.ip_address(ip.partition("%")[0])
        if isinstance(address, ipaddress.IPv6Address) and address.ipv4_mapped is not None:
            address = address.ipv4_mapped
        # Linux connects the unspecified address to loopback.
        loopback = ipaddress.ip_address("127.0.0.1" if address.version == 4 else "::1")
        reached = (address, loopback) if address.is_unspecified else (address,)
        for network in self.denied:
            if any(
                candidate in ipaddress.ip_network(network, strict=False) for candidate in reached
            ):
                raise ArtifactError(
                    f"downloads from {ip} are blocked on this node: artifacts.deny includes {network}"
                )
