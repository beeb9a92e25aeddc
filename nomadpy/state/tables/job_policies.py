"""Writes for admission policies."""

from nomadpy.models.access.job_policy import SentinelPolicy
from nomadpy.runtime.errors import InvalidRequestError, NotFoundError
from nomadpy.state.engine.transaction import Transaction
from nomadpy.state.schema import JOB_POLICIES

MAX_POLICIES = 100


def upsert(tx: Transaction, policy: SentinelPolicy) -> None:
    """Create or replace a policy. Raises InvalidRequestError if there are too many."""
    rows = tx.rows(JOB_POLICIES)
    existing = rows.get(policy.name)
    if existing is None and len(rows) >= MAX_POLICIES:
        raise InvalidRequestError(
            f"there are {MAX_POLICIES} policies, which is the limit: delete one, or join two with &&"
        )
    tx.upsert(JOB_POLICIES, policy.name, policy)


def delete(tx: Transaction, name: str) -> None:
    """Remove a policy. Raises NotFoundError."""
    if tx.delete(JOB_POLICIES, name) is None:
        raise NotFoundError(f'policy "{name}" not found')
