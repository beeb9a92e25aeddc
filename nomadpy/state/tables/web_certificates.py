"""Writes for ingress certificates."""

from collections.abc import Iterable

from nomadpy.models.network.certificates import CertificateKey, StoredCertificate
from nomadpy.runtime.errors import ConflictError, InvalidRequestError
from nomadpy.state import schema
from nomadpy.state.engine.table import select
from nomadpy.state.engine.transaction import Transaction
from nomadpy.state.tables.operator import retire_rekeyed

MAX_UPLOADED = 500
"""Per namespace."""


def write(
    tx: Transaction, rows: Iterable[StoredCertificate], deleted: Iterable[CertificateKey]
) -> None:
    """Delete and store rows. Raises ConflictError if one has changed since its `modify_index`, which is 0 for a new row."""
    for key in deleted:
        tx.delete(schema.WEB_CERTIFICATES, key)
    for row in rows:
        before = tx.rows(schema.WEB_CERTIFICATES).get(row.key)
        if row.modify_index != (before.modify_index if before else 0):
            raise ConflictError(f'certificate "{row.name}" was changed at the same time; try again')
        if row.sealed is not None and (before is None or row.sealed != before.sealed):
            active = tx.active_root_key()
            if active is None or active.key_id != row.sealed.key_id:
                raise ConflictError("the root key was rotated at the same time; try again")
        if before is None:
            _check_new(tx, row)
        tx.upsert(schema.WEB_CERTIFICATES, row.key, row)
    retire_rekeyed(tx)


def delete_namespace(tx: Transaction, namespace: str) -> None:
    """Delete a namespace's certificates, so that a later namespace of the same name does not inherit them."""
    for row in select(tx.rows(schema.WEB_CERTIFICATES), "namespace", namespace):
        tx.delete(schema.WEB_CERTIFICATES, row.key)


def _check_new(tx: Transaction, row: StoredCertificate) -> None:
    if row.kind != "account" and tx.namespace(row.namespace) is None:
        raise InvalidRequestError(f'namespace "{row.namespace}" does not exist')
    uploaded = tx.rows(schema.WEB_CERTIFICATES).count("uploaded", row.namespace)
    if row.kind == "uploaded" and uploaded >= MAX_UPLOADED:
        raise InvalidRequestError(
            f"a namespace can have at most {MAX_UPLOADED} uploaded certificates; delete one first"
        )
