"""Create, store and derive the backup policy's secrets."""

import hmac
import ipaddress
import re
from datetime import UTC, datetime

import msgspec
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from nomadpy.backups import layout
from nomadpy.backups.keys import first_keys
from nomadpy.config.integrations import cluster_settings as settings
from nomadpy.fsm.commands import ClusterSettingsWrite
from nomadpy.models.access.namespace import Namespace
from nomadpy.models.cluster.backups import (
    SIGNED_ACCESS_FORMAT,
    ClusterBackupPolicy,
    EarlierRepository,
    EncryptionKeys,
    Storage,
)
from nomadpy.models.cluster.settings import ClientSettings, StoredSetting
from nomadpy.runtime.entropy import Entropy
from nomadpy.runtime.errors import NotFoundError
from nomadpy.server.cluster.cluster_settings.store import SettingsStore
from nomadpy.server.storage.backup_policy import (
    KEYS_WITHHELD,
    SECRETS,
    are_keys_withheld,
    policy_row,
)
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.schema import CLUSTER_SETTINGS
from nomadpy.state.tables.cluster_settings import settings_index

NOT_ENABLED = "cluster backups are not enabled; run `nomadpy backup enable s3://BUCKET/PREFIX`"
_IDENTITY = (settings.REPOSITORY, settings.PASSWORD)


class Secrets(msgspec.Struct, frozen=True, kw_only=True):
    """The relay's certificate exists only because pgBackRest requires TLS, even on a loopback address."""

    storage: Storage
    keys: EncryptionKeys
    relay_certificate: str
    relay_key: str

    def __repr__(self) -> str:
        """Omit the secrets."""
        return "Secrets(...)"

    def row(self, store: SettingsStore) -> StoredSetting:
        """Return the encrypted row."""
        sealed = store.encrypt(SECRETS, msgspec.json.encode(self).decode())
        return StoredSetting(name=SECRETS, value=settings.REDACTED, sealed=sealed)

    def volume_settings(self) -> dict[str, str]:
        """Return the `volume_backups` settings that send volumes and images to this destination."""
        return layout.volume_settings(self.storage, self.keys.password, self.keys.id)

    def earlier_volume_repositories(self) -> list[EarlierRepository]:
        """Return the restic locations from before each key rotation, newest first."""
        return [
            EarlierRepository(
                url=layout.restic_repository(self.storage, keys.id), password=keys.password
            )
            for keys in self.keys.earlier
        ]

    def earlier_database_repositories(self, namespace: Namespace) -> list[EarlierRepository]:
        """Return a namespace's pgBackRest repositories from before each key rotation, newest first."""
        earlier = (msgspec.structs.replace(self, keys=keys) for keys in self.keys.earlier)
        return [
            EarlierRepository(
                url=secrets.database_url(namespace), password=secrets.database_passphrase(namespace)
            )
            for secrets in earlier
        ]

    def database_url(self, namespace: Namespace) -> str:
        """Return the location of a namespace's pgBackRest repository."""
        directory = layout.for_keys(layout.POSTGRES, self.keys.id)
        return f"{self.storage.url}/{directory}/{_repository_name(namespace)}"

    def database_passphrase(self, namespace: Namespace) -> str:
        """Return that repository's passphrase, which reveals nothing about any other."""
        name = f"{layout.POSTGRES}/{_repository_name(namespace)}"
        return hmac.digest(self.keys.password.encode(), name.encode(), "sha256").hex()

    def database_repositories(self, namespace: Namespace) -> str:
        """Return a regular expression for the key prefixes that a namespace may use, without a trailing slash."""
        # A database keeps archiving with the earlier keys until its settings change, or its disk would fill up.
        names = (layout.for_keys(layout.POSTGRES, keys.id) for keys in self.keys.generations)
        directories = "|".join(re.escape(layout.directory(self.storage, name)) for name in names)
        prefix = f"(?:{directories}){re.escape(_repository_name(namespace))}"
        return prefix + ("" if namespace.history_start else r"(?:\.\d+)?")


def _repository_name(namespace: Namespace) -> str:
    """A namespace cannot reach the backups of an earlier one with its name, unless it has adopted that history."""
    return (
        f"{namespace.name}.{namespace.history_start}" if namespace.history_start else namespace.name
    )


def load_secrets(store: SettingsStore, state: Snapshot) -> Secrets:
    """Raises NotFoundError if backups were never enabled."""
    if (row := state.rows(CLUSTER_SETTINGS).get(SECRETS)) is None:
        raise NotFoundError(NOT_ENABLED)
    return msgspec.json.decode(store.value(state, row), type=Secrets)


def for_clients(store: SettingsStore, state: Snapshot, general: ClientSettings) -> ClientSettings:
    """Complete the clients' settings, unless the operator has chosen another repository for them."""
    if state.rows(CLUSTER_SETTINGS).get(SECRETS) is None:
        return general
    secrets = load_secrets(store, state)
    own = secrets.volume_settings()
    if any(general.values.get(name) != own[name] for name in _IDENTITY):
        return general
    if are_keys_withheld(state):
        return msgspec.structs.replace(general, values={}, storage=secrets.storage.without_key())
    earlier = secrets.earlier_volume_repositories()
    return msgspec.structs.replace(general, earlier_repositories=earlier)


def withholds_key(state: Snapshot) -> bool:
    """Whether a policy that is stored now gives clients no key. StorageKeeper changes that for a policy from before 0.6."""
    is_new = state.rows(CLUSTER_SETTINGS).get(SECRETS) is None
    return are_keys_withheld(state) or (is_new and state.log_format() >= SIGNED_ACCESS_FORMAT)


def settings_write(
    store: SettingsStore,
    state: Snapshot,
    policy: ClusterBackupPolicy,
    previous: Secrets | None,
    secrets: Secrets,
) -> ClusterSettingsWrite:
    """Return the command that stores a policy with its secrets, and points clients at its repository."""
    current = store.section(state, "volume_backups.")
    wanted = secrets.volume_settings()
    # A repository that the operator chose keeps its location and password.
    ours = previous.volume_settings() if previous else {}
    if current and any(current.get(name) != ours.get(name) for name in _IDENTITY):
        wanted = current
    policy = msgspec.structs.replace(policy, keys_id=secrets.keys.id)
    if wanted != current:
        policy = msgspec.structs.replace(policy, stale_index=settings_index(state))
    rows = [store.row(name, value) for name, value in wanted.items()]
    if withholds_key(state):
        rows.append(KEYS_WITHHELD)
    return ClusterSettingsWrite(
        rows=[policy_row(policy), secrets.row(store), *rows],
        deleted=[name for name in current if name not in wanted],
        cas=settings_index(state),
    )


def new_secrets(storage: Storage, keys: EncryptionKeys | None, entropy: Entropy) -> Secrets:
    """Generate whatever is not given."""
    key, host = ec.generate_private_key(ec.SECP256R1()), "127.0.0.1"
    name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, host)])
    # Older versions of pgBackRest compare only DNS names.
    names = [x509.IPAddress(ipaddress.ip_address(host)), x509.DNSName(host)]
    certificate = (
        x509.CertificateBuilder(name, name, key.public_key(), x509.random_serial_number())
        .not_valid_before(datetime(2000, 1, 1, tzinfo=UTC))
        .not_valid_after(datetime(9999, 12, 31, tzinfo=UTC))
        .add_extension(x509.SubjectAlternativeName(names), critical=False)
        .sign(key, hashes.SHA256())
    )
    pem, form = serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8
    return Secrets(
        storage=storage,
        keys=keys or first_keys(entropy),
        relay_certificate=certificate.public_bytes(pem).decode(),
        relay_key=key.private_bytes(pem, form, serialization.NoEncryption()).decode(),
    )
