"""Apply commands for nodes, node pools and service registrations."""

from nomadpy.fsm import commands
from nomadpy.state.engine.transaction import Transaction
from nomadpy.state.schema import RESTARTS
from nomadpy.state.tables import evals, nodes, restarts, services


def apply_node_register(tx: Transaction, c: commands.NodeRegister) -> None:
    nodes.register(tx, c.node)


def apply_node_status(tx: Transaction, c: commands.NodeStatus) -> None:
    nodes.set_status(tx, c.node_id, c.status, c.event)
    evals.upsert(tx, c.evaluations)


def apply_node_suspicion(tx: Transaction, c: commands.NodeSuspicion) -> None:
    for node_id, suspect in c.suspect.items():
        nodes.set_suspect(tx, node_id, suspect=suspect)


def apply_node_drain(tx: Transaction, c: commands.NodeDrain) -> None:
    nodes.set_drain(
        tx,
        c.node_id,
        c.drain,
        mark_eligible=c.mark_eligible,
        meta=c.meta,
        event=c.event,
        last_status=c.last_drain_status,
        accessor_id=c.accessor_id,
    )
    evals.upsert(tx, c.evaluations)


def apply_node_eligibility(tx: Transaction, c: commands.NodeEligibility) -> None:
    nodes.set_eligibility(tx, c.node_id, c.eligibility, c.event)
    evals.upsert(tx, c.evaluations)


def apply_node_deregister(tx: Transaction, c: commands.NodeDeregister) -> None:
    nodes.deregister(tx, c.node_ids)
    evals.upsert(tx, c.evaluations)


def apply_node_pool_upsert(tx: Transaction, c: commands.NodePoolUpsert) -> None:
    nodes.upsert_pools(tx, c.pools)


def apply_node_pool_delete(tx: Transaction, c: commands.NodePoolDelete) -> None:
    nodes.delete_pools(tx, c.names, region=c.region)


def apply_service_report(tx: Transaction, c: commands.ServiceReport) -> None:
    services.report(tx, c.node_id, c.services, whole=c.whole)


def apply_service_delete(tx: Transaction, c: commands.ServiceDelete) -> None:
    services.delete(tx, c.namespace, c.id)


def apply_restart_announce(tx: Transaction, c: commands.RestartAnnounce) -> None:
    restarts.announce(tx, c.restart)


def apply_restart_delete(tx: Transaction, c: commands.RestartDelete) -> None:
    tx.delete(RESTARTS, c.id)
