"""Import pod affinity and anti-affinity, which can refer to a pod's own workload and to the others in the import."""

from nomadpy.importers.kubernetes.objects import selects
from nomadpy.importers.kubernetes.placement import PREFERRED, REQUIRED, node_attribute
from nomadpy.importers.kubernetes.pod import Pod
from nomadpy.importers.model import DISTINCT_HOSTS, Rule, Workload
from nomadpy.importers.source import Field
from nomadpy.models.scheduling.neighbors import WITH_JOB, WITHOUT_JOB

_HOST = "node.unique.name"
_STRONGEST = 100


def add_neighbors(workloads: list[tuple[Workload, Pod]]) -> None:
    """Add each pod's affinity and anti-affinity to its group."""
    for workload, pod in workloads:
        for field, operator in (("podAffinity", WITH_JOB), ("podAntiAffinity", WITHOUT_JOB)):
            terms = pod.spec["affinity"][field]
            weighted = [(term, 0) for term in terms[REQUIRED]] + [
                (entry["podAffinityTerm"], entry["weight"].integer(50, least=1, most=100))
                for entry in terms[PREFERRED]
            ]
            for term, weight in weighted:
                others = [
                    other.id
                    for other, candidate in workloads
                    if candidate is not pod
                    and candidate.namespace == pod.namespace
                    and selects(term["labelSelector"], candidate.labels)
                ]
                _add_term(workload, pod, term, Rule("", operator, ",".join(others), weight))


def _add_term(workload: Workload, pod: Pod, term: Field, rule: Rule) -> None:
    """Add `rule`, which names the other jobs that the term selects, and a rule for the pod's own instances."""
    selects_itself = selects(term["labelSelector"], pod.labels)
    avoids_itself = selects_itself and rule.operator == WITHOUT_JOB
    names_others = bool(rule.value) and workload.type != "system"
    if not (avoids_itself or names_others):
        if workload.type == "system":
            reason = "a job that runs on every node is placed without regard to other jobs"
        else:
            reason = "it selects no other workload in the imported files; import them together"
        if rule.weight:
            term.approximate(reason)
        else:
            term.skip(reason)
        return
    for key in ("namespaces", "namespaceSelector", "matchLabelKeys", "mismatchLabelKeys"):
        term[key].approximate("the rule applies to all selected jobs in this job's namespace")
    attribute = node_attribute(term["topologyKey"].required())
    if avoids_itself and rule.weight:
        pod.group.spreads.append(attribute)
    elif avoids_itself:
        distinct = Rule(attribute, "distinct_property", "1")
        pod.group.rules.append(DISTINCT_HOSTS if attribute == _HOST else distinct)
    elif selects_itself and not rule.weight:
        # As constraints, the rules of workloads that select each other would keep all of them waiting.
        term.approximate("the term also selects this workload, so it becomes a preference")
        rule = rule._replace(weight=_STRONGEST)
    if names_others:
        pod.group.rules.append(rule._replace(attribute=attribute))
