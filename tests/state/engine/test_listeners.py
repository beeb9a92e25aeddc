"""Listeners get the entries of the tables that they follow."""

import pytest

from nomadpy.feature_state.registry import SCHEMA
from nomadpy.state.engine.changes import Change, ChangeSet
from nomadpy.state.engine.listeners import Listeners


def entry(index, *tables):
    return ChangeSet(index, [Change(table, "key", None, "row") for table in tables])


def test_a_listener_gets_its_tables_and_every_restore_in_subscription_order():
    listeners, seen = Listeners(SCHEMA), []
    listeners.add(lambda changes: seen.append(("jobs", changes.index)), ["jobs", "evals"])
    listeners.add(lambda changes: seen.append(("all", changes.index)))
    listeners.notify(entry(1, "variables"))
    listeners.add(lambda changes: seen.append(("late", changes.index)), ["variables"])
    for changes in (entry(2, "variables"), entry(3, "nodes", "evals"), entry(4)):
        listeners.notify(changes)
    listeners.notify(ChangeSet(5, [], restored=True))
    assert seen == [
        *(("all", 1), ("all", 2), ("late", 2), ("jobs", 3), ("all", 3), ("all", 4)),
        *(("jobs", 5), ("all", 5), ("late", 5)),
    ]


def test_a_misspelled_table_is_rejected():
    with pytest.raises(ValueError, match=r"unknown tables: job$"):
        Listeners(SCHEMA).add(print, ["jobs", "job"])
