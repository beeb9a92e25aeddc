"""Scheduler.*: simulation and rebalancing."""

from nomadpy.models import calls
from nomadpy.rpc.method import write

SIMULATE = write("Scheduler.Simulate", calls.WhatIf, "operator:read")
REBALANCE = write("Scheduler.Rebalance", calls.Rebalance, "operator:write")
