"""The state of admission policies."""

from nomadpy.fsm.commands.base import Command
from nomadpy.models.access.job_policy import SentinelPolicy
from nomadpy.runtime.errors import InvalidRequestError, NotFoundError
from nomadpy.state.engine.modules import StateModule
from nomadpy.state.engine.ordered import Span
from nomadpy.state.engine.table import TableSpec, prefixed
from nomadpy.state.engine.transaction import Transaction
from nomadpy.state.reads import Reads

MAX_POLICIES = 100


JOB_POLICIES: TableSpec[str, SentinelPolicy] = TableSpec(
    "job_policies", key_type=str, row_type=SentinelPolicy, first_index=1
)


class JobPolicyUpsert(Command, frozen=True, kw_only=True, omit_defaults=True, tag=75):
    """Create or update an admission policy."""

    policy: SentinelPolicy


class JobPolicyDelete(Command, frozen=True, kw_only=True, omit_defaults=True, tag=76):
    """Delete an admission policy."""

    name: str


def policies_by_prefix(reads: Reads, prefix: str = "") -> Span[SentinelPolicy]:
    """Return the admission policies, by name."""
    return prefixed(reads.rows(JOB_POLICIES), prefix)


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


def apply_job_policy_upsert(tx: Transaction, c: JobPolicyUpsert) -> None:
    upsert(tx, c.policy)


def apply_job_policy_delete(tx: Transaction, c: JobPolicyDelete) -> None:
    delete(tx, c.name)


STATE = StateModule(
    tables=(JOB_POLICIES,),
    handlers=(
        apply_job_policy_upsert,
        apply_job_policy_delete,
    ),
)
