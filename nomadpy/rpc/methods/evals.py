"""Eval.*: evaluations."""

from nomadpy.models import calls
from nomadpy.rpc.authorization import in_listed_namespaces, of_evaluation
from nomadpy.rpc.method import read, write

LIST = read("Eval.List", "namespace:read-job", authorize=in_listed_namespaces)
COUNT = read("Eval.Count", "namespace:read-job", authorize=in_listed_namespaces)
GET = read("Eval.Get", "namespace:read-job", authorize=of_evaluation)
ALLOCATIONS = read("Eval.Allocations", "namespace:read-job", authorize=of_evaluation)
EXPLAIN = read("Eval.Explain", "namespace:read-job", authorize=of_evaluation)

DELETE = write("Eval.Delete", calls.EvalDeleteWrite, "management")
