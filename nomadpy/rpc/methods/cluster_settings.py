"""Cluster.*Settings: the settings that `cluster set` changes."""

from __future__ import annotations

from nomadpy.models.cluster.settings import ClientSettings, ClientSettingsRequest, SettingsWrite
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
