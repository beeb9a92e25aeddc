"""Commands for evaluations, plans and allocations."""

from nomadpy.fsm.commands.base import Command
from nomadpy.fsm.packing import PackedPlan
from nomadpy.models.allocations.allocation import Allocation, DesiredTransition
from nomadpy.models.allocations.lease import Lease
from nomadpy.models.scheduling.evaluation import Evaluation
from nomadpy.models.scheduling.plan import Plan


class EvalUpsert(Command, frozen=True, kw_only=True, omit_defaults=True, tag=11):
    """Insert or update evaluations."""

    evals: list[Evaluation]


class EvalDelete(Command, frozen=True, kw_only=True, omit_defaults=True, tag=12):
    """Remove collected evaluations and allocations."""

    eval_ids: list[str] = []
    alloc_ids: list[str] = []


class AllocClientUpdate(Command, frozen=True, kw_only=True, omit_defaults=True, tag=13):
    """Apply allocation updates from clients. Only client-owned fields are read."""

    allocs: list[Allocation]
    evaluations: list[Evaluation] = []


class AllocTransition(Command, frozen=True, kw_only=True, omit_defaults=True, tag=14):
    """Set the desired transitions of allocations, by ID."""

    transitions: dict[str, DesiredTransition]
    evaluations: list[Evaluation] = []


class PlanResults(Command, frozen=True, kw_only=True, omit_defaults=True, tag=15):
    """Commit the plans that the applier accepted. Value: for each plan, "" or the reason that it was skipped."""

    plans: list[Plan]


class PackedPlans(Command, frozen=True, kw_only=True, omit_defaults=True, tag=42):
    """The compact encoding of PlanResults, used since format 3. `EntryCodec` writes it; it is never proposed directly."""

    plans: list[PackedPlan]


class LeaseSet(Command, frozen=True, kw_only=True, omit_defaults=True, tag=111):
    """Store an allocation's lease, or delete it with None. cas: its modify index, or 0 if there is none."""

    alloc_id: str
    lease: Lease | None
    cas: int = 0
