"""Sentinel.*: admission policies."""

from nomadpy.models import calls
from nomadpy.rpc.method import read, write

LIST = read("Sentinel.ListPolicies", "management")
GET = read("Sentinel.GetPolicy", "management")
UPSERT = write("Sentinel.UpsertPolicy", calls.JobPolicyWrite, "management")
DELETE = write("Sentinel.DeletePolicy", calls.Write, "management")
