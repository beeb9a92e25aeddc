"""Alerts.*: the cluster's problems, notification channels and silences."""

import msgspec

from nomadpy.acl.missing_permission import refusal
from nomadpy.acl.permissions import NOTHING, Rights
from nomadpy.models import calls
from nomadpy.models.cluster.alerts import (
    ChannelWrite,
    HostCheckRequest,
    HostReport,
    RebootReport,
    SilenceWrite,
)
from nomadpy.models.envelope import ALL_NAMESPACES
from nomadpy.rpc.authorization import Needs, Objects, namespace_of, require
from nomadpy.rpc.method import AGENTS, SERVERS, Method, read, write


def _listing[Q: msgspec.Struct](needs: Needs, rights: Rights, request: Q, _objects: Objects) -> Q:
    """The handler filters the rows. A caller without permissions gets an error, because an empty list means that all is well."""
    namespace = namespace_of(request)
    if namespace != ALL_NAMESPACES:
        require(needs, rights, namespace)
    elif rights is NOTHING:
        raise refusal(needs, namespace)
    return request


def _in_scope[Q: msgspec.Struct](needs: Needs, rights: Rights, request: Q, _objects: Objects) -> Q:
    """Cluster-wide channels and silences cover every namespace, so they need a management token."""
    namespace = namespace_of(request)
    if namespace == ALL_NAMESPACES:
        require(("management",), rights)
    else:
        require(needs, rights, namespace)
    return request


LIST = read("Alerts.List", "namespace:read-job", authorize=_listing)
CHANNELS = read("Alerts.Channels", "namespace:read-job", authorize=_listing)
SILENCES = read("Alerts.Silences", "namespace:read-job", authorize=_listing)
SET_CHANNEL = write(
    "Alerts.SetChannel", ChannelWrite, "namespace:submit-job", authorize=_in_scope, slow=True
)
TEST_CHANNEL = write(
    "Alerts.TestChannel", calls.Write, "namespace:submit-job", authorize=_in_scope, slow=True
)
DELETE_CHANNEL = write(
    "Alerts.DeleteChannel", calls.Write, "namespace:submit-job", authorize=_in_scope
)
SET_SILENCE = write("Alerts.SetSilence", SilenceWrite, "namespace:submit-job", authorize=_in_scope)
DELETE_SILENCE = write(
    "Alerts.DeleteSilence", calls.Write, "namespace:submit-job", authorize=_in_scope
)

CHECK_SERVER = Method(
    name="Server.CheckHost", request=HostCheckRequest, reply=HostReport, where="any", roles=SERVERS
)
CHECK_NODE = Method(
    name="Client.CheckHost", request=HostCheckRequest, reply=HostReport, where="node", roles=SERVERS
)

SURVEY_HOSTS = read("Hosts.Survey", "management", where="leader")
NODE_REBOOT = Method(
    name="Hosts.NodeReboot",
    request=RebootReport,
    reply=calls.IndexReply,
    where="leader",
    roles=AGENTS,
)
SERVER_REBOOT = Method(
    name="Hosts.ServerReboot",
    request=RebootReport,
    reply=calls.IndexReply,
    where="leader",
    roles=SERVERS,
)
