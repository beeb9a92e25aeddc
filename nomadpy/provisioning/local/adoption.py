"""Take over a configuration directory that was written for Nomad.

The existing files are never modified. One generated file that sorts last adds TLS and ACLs. Nomad's data directory is
reused only if it holds no Nomad state: the formats differ, and Nomad needs its files for a rollback.
"""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

from nomadpy.api_client.errors import CliError
from nomadpy.config.cluster_defaults import quoted
from nomadpy.config.load import read_paths, unused_settings
from nomadpy.config.read import ParsedSettings
from nomadpy.provisioning.local.machine import CONFIG, GENERATED, Machine, configuration
from nomadpy.provisioning.local.plan import Plan
from nomadpy.provisioning.progress import Progress
from nomadpy.runtime.errors import ConfigError
from nomadpy.runtime.files.presence import exists, is_dir, is_file

_NOMAD_STATE = ("server/raft/raft.db", "server/raft/wal", "client/state.db", "client/client-id")
_SEPARATE_STATE = {
    "server.data_dir": ("raft/raft.db", "raft/wal", "server/raft/raft.db"),
    "client.state_dir": ("state.db", "client-id"),
    "client.alloc_dir": ("*/alloc",),
}
"""Settings that move state out of data_dir, with the patterns that show that Nomad has used the directory."""


def adopt(requested: Machine, *, own_data_dir: bool, own_region: bool, founding: bool) -> Machine:
    """Return the machine that the files in `requested.config_dir` describe. Roles that flags request are added.

    own_data_dir, own_region: the flag or the join token chose it. founding: for `cluster init`. Raises CliError.
    """
    directory = requested.config_dir
    if not is_dir(directory):
        raise CliError(
            f"Cannot adopt {directory}: it is not a directory. Pass the directory that holds the agent's .hcl or .json files."
        )
    generated = directory / CONFIG
    if is_file(generated) and generated.read_bytes().startswith(GENERATED.encode()):
        return requested
    machine = requested._replace(adopted=True)
    existing = _settings(machine)
    if not existing.origins:
        raise CliError(f"Cannot adopt {directory}: it has no settings in .hcl or .json files.")
    region = _value(existing, "region") or "global"
    if own_region and region != machine.region and "region" in existing.origins:
        raise CliError(
            f'{existing.origins["region"]}: region is "{region}", but the cluster\'s region is "{machine.region}".'
        )
    machine = machine._replace(
        server=machine.server or bool(_value(existing, "server.enabled")),
        client=machine.client or bool(_value(existing, "client.enabled")),
        region=machine.region if own_region else region,
    )
    if exists(machine.config_file):
        return machine
    _check_conflicts(machine, existing, founding=founding)
    data_dir = Path(_value(existing, "data_dir") or "")
    if not own_data_dir and data_dir.is_absolute() and not _contains(data_dir, _NOMAD_STATE):
        return machine._replace(data_dir=data_dir)
    if _contains(machine.data_dir, _NOMAD_STATE):
        raise CliError(
            f"{machine.data_dir} holds Nomad's state, which nomadpy cannot read. Choose another directory with -data-dir."
        )
    return machine


def describe_adoption(plan: Plan, progress: Progress) -> None:
    """Report each of the operator's settings that is overridden or has no effect."""
    machine = plan.machine
    if not (machine.adopted and plan.is_new):
        return
    progress.report(
        f"Adopting {machine.config_dir}. Your files stay as they are. {machine.config_file.name} turns on TLS and ACLs,\n"
        f"and {machine.defaults_file.name} holds the cluster's security defaults."
    )
    existing = _settings(machine)
    generated = read_paths(
        [str(machine.config_file)], {machine.config_file: configuration(machine)}
    )
    for path, value in _leaves(generated.settings):
        if (before := _value(existing, path)) not in (None, value):
            origin = existing.origins.get(path, machine.config_dir)
            progress.report(f"  {origin}: {path} = {quoted(before)} becomes {quoted(value)}")
    for setting in unused_settings(plan.config):
        progress.report(f"  No effect: {setting}")


def _check_conflicts(machine: Machine, existing: ParsedSettings, *, founding: bool) -> None:
    for path, patterns in _SEPARATE_STATE.items():
        if (directory := _value(existing, path)) and _contains(Path(directory), patterns):
            raise CliError(
                f"{existing.origins[path]}: {path} is {directory}, which holds Nomad's state. "
                "Stop Nomad and rename that directory, or change the setting."
            )
    if machine.server and not founding and _value(existing, "server.bootstrap_expect") == 1:
        raise CliError(
            f"{existing.origins['server.bootstrap_expect']}: with bootstrap_expect = 1 this server could start a cluster of its own. "
            f"Comment it out to join, or run `nomadpy cluster init -adopt {machine.config_dir}`."
        )
    if founding and exists(machine.admin_file) and not exists(machine.first_start):
        raise CliError(f"{machine.admin_file} would be overwritten. Rename it first.")


def _settings(machine: Machine) -> ParsedSettings:
    """Return what the operator's own files set."""
    generated = (machine.config_file, machine.first_start, machine.defaults_file)
    try:
        return read_paths([str(machine.config_dir)], dict.fromkeys(generated, ""))
    except ConfigError as error:
        raise CliError(f"Cannot adopt {machine.config_dir}: {error.message}") from error


def _value(parsed: ParsedSettings, path: str) -> Any:
    value: Any = parsed.settings
    for name in path.split("."):
        value = value.get(name) if isinstance(value, dict) else None
    return value


def _leaves(settings: dict[str, Any], prefix: str = "") -> Iterator[tuple[str, Any]]:
    for name, value in settings.items():
        if isinstance(value, dict):
            yield from _leaves(value, f"{prefix}{name}.")
        else:
            yield f"{prefix}{name}", value


def _contains(directory: Path, patterns: tuple[str, ...]) -> bool:
    return any(any(directory.glob(pattern)) for pattern in patterns)
