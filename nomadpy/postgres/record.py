"""A database's settings and passwords, stored in a variable that its members read. It outlives the job."""

import re
from typing import Any

import msgspec

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import ApiError, CliError
from nomadpy.api_client.routes.lookups import find
from nomadpy.runtime.entropy import SystemEntropy

Row = dict[str, Any]
MAX_MEMBERS = 7
SERVICE_SUFFIXES = ("-replica", "-member", "-monitor")
APP = "app"
"""The default SQL database, and its owner."""
SECOND_LOGIN = "_alt"
"""The suffix of the user that alternates with an owner, so that two passwords can work during a rotation."""
JOB_ID = re.compile(r"[\w-]{1,117}", re.ASCII)
"""The jobs that can have a variable."""


class NotDatabaseError(CliError):
    """The name, or the variable at its path, cannot belong to a database."""


def _password() -> str:
    return SystemEntropy().token_bytes(24).hex()


class Login(msgspec.Struct, frozen=True):
    """A user, by default with a new password."""

    user: str
    password: str = msgspec.field(default_factory=_password)


class Account(msgspec.Struct, frozen=True):
    """The login for one SQL database. previous: the one that still works until a rotation is finished."""

    login: Login
    previous: Login | None = None


class Database(msgspec.Struct, kw_only=True):
    """id: names its volumes, KV keys and backups, so that a later database with the same name shares none of them.

    state: `creating` until it has had a primary, then `ready`, and `deleting` once its data is being deleted.
    retired_nodes: nodes whose volumes must not be used. That and `allow_from` are separated by spaces.
    restore_backup: where a database that takes no backups is restored from. history: see `former_ids`.
    packages: Debian packages for its image, separated by spaces. accounts: see `accounts_by_name`.
    built_image: the revision of the members' code, and the image that was last built from it.
    index: the variable's modify index.
    """

    name: str
    namespace: str
    id: str
    index: int = 0
    state: str = "creating"
    members: int = 0
    replication: str = "sync"
    image: str = ""
    built_image: str = ""
    base_image: str = ""
    packages: str = ""
    cpu: int = 250
    memory_mb: int = 1024
    node_pool: str = ""
    retired_nodes: str = ""
    allow_from: str = ""
    backup: str = ""
    backup_revision: str = "0"
    backup_passphrase: str = ""
    retention_days: int = 14
    s3_endpoint: str = ""
    s3_region: str = ""
    s3_key: str = ""
    s3_secret: str = ""
    s3_ca: str = ""
    restore_source: str = ""
    restore_time: str = ""
    restore_backup: str = ""
    history: str = ""
    accounts: str = ""
    tls_ca: str = ""
    tls_certificate: str = ""
    tls_key: str = ""
    postgres_password: str = msgspec.field(default_factory=_password)
    replicator_password: str = msgspec.field(default_factory=_password)
    app_password: str = msgspec.field(default_factory=_password)
    api_password: str = msgspec.field(default_factory=_password)

    @property
    def backup_volume(self) -> str:
        """The host volume that holds its backups, or ""."""
        kind, _, name = self.backup.partition(":")
        return name if kind == "volume" else ""

    @property
    def former_ids(self) -> dict[str, int]:
        """The IDs that it had before each restore in place, oldest first, with the time at which each was replaced."""
        return {name: int(end_ns) for name, end_ns in re.findall(r"(\S+)@(\d{1,20})", self.history)}

    @property
    def attached_jobs(self) -> list[str]:
        """The jobs in its namespace that may connect."""
        pairs = (entry.partition("/")[::2] for entry in self.allow_from.split())
        return [job for scope, job in pairs if scope == self.namespace and JOB_ID.fullmatch(job)]

    @property
    def accounts_by_name(self) -> dict[str, Account]:
        """The logins for its SQL databases."""
        return {APP: Account(Login(APP, self.app_password))} | self._stored_accounts()

    def set_account(self, name: str, account: Account) -> None:
        """Add or replace a login."""
        self.accounts = msgspec.json.encode(self._stored_accounts() | {name: account}).decode()
        if name == APP:
            # A restore applies this, and must not revive a revoked password.
            logins = filter(None, (account.login, account.previous))
            self.app_password = next((row.password for row in logins if row.user == APP), "")

    def _stored_accounts(self) -> dict[str, Account]:
        return msgspec.json.decode(self.accounts or "{}", type=dict[str, Account])

    def address(self, *, replica: bool = False) -> str:
        """Return HOST:PORT in the cluster network."""
        return f"{self.name}{'-replica' if replica else ''}.{self.namespace}.virtual.nomad:5432"

    def url(self, *, replica: bool = False, account: str = APP, options: str = "") -> str:
        """Return the connection URL for applications, which includes the password."""
        login, address = self.accounts_by_name[account].login, self.address(replica=replica)
        return f"postgresql://{login.user}:{login.password}@{address}/{account}?{options}".rstrip(
            "?"
        )


def new(name: str, namespace: str) -> Database:
    """Return an unsaved database."""
    return Database(name=name, namespace=namespace, id=f"{name}-{SystemEntropy().uuid()[:8]}")


def route(name: str) -> str:
    """Return the API path of a database's variable. Raises CliError for an invalid name."""
    if not re.fullmatch(r"[a-z]([a-z0-9-]{0,38}[a-z0-9])?", name) or name.endswith(
        SERVICE_SUFFIXES
    ):
        raise NotDatabaseError(
            f"Invalid database name {name!r}. Use up to 40 lowercase letters, digits and inner hyphens, "
            f"starting with a letter and not ending in {', '.join(SERVICE_SUFFIXES)}."
        )
    return f"/v1/var/nomad/jobs/{name}/postgres"


def load(client: Client, name: str) -> Database | None:
    """Return the stored database, if there is one."""
    if (stored := find(client, route(name))) is None:
        return None
    location = {"name": name, "namespace": stored["Namespace"], "index": stored["ModifyIndex"]}
    try:
        return msgspec.convert(stored["Items"] | location, Database, strict=False)
    except msgspec.ValidationError as error:
        raise NotDatabaseError(
            f'The variable "{stored["Path"]}" does not describe a database ({error}). Choose another name.'
        ) from error


def save(client: Client, database: Database) -> None:
    """Store the database unless someone else has changed it."""
    path = route(database.name)
    # Items that a newer version added are kept.
    items = (find(client, path) or {}).get("Items", {})
    items |= {key: str(value) for key, value in msgspec.structs.asdict(database).items()}
    del items["index"]
    database.index = put_variable(client, path, items, database.index)


def put_variable(client: Client, path: str, items: dict[str, str], index: int) -> int:
    """Write with check-and-set, or delete the variable if it has no items. Returns the new index."""
    try:
        if not items:
            client.delete(path, {"cas": index}, doing="deleting variable")
            return 0
        stored = client.put(path, {"Items": items}, {"cas": index}, doing="storing variable")
    except ApiError as error:
        if error.code == 409:
            # The response contains the items.
            raise CliError("Another command changed the same variable. Retry.") from None
        raise
    return int(stored["ModifyIndex"])
