"""Namespace.*: namespaces."""

from nomadpy.models import calls
from nomadpy.rpc.authorization import of_namespace
from nomadpy.rpc.method import read, write

# Both show the namespaces in which the caller has any capability.
LIST = read("Namespace.List")
GET = read("Namespace.Get", authorize=of_namespace)

UPSERT = write("Namespace.Upsert", calls.NamespaceWrite, "management")
DELETE = write("Namespace.Delete", calls.Write, "management")
