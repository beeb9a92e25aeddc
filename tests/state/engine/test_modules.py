"""State modules: the core's works alone, and a feature's takes part through its declaration."""

import importlib
import pkgutil

import pytest

from nomadpy import feature_state
from nomadpy.feature_state.registry import MODULES
from nomadpy.fsm.apply import StateMachine
from nomadpy.fsm.commands import (
    ClusterMetadataSet,
    JobDeregister,
    JobRegister,
    LogFormatSet,
    NamespaceDelete,
    NamespaceUpsert,
    NodeRegister,
    PlanResults,
)
from nomadpy.fsm.core_state import CORE
from nomadpy.models.access.namespace import Namespace
from nomadpy.state.engine.modules import Hooks, Schema, StateModule
from nomadpy.state.engine.store import StateStore
from nomadpy.state.engine.table import TableSpec
from nomadpy.state.persistence import persist
from tests.fsm.test_fsm_formats import restored
from tests.support.fsm.fsm_samples import Machine, alloc, job, node, plan

NOTES = TableSpec("notes", key_type=str, row_type=str)


def machine(*features):
    m = Machine()
    m.store = StateStore(Schema(CORE, *features))
    m.machine = StateMachine(m.store)
    m.run(ClusterMetadataSet(cluster_id="c1", log_format=15))
    return m


def test_the_core_applies_saves_and_restores_without_any_feature():
    m = machine()
    m.run(NodeRegister(node=node()))
    m.run(JobRegister(job=job()))
    m.run(PlanResults(plans=[plan(alloc("a1"))]))
    saved = b"".join(persist.write(m.state))
    m.run(LogFormatSet(version=16))
    m.run(NamespaceUpsert(namespaces=[Namespace(name="team")]))
    m.run(NamespaceDelete(names=["team"], region="global"))
    m.run(JobDeregister(namespace="default", job_id="web", purge=True))
    restored(m, saved)
    assert m.state.job("default", "web").status == "running"
    assert "kv" not in m.state.tables


def test_a_feature_adds_a_table_a_migration_and_a_hook():
    m = machine(
        StateModule(
            tables=[NOTES],
            migrations=[(16, lambda tx: tx.put(NOTES, "team", "migrated"))],
            hooks=Hooks(on_namespace_delete=(lambda tx, name: tx.delete(NOTES, name),)),
        )
    )
    m.run(NamespaceUpsert(namespaces=[Namespace(name="team")]))
    m.run(LogFormatSet(version=16))
    saved = persist.read(persist.write(m.state), m.store.schema).snapshot
    assert saved.rows(NOTES).get("team") == "migrated"
    m.run(NamespaceDelete(names=["team"], region="global"))
    assert not len(m.state.rows(NOTES))


@pytest.mark.parametrize("part", ["tables", "handlers"])
def test_two_modules_cannot_declare_the_same_table_or_command(part):
    with pytest.raises(ValueError, match="declared twice"):
        Schema(CORE, StateModule(**{part: getattr(CORE, part)[:1]}))


def test_every_state_module_and_table_is_in_the_list():
    found = pkgutil.walk_packages(feature_state.__path__, f"{feature_state.__name__}.")
    declared = [
        value for module in found for value in vars(importlib.import_module(module.name)).values()
    ]
    tables = {value for value in declared if isinstance(value, TableSpec)}
    assert tables <= {table for module in MODULES for table in module.tables}
    states = {id(value) for value in declared if isinstance(value, StateModule)}
    assert states == set(map(id, MODULES))
