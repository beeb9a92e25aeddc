"""Merge files and flags into one configuration.

Later sources win: built-in defaults, -dev, files in the order given (sorted by name within a
directory), then flags.
"""

import copy
import os
import posixpath
import re
import socket
import tempfile
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import msgspec

from nomadpy.config.cluster_defaults import relax_for_development
from nomadpy.config.flags import read_flags
from nomadpy.config.interfaces import network_interfaces
from nomadpy.config.model import Config
from nomadpy.config.read import ParsedSettings, read_settings
from nomadpy.config.unused import unused_settings
from nomadpy.config.validation import check, check_tls
from nomadpy.hcl.config_parser import read_either
from nomadpy.hcl.diagnostics import HclError
from nomadpy.hcl.text_files import read_text
from nomadpy.runtime.errors import ConfigError
from nomadpy.runtime.files.presence import exists, is_file

__all__ = ["check_tls", "load", "load_text", "network_interfaces", "read_paths", "unused_settings"]

MAX_FILE_BYTES = 4 << 20

_DEFAULT_INTERFACE = re.compile(r"\{\{\s*GetDefaultInterfaces\b.*attr\s+[\"`]name[\"`]\s*\}\}")
"""A go-sockaddr template that names the interface with the default route, which is also the default."""

DEV: dict[str, Any] = {
    "bind_addr": "127.0.0.1",
    "log_level": "DEBUG",
    "enable_debug": True,
    "disable_update_check": True,
    "disable_anonymous_signature": True,
    "server": {"enabled": True, "bootstrap_expect": 1},
    "client": {
        "enabled": True,
        "gc_interval": 10 * 60 * 1_000_000_000,
        "gc_disk_usage_threshold": 99.0,
        "gc_inode_usage_threshold": 99.0,
        "pressure": {"disk": 0.0, "memory": 0.0},
    },
    "telemetry": {
        "prometheus_metrics": True,
        "publish_allocation_metrics": True,
        "publish_node_metrics": True,
    },
    "plugin": {
        "docker": {"config": {"volumes": {"enabled": True}}},
        "raw_exec": {"config": {"enabled": True}},
    },
}
"""What -dev sets before any file."""


def load(
    paths: Sequence[str],
    flags: Mapping[str, Any],
    dev: bool = False,
    *,
    planned: Mapping[Path, str] | None = None,
) -> Config:
    """Return the validated configuration.

    `paths` are files (JSON if `.json`, otherwise HCL) and directories. See flags.py for
    `flags`, and `read_paths` for `planned`. Raises ConfigError with the file, line and fix.
    """
    parsed = _base(dev)
    parsed.merge(read_paths(paths, planned))
    if dev:
        _preserve_dev_settings(parsed)
    parsed.merge(read_flags(flags))
    sources = tuple(map(os.path.abspath, paths))
    return msgspec.structs.replace(_finish(parsed, dev=dev), sources=sources)


def read_paths(paths: Sequence[str], planned: Mapping[Path, str] | None = None) -> ParsedSettings:
    """Return what the files set, without defaults or consistency checks. Raises ConfigError.

    planned: the contents of files to read as if they were already written.
    """
    parsed, planned = ParsedSettings(), planned or {}
    for path in paths:
        unwritten = {file for file in planned if Path(path) in (file, file.parent)}
        written = _files(path) if not unwritten or exists(path) else []
        for file in sorted({*written, *unwritten}, key=lambda entry: entry.name):
            parsed.merge(_parse(planned[file], str(file)) if file in planned else _read(file))
    return parsed


def load_text(
    text: str,
    *,
    name: str = "config.hcl",
    flags: Mapping[str, Any] | None = None,
    dev: bool = False,
) -> Config:
    """Load and validate a configuration from text, for tests and for `config validate` on stdin."""
    parsed = _base(dev)
    parsed.merge(_parse(text, name))
    if dev:
        _preserve_dev_settings(parsed)
    parsed.merge(read_flags(flags or {}))
    return _finish(parsed, dev=dev)


def _base(dev: bool) -> ParsedSettings:
    parsed = ParsedSettings()
    if dev:
        parsed.merge(ParsedSettings(copy.deepcopy(DEV), {}))
        parsed.settings["client"]["network_interface"] = _loopback()
        parsed.origins = dict.fromkeys(
            ("bind_addr", "server.enabled", "client.enabled", "server.bootstrap_expect"), "-dev"
        )
    return parsed


def _preserve_dev_settings(parsed: ParsedSettings) -> None:
    """As in Nomad, false or zero in a file does not disable what -dev enables.

    Driver settings are the exception, because a plugin's `config` block replaces the default
    entirely.
    """
    switched_on = {name: value for name, value in DEV.items() if name != "plugin"}
    for name, value in switched_on.items():
        blocks = value.items() if isinstance(value, dict) else [("", value)]
        for inner, on in blocks:
            holder = parsed.settings[name] if inner else parsed.settings
            if not holder[inner or name]:
                holder[inner or name] = on
                parsed.origins[f"{name}.{inner}" if inner else name] = "-dev"


def _loopback() -> str:
    for name, addresses in network_interfaces().items():
        if "127.0.0.1" in addresses:
            return name
    return ""


def _files(path: str) -> list[Path]:
    """Return the path itself, or the files directly inside a directory, sorted by name."""
    location = Path(path)
    if not exists(location):
        raise ConfigError(f"configuration file or directory {path!r} does not exist")
    if not location.is_dir():
        return [location]
    return [
        entry
        for entry in sorted(location.iterdir(), key=lambda entry: entry.name)
        if entry.suffix in (".hcl", ".json") and is_file(entry) and not _temporary(entry.name)
    ]


def _temporary(name: str) -> bool:
    """Whether this is an editor's temporary file."""
    return (
        name.startswith((".", "#"))
        or name.endswith("~")
        or (name.startswith("#") and name.endswith("#"))
    )


def _read(file: Path) -> ParsedSettings:
    try:
        if file.stat().st_size > MAX_FILE_BYTES:
            raise ConfigError(
                f"{file}: too large for a configuration file (the limit is {MAX_FILE_BYTES >> 20} "
                "MiB)"
            )
        text = read_text(file.read_bytes())
    except OSError as cause:
        raise ConfigError(f"cannot read {file}: {cause.strerror}") from cause
    except ValueError as problem:
        raise ConfigError(f"{file}: {problem}") from problem
    return _parse(text, str(file))


def _parse(text: str, name: str) -> ParsedSettings:
    try:
        return read_settings(read_either(text, name=name))
    except HclError as problem:
        raise ConfigError(problem.message) from problem


def _finish(parsed: ParsedSettings, *, dev: bool) -> Config:
    if dev:
        relax_for_development(parsed.settings)
    try:
        config = msgspec.convert(parsed.settings, Config)
    except msgspec.ValidationError as problem:
        raise ConfigError(f"the configuration is invalid: {problem}") from problem
    config = msgspec.structs.replace(config, dev_mode=dev, origins=parsed.origins)
    check(config)
    return _complete(config)


def _complete(config: Config) -> Config:
    """Fill in the defaults that depend on the host or on other settings."""
    data_dir = config.data_dir
    if config.dev_mode and not data_dir:
        data_dir = tempfile.mkdtemp(prefix="nomadpy-dev-")
    data_dir = posixpath.normpath(data_dir) if data_dir else ""
    client = config.client
    subdirs = {
        "state_dir": "client",
        "alloc_dir": "alloc",
        "alloc_mounts_dir": "alloc_mounts",
        "host_volumes_dir": "host_volumes",
        "host_volume_plugin_dir": "host_volume_plugins",
    }
    directories = {
        name: getattr(client, name) or posixpath.join(data_dir, subdir)
        for name, subdir in subdirs.items()
    }
    if _DEFAULT_INTERFACE.fullmatch(client.network_interface):
        client = msgspec.structs.replace(client, network_interface="")
    server = msgspec.structs.replace(
        config.server,
        authoritative_region=config.server.authoritative_region or config.region,
        num_schedulers=config.server.num_schedulers or os.cpu_count() or 1,
        data_dir=config.server.data_dir or posixpath.join(data_dir, "server"),
        server_join=_join(
            config.server.server_join, config.server.start_join, config.server.retry_join
        ),
    )
    return msgspec.structs.replace(
        config,
        name=config.name or socket.gethostname(),
        data_dir=data_dir,
        plugin_dir=config.plugin_dir or posixpath.join(data_dir, "plugins"),
        client=msgspec.structs.replace(client, **directories),
        server=server,
    )


def _join(join: Any, start: list[str], retry: list[str]) -> Any:
    """Merge the older join settings into server_join."""
    return msgspec.structs.replace(
        join,
        start_join=[
            *join.start_join,
            *(address for address in start if address not in join.start_join),
        ],
        retry_join=[
            *join.retry_join,
            *(address for address in retry if address not in join.retry_join),
        ],
    )
