"""Import pod placement: selectors, affinities, and topology spread. Node labels map to node metadata."""

from nomadpy.importers.kubernetes.objects import selects
from nomadpy.importers.model import DISTINCT_HOSTS, Group, Rule, one_of
from nomadpy.importers.source import Field

ATTRIBUTES = {
    "kubernetes.io/hostname": "node.unique.name",
    "kubernetes.io/os": "attr.kernel.name",
    "kubernetes.io/arch": "attr.cpu.arch",
    "topology.kubernetes.io/zone": "node.datacenter",
}
_OPERATORS = {
    "In": "=",
    "NotIn": "!=",
    "Exists": "is_set",
    "DoesNotExist": "is_not_set",
    "Gt": ">",
    "Lt": "<",
}
_REQUIRED = "requiredDuringSchedulingIgnoredDuringExecution"
_PREFERRED = "preferredDuringSchedulingIgnoredDuringExecution"


def add_placement(spec: Field, group: Group, labels: dict[str, str]) -> None:
    """Add the pod's placement rules to its group. labels: the pod's labels."""
    for key, value in spec["nodeSelector"].mapping().items():
        group.rules.append(Rule(_attribute(key), "=" if value else "is_set", value))
    if name := spec["nodeName"].text():
        group.rules.append(Rule("node.unique.name", "=", name))
    _node_affinity(spec["affinity"]["nodeAffinity"], group)
    anti_affinity = spec["affinity"]["podAntiAffinity"]
    for term in anti_affinity[_REQUIRED]:
        if key := _topology(term, labels):
            by_host = key == "node.unique.name"
            group.rules.append(DISTINCT_HOSTS if by_host else Rule(key, "distinct_property", "1"))
    for entry in anti_affinity[_PREFERRED]:
        entry.ignore("weight")
        _add_spread(entry["podAffinityTerm"], group, labels)
    for entry in spec["affinity"]["podAffinity"][_PREFERRED]:
        entry.approximate("jobs are placed without regard to each other")
    for entry in spec["topologySpreadConstraints"]:
        entry.accept(maxSkew="1", whenUnsatisfiable="ScheduleAnyway")
        if _add_spread(entry, group, labels) and not all(
            part.read or part.asked for part in entry.children()
        ):
            entry.approximate(
                "spreading is a preference for an even distribution, not a requirement"
            )


def _add_spread(term: Field, group: Group, labels: dict[str, str]) -> bool:
    """Return whether the term is about the pod's own instances."""
    if not selects(term["labelSelector"], labels):
        term.approximate("jobs are placed without regard to each other")
        return False
    group.spreads.append(_topology(term, labels))
    return True


def _attribute(label: str) -> str:
    return ATTRIBUTES.get(label.removeprefix("beta."), f"meta.{label}")


def _topology(term: Field, labels: dict[str, str]) -> str:
    if selects(term["labelSelector"], labels):
        for key in ("namespaces", "namespaceSelector", "matchLabelKeys", "mismatchLabelKeys"):
            term[key].approximate("the rule applies to all instances of this job, and to no others")
        return _attribute(term["topologyKey"].required())
    term.skip("anti-affinity is supported only between instances of the same job")
    return ""


def _node_affinity(affinity: Field, group: Group) -> None:
    for at, term in enumerate(affinity[_REQUIRED]["nodeSelectorTerms"]):
        if at:
            term.skip("constraints cannot be combined with OR, so only the first term is used")
        else:
            group.rules += _rules(term)
    for entry in affinity[_PREFERRED]:
        rules = _rules(entry["preference"])
        if all(rule.value for rule in rules):
            weight = entry["weight"].integer(50, least=1, most=100)
            group.rules += [rule._replace(weight=weight) for rule in rules]
        else:
            entry.skip("an affinity requires a value to compare against")


def _rules(term: Field) -> list[Rule]:
    rules = []
    for expression in term["matchExpressions"]:
        attribute, values = _attribute(expression["key"].required()), expression["values"].texts()
        operator = expression["operator"].choice(_OPERATORS, "=")
        if operator == "=":
            rules.append(one_of(attribute, values))
        else:
            rules += [Rule(attribute, operator, value) for value in values or [""]]
    return rules
