"""Quota.*: quotas and their usage."""

from __future__ import annotations

from nomadpy.models import calls
from nomadpy.rpc.method import read, write

LIST = read("Quota.List", "quota:read")
GET = read("Quota.Get", "quota:read")
LIST_USAGES = read("Quota.ListUsages", "quota:read")
GET_USAGE = read("Quota.GetUsage", "quota:read")

UPSERT = write("Quota.Upsert", calls.QuotaWrite, "quota:write")
DELETE = write("Quota.Delete", calls.Write, "quota:write")
