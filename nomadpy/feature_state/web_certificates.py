"""The state of ingress certificates."""

from collections.abc import Iterable
from operator import attrgetter

from msgspec.structs import replace

from nomadpy.fsm.commands.base import Command
from nomadpy.models.network.certificates import CertificateKey, StoredCertificate
from nomadpy.runtime.errors import ConflictError, InvalidRequestError
from nomadpy.state.engine.modules import Hooks, StateModule
from nomadpy.state.engine.table import TableSpec, select
from nomadpy.state.engine.transaction import Transaction
from nomadpy.state.tables.future_times import (
    WEEK,
)
from nomadpy.state.tables.operator import retire_rekeyed

MAX_UPLOADED = 500
"""Per namespace."""


WEB_CERTIFICATES: TableSpec[CertificateKey, StoredCertificate] = TableSpec(
    "web_certificates",
    key_type=CertificateKey,
    row_type=StoredCertificate,
    indexes={
        "namespace": attrgetter("namespace"),
        "uploaded": lambda row: row.namespace if row.kind == "uploaded" else None,
        "failing": lambda row: row.namespace if row.error and row.jobs else None,
        "root_key": lambda row: row.sealed and row.sealed.key_id,
    },
)


class WebCertificatesWrite(Command, frozen=True, kw_only=True, omit_defaults=True, tag=101):
    """Delete and store certificates. Nothing is written if a row has changed since its `modify_index`."""

    rows: list[StoredCertificate] = []
    deleted: list[CertificateKey] = []


def write(
    tx: Transaction, rows: Iterable[StoredCertificate], deleted: Iterable[CertificateKey]
) -> None:
    """Delete and store rows. Raises ConflictError if one has changed since its `modify_index`, which is 0 for a new row."""
    for key in deleted:
        tx.delete(WEB_CERTIFICATES, key)
    for row in rows:
        before = tx.rows(WEB_CERTIFICATES).get(row.key)
        if row.modify_index != (before.modify_index if before else 0):
            raise ConflictError(f'certificate "{row.name}" was changed at the same time; try again')
        if row.sealed is not None and (before is None or row.sealed != before.sealed):
            active = tx.active_root_key()
            if active is None or active.key_id != row.sealed.key_id:
                raise ConflictError("the root key was rotated at the same time; try again")
        if before is None:
            _check_new(tx, row)
        tx.upsert(WEB_CERTIFICATES, row.key, row)
    retire_rekeyed(tx)


def delete_namespace(tx: Transaction, namespace: str) -> None:
    """Delete a namespace's certificates, so that a later namespace of the same name does not inherit them."""
    for row in select(tx.rows(WEB_CERTIFICATES), "namespace", namespace):
        tx.delete(WEB_CERTIFICATES, row.key)


def _check_new(tx: Transaction, row: StoredCertificate) -> None:
    if row.kind != "account" and tx.namespace(row.namespace) is None:
        raise InvalidRequestError(f'namespace "{row.namespace}" does not exist')
    uploaded = tx.rows(WEB_CERTIFICATES).count("uploaded", row.namespace)
    if row.kind == "uploaded" and uploaded >= MAX_UPLOADED:
        raise InvalidRequestError(
            f"a namespace can have at most {MAX_UPLOADED} uploaded certificates; delete one first"
        )


def apply_web_certificates_write(tx: Transaction, c: WebCertificatesWrite) -> None:
    write(tx, c.rows, c.deleted)


def _certificate_retry(row: StoredCertificate, now_ns: int) -> StoredCertificate:
    longest_ns = WEEK if row.is_rate_limited else WEEK // 7
    return replace(row, retry_ns=now_ns) if row.retry_ns > now_ns + longest_ns else row


STATE = StateModule(
    tables=(WEB_CERTIFICATES,),
    handlers=(apply_web_certificates_write,),
    time_rules={
        WEB_CERTIFICATES: _certificate_retry,
    },
    hooks=Hooks(on_namespace_delete=(delete_namespace,)),
)
