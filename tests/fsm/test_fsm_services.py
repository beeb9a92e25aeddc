"""Service registrations are written by client reports and removed with their owner."""

import pytest

from nomadpy.fsm.commands import (
    AllocClientUpdate,
    ClusterMetadataSet,
    Command,
    JobRegister,
    NodeDeregister,
    NodeRegister,
    NodeStatus,
    PlanResults,
    ServiceDelete,
    ServiceReport,
)
from nomadpy.models.jobs.service import ServiceRegistration
from nomadpy.runtime.errors import NotFoundError
from nomadpy.state.tables.services import mark_of
from tests.support.fsm.fsm_samples import Machine, alloc, job, node, plan


def service(name: str, **kwargs: object) -> ServiceRegistration:
    fields = {"id": f"_{name}", "service_name": name, "address": "10.0.0.1", "port": 80, **kwargs}
    return ServiceRegistration(**fields)  # type: ignore[arg-type]


def report(*, full: bool = False, **services: list[ServiceRegistration]) -> ServiceReport:
    return ServiceReport(node_id="n1", services=services, whole=full)


@pytest.fixture
def m() -> Machine:
    """A node with the allocations a1 and a2 of the job web."""
    m = Machine()
    m.run(ClusterMetadataSet(cluster_id="c1", log_format=6))
    for name in ("n1", "n2"):
        m.run(NodeRegister(node=node(name, status="ready", datacenter="dc7")))
    m.run(JobRegister(job=job()))
    m.run(PlanResults(plans=[plan(alloc("a1"), alloc("a2"))]))
    return m


def names(m: Machine) -> list[str]:
    return [row.service_name for row in m.state.services()]


def test_registration_ownership_comes_from_its_allocation(m: Machine) -> None:
    m.run(report(a1=[service("web", namespace="other", job_id="x", node_id="n2", tags=["blue"])]))
    (row,) = m.state.services()
    assert (row.namespace, row.job_id, row.node_id, row.alloc_id, row.datacenter) == (
        "default",
        "web",
        "n1",
        "a1",
        "dc7",
    )
    assert (row.tags, row.create_index, row.modify_index) == (["blue"], m.index, m.index)


def test_a_report_replaces_what_the_allocation_had(m: Machine) -> None:
    m.run(report(a1=[service("web"), service("old")], a2=[service("db")]))
    first = m.index
    m.run(report(a1=[service("web"), service("new", port=81)]))
    assert sorted(names(m)) == ["db", "new", "web"]
    web = m.state.service("default", "_web")
    assert web is not None
    assert web.modify_index == first  # it did not change
    m.run(report(a1=[service("web", port=82)]))
    web = m.state.service("default", "_web")
    assert web is not None
    assert (web.port, web.create_index, web.modify_index) == (82, first, m.index)


def test_full_report_removes_omitted_registrations(m: Machine) -> None:
    m.run(report(a1=[service("web")], a2=[service("db")]))
    m.run(report(a2=[service("db")], full=True))
    assert names(m) == ["db"]


def test_terminal_and_foreign_allocations_are_not_registered(m: Machine) -> None:
    m.run(AllocClientUpdate(allocs=[alloc("a2", client_status="complete")]))
    m.run(report(a2=[service("late")], unknown=[service("x")]))
    m.run(ServiceReport(node_id="n2", services={"a1": [service("stolen")]}))
    assert names(m) == []


@pytest.mark.parametrize(
    "end",
    [
        AllocClientUpdate(allocs=[alloc("a1", client_status="failed")]),
        NodeStatus(node_id="n1", status="down"),
        NodeStatus(node_id="n1", status="disconnected"),
        NodeDeregister(node_ids=["n1"]),
    ],
    ids=["allocation ended", "node down", "node disconnected", "node purged"],
)
def test_a_registration_ends_with_its_allocation_and_its_node(m: Machine, end: Command) -> None:
    m.run(report(a1=[service("web")]))
    before = mark_of(m.state, "n1")
    m.run(end)
    assert names(m) == []
    assert m.state.table_index("services") == m.index
    assert mark_of(m.state, "n1") != before


def test_a_node_that_is_down_registers_nothing(m: Machine) -> None:
    m.run(NodeStatus(node_id="n1", status="down"))
    m.run(report(a1=[service("web")]))
    assert names(m) == []
    m.run(NodeStatus(node_id="n1", status="ready"))
    m.run(report(a1=[service("web")]))
    assert names(m) == ["web"]


def test_a_registration_is_deleted_once(m: Machine) -> None:
    m.run(report(a1=[service("web")]))
    m.run(ServiceDelete(namespace="default", id="_web"))
    assert names(m) == []
    assert isinstance(
        m.apply_rejected(ServiceDelete(namespace="default", id="_web")), NotFoundError
    )


def test_there_is_nothing_to_compare_before_the_log_can_hold_registrations() -> None:
    m = Machine()
    m.run(ClusterMetadataSet(cluster_id="c1", log_format=5))
    assert mark_of(m.state, "n1") == ""
