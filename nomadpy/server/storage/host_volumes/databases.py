"""Find the volumes of `nomadpy postgres`, which pgBackRest backs up instead of a volume's schedule."""

from nomadpy.models.nodes.host_volume import Database, HostVolume
from nomadpy.pki.keyring import Keyring
from nomadpy.runtime.errors import ConfigError, CorruptionError
from nomadpy.state.engine.snapshot import Snapshot


def database_of(keyring: Keyring, state: Snapshot, volume: HostVolume) -> Database | None:
    """Return the database that owns a volume."""
    items = database_settings(keyring, state, volume)
    return Database(volume.name.rpartition("-")[0], bool(items.get("backup"))) if items else None


def database_settings(
    keyring: Keyring, state: Snapshot, volume: HostVolume
) -> dict[str, str] | None:
    """Read the variable that `nomadpy/postgres/record.py` writes. Its `id`, NAME-SUFFIX, names the volumes."""
    items = settings_for(keyring, state, volume.namespace, volume.name)
    return items if items and items.get("id") == volume.name else None


def is_superseded(keyring: Keyring, state: Snapshot, volume: HostVolume) -> bool:
    """Whether it holds a database's data from before a restore. That data keeps the backups that it had."""
    history = (settings_for(keyring, state, volume.namespace, volume.name) or {}).get("history", "")
    return any(entry.startswith(f"{volume.name}@") for entry in history.split())


def settings_for(
    keyring: Keyring, state: Snapshot, namespace: str, database_id: str
) -> dict[str, str] | None:
    """Read the variable of the database that has or had an ID."""
    name = database_id.rpartition("-")[0]
    variable = state.variable(namespace, f"nomad/jobs/{name}/postgres")
    if variable is None or (root := state.root_key(variable.sealed.key_id)) is None:
        return None
    try:
        items = keyring.decrypt(keyring.open(root), namespace, variable.path, variable.sealed)
    except ConfigError, CorruptionError:
        return None
    return dict(items)
