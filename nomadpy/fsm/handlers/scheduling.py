"""Apply commands for evaluations, plans, allocations and deployments."""

from nomadpy.fsm import commands
from nomadpy.fsm.packing import unpack
from nomadpy.state.engine.transaction import Transaction
from nomadpy.state.tables import allocs, deployments, evals, leases, plan_results


def apply_eval_upsert(tx: Transaction, c: commands.EvalUpsert) -> None:
    evals.upsert(tx, c.evals)


def apply_eval_delete(tx: Transaction, c: commands.EvalDelete) -> None:
    evals.delete(tx, c.eval_ids, c.alloc_ids)


def apply_alloc_client_update(tx: Transaction, c: commands.AllocClientUpdate) -> None:
    allocs.update_from_clients(tx, c.allocs)
    evals.upsert(tx, c.evaluations)


def apply_alloc_transition(tx: Transaction, c: commands.AllocTransition) -> None:
    allocs.transition(tx, c.transitions)
    evals.upsert(tx, c.evaluations)


def apply_plan_results(tx: Transaction, c: commands.PlanResults) -> object:
    return plan_results.upsert(tx, c.plans)


def apply_packed_plans(tx: Transaction, c: commands.PackedPlans) -> object:
    return plan_results.upsert(tx, [unpack(plan) for plan in c.plans])


def apply_deployment_update(tx: Transaction, c: commands.DeploymentUpdate) -> None:
    deployments.set_status(tx, c.deployment_id, c.status, c.description)
    if c.job is not None:
        deployments.roll_back(tx, c.deployment_id, c.job)
    evals.upsert(tx, [] if c.evaluation is None else [c.evaluation])


def apply_deployment_alloc_health(tx: Transaction, c: commands.DeploymentAllocHealth) -> None:
    deployments.set_alloc_health(tx, c.deployment_id, healthy=c.healthy, unhealthy=c.unhealthy)
    if c.status is not None:
        deployments.set_status(tx, c.deployment_id, c.status, c.description)
    if c.job is not None:
        deployments.roll_back(tx, c.deployment_id, c.job)
    evals.upsert(tx, [] if c.evaluation is None else [c.evaluation])


def apply_deployment_promote(tx: Transaction, c: commands.DeploymentPromote) -> None:
    deployments.promote(tx, c.deployment_id, c.groups)
    evals.upsert(tx, [] if c.evaluation is None else [c.evaluation])


def apply_deployment_delete(tx: Transaction, c: commands.DeploymentDelete) -> None:
    deployments.delete(tx, c.ids)


def apply_lease_set(tx: Transaction, c: commands.LeaseSet) -> None:
    leases.write(tx, c.alloc_id, c.lease, c.cas)
