"""The list of all state modules. Every server has all of them, because it must apply every log entry."""

from nomadpy.feature_state import (
    alerts,
    auth_methods,
    backups,
    csi,
    directories,
    images,
    job_policies,
    recommendations,
    regions,
    run_blobs,
    service_faults,
    warm_runs,
    web_certificates,
)
from nomadpy.feature_state.catalog import state as catalog
from nomadpy.feature_state.frameworks import state as frameworks
from nomadpy.feature_state.kv import state as kv
from nomadpy.feature_state.network import state as network
from nomadpy.feature_state.node_pool_scaling import state as node_pool_scaling
from nomadpy.feature_state.releases import state as releases
from nomadpy.feature_state.volume_operations import state as volume_operations
from nomadpy.fsm.core_state import CORE
from nomadpy.state.engine.modules import Schema

MODULES = (
    CORE,
    web_certificates.STATE,
    alerts.STATE,
    service_faults.STATE,
    images.STATE,
    csi.STATE,
    run_blobs.STATE,
    volume_operations.STATE,
    catalog.STATE,
    network.STATE,
    frameworks.STATE,
    kv.STATE,
    auth_methods.STATE,
    job_policies.STATE,
    regions.STATE,
    recommendations.STATE,
    node_pool_scaling.STATE,
    warm_runs.STATE,
    backups.STATE,
    releases.STATE,
    directories.STATE,
)
"""Hooks run in this order, so reordering the modules can change the effect of a command."""


SCHEMA = Schema(*MODULES)
