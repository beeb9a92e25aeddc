"""The settings that `cluster set` changes, and the grants that are stored with them."""

from nomadpy.models import calls
from nomadpy.models.access.grant import (
    NodeGrants,
)
from nomadpy.models.cluster.settings import ClientSettings, ClientSettingsRequest, SettingsWrite
from nomadpy.rpc.authorization import in_listed_namespaces
from nomadpy.rpc.method import AGENTS, Method, read, write

READ = read("Cluster.Settings", "operator:read")
# Whoever chooses the backup repository can read every namespace's volumes.
UPDATE = write("Cluster.UpdateSettings", SettingsWrite, "management")
FOR_CLIENT = Method(
    name="Cluster.ClientSettings",
    request=ClientSettingsRequest,
    reply=ClientSettings,
    where="read",
    roles=AGENTS,
)

LIST_GRANTS = read("Grants.List", "namespace:read-job", authorize=in_listed_namespaces)
GRANT = write("Grants.Create", calls.Write, "management")
REVOKE = write("Grants.Delete", calls.Write, "management")
NODE_GRANTS = Method(
    name="Grants.ForNode",
    request=ClientSettingsRequest,
    reply=NodeGrants,
    where="read",
    roles=AGENTS,
)
