"""Quota.*: quotas and their usage."""

from nomadpy.models import calls
from nomadpy.rpc.authorization import by_rows
from nomadpy.rpc.method import read, write

LIST = read("Quota.List", "quota:read", authorize=by_rows)
GET = read("Quota.Get", "quota:read", authorize=by_rows)
LIST_USAGES = read("Quota.ListUsages", "quota:read", authorize=by_rows)
GET_USAGE = read("Quota.GetUsage", "quota:read", authorize=by_rows)

UPSERT = write("Quota.Upsert", calls.QuotaWrite, "quota:write")
DELETE = write("Quota.Delete", calls.Write, "quota:write")
