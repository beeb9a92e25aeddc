"""The list of all state modules. Every server has all of them, because it must apply every log entry."""

from nomadpy.feature_state.releases import state as releases
from nomadpy.fsm.core_state import CORE
from nomadpy.state.engine.modules import Schema

SCHEMA = Schema(
    CORE,
    releases.STATE,
)
"""Hooks run in this order, so reordering the modules can change the effect of a command."""
