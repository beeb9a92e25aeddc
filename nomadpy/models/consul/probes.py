"""Calls with which a client runs the HTTP and TCP checks of the external services on its node."""

import msgspec

from nomadpy.models.calls.base import Call
from nomadpy.models.consul.catalog import CheckStatus, Probe


class NodeProbe(Call, frozen=True, kw_only=True, omit_defaults=True):
    """A check and its status: the recorded one in a list, or the new one in a report."""

    namespace: str
    check_id: str
    probe: Probe
    status: CheckStatus
    output: str = ""


class NodeProbes(Call, frozen=True, kw_only=True, omit_defaults=True):
    """A node's checks. `mark` is their checksum."""

    mark: str = ""
    probes: list[NodeProbe] = msgspec.field(default_factory=list)


class ProbeReport(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Catalog.ReportProbe: a check's status has changed."""

    node_id: str
    secret_id: str
    result: NodeProbe
