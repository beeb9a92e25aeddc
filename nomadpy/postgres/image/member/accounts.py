"""Create the applications' databases, users and extensions. All functions raise MemberError.

A role has only one password, so each application has two logins that alternate. The second acts as the first.
"""

from __future__ import annotations

import base64
import hashlib
import hmac
import secrets
import time

from .local import MemberError, identifier, literal, sql

_MARK = literal("managed by nomadpy")
_MANAGED = f"shobj_description(oid, 'pg_authid') IS NOT DISTINCT FROM {_MARK}"
_TIMEOUT_S = 300
_SCRAM_ITERATIONS = 4096


def provide(name: str, user: str, password: str) -> None:
    """Make sure that a database and its owner, both called `name`, exist, and that `user` can log in as that owner."""
    owner = sql(f"SELECT pg_get_userbyid(datdba) FROM pg_database WHERE datname = {literal(name)}")
    if owner not in ("", name):
        raise MemberError(f'the database "{name}" belongs to "{owner}". Choose another name')
    for role in dict.fromkeys((name, user)):
        _provide_role(role)
    if not owner:
        quoted = identifier(name)
        sql(f"CREATE DATABASE {quoted} OWNER {quoted} TEMPLATE template0", _TIMEOUT_S)
    make_private(name)
    if user != name:
        _act_as(name, user)
    set_password(user, password)
    _wait_for_replicas()


def make_private(name: str) -> None:
    """Keep other users out of an application's own database."""
    if name != "app":
        sql(f"REVOKE ALL ON DATABASE {identifier(name)} FROM PUBLIC", _TIMEOUT_S)


def set_password(user: str, password: str) -> None:
    """An empty password disables logins over the network."""
    value = literal(_verifier(password)) if password else "NULL"
    sql(f"ALTER ROLE {identifier(user)} PASSWORD {value}", _TIMEOUT_S)


def revoke_all() -> None:
    """Disable the passwords that came with a backup."""
    for user in sql(f"SELECT rolname FROM pg_roles WHERE {_MANAGED}").splitlines():
        set_password(user, "")


def sessions(user: str) -> int:
    """Count a user's connections over the network."""
    condition = f"usename = {literal(user)} AND client_addr IS NOT NULL"
    return int(sql(f"SELECT count(*) FROM pg_stat_activity WHERE {condition}"))


def create_extension(database: str, name: str) -> str:
    """Return the installed version."""
    if not sql(f"SELECT 1 FROM pg_available_extensions WHERE name = {literal(name)}"):
        raise MemberError(
            f'the image has no extension "{name}". Add its Debian package with '
            "`nomadpy postgres update -package PACKAGE`"
        )
    return sql(
        f"SET search_path = public; CREATE EXTENSION IF NOT EXISTS {identifier(name)} CASCADE;"
        f"RESET search_path; SELECT extversion FROM pg_extension WHERE extname = {literal(name)}",
        _TIMEOUT_S,
        database=database,
    )


def _provide_role(role: str) -> None:
    is_managed = sql(f"SELECT {_MANAGED} FROM pg_roles WHERE rolname = {literal(role)}")
    if not is_managed:
        name = identifier(role)
        sql(f"BEGIN; CREATE USER {name}; COMMENT ON ROLE {name} IS {_MARK}; COMMIT", _TIMEOUT_S)
    elif is_managed == "f" and role != "app":
        raise MemberError(
            f'the user "{role}" was not created by nomadpy, so it keeps its password. Choose another name'
        )


def _act_as(owner: str, user: str) -> None:
    """Objects then belong to the owner. Its settings, such as search_path, apply only at login, so they are copied."""
    source, target = (f"{literal(identifier(role))}::regrole" for role in (owner, user))
    sql(
        f"""BEGIN;
        GRANT {identifier(owner)} TO {identifier(user)};
        DELETE FROM pg_db_role_setting WHERE setrole = {target};
        INSERT INTO pg_db_role_setting
            SELECT setdatabase, {target}, setconfig FROM pg_db_role_setting WHERE setrole = {source};
        ALTER ROLE {identifier(user)} SET role = {literal(owner)};
        COMMIT""",
        _TIMEOUT_S,
    )


def _wait_for_replicas() -> None:
    position = literal(sql("SELECT pg_current_wal_flush_lsn()"))
    behind = f"state = 'streaming' AND usename = 'replicator' AND replay_lsn < {position}"
    for _ in range(120):
        if not sql(f"SELECT 1 FROM pg_stat_replication WHERE {behind}"):
            return
        time.sleep(0.5)
    raise MemberError("a replica lags, and would reject the password. Retry once it has caught up")


def _verifier(password: str) -> str:
    """Hash as in RFC 5802, so that no log or statistics view sees the password."""
    salt = secrets.token_bytes(16)
    salted = hashlib.pbkdf2_hmac("sha256", password.encode(), salt, _SCRAM_ITERATIONS)
    stored_key = hashlib.sha256(hmac.digest(salted, b"Client Key", "sha256")).digest()
    parts = (salt, stored_key, hmac.digest(salted, b"Server Key", "sha256"))
    encoded = (base64.b64encode(part).decode() for part in parts)
    return "SCRAM-SHA-256${}:{}${}:{}".format(_SCRAM_ITERATIONS, *encoded)
