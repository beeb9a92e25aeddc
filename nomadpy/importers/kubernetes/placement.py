"""Import pod placement: selectors, node affinities, and topology spread. Node labels map to node metadata."""

from nomadpy.importers.kubernetes.objects import selects
from nomadpy.importers.model import Group, Rule, one_of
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
REQUIRED = "requiredDuringSchedulingIgnoredDuringExecution"
PREFERRED = "preferredDuringSchedulingIgnoredDuringExecution"


def add_placement(spec: Field, group: Group, labels: dict[str, str]) -> None:
    """Add the pod's placement rules to its group. labels: the pod's labels."""
    for key, value in spec["nodeSelector"].mapping().items():
        group.rules.append(Rule(node_attribute(key), "=" if value else "is_set", value))
    if name := spec["nodeName"].text():
        group.rules.append(Rule("node.unique.name", "=", name))
    _node_affinity(spec["affinity"]["nodeAffinity"], group)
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
        term.approximate("a job is spread without regard to other jobs")
        return False
    term["matchLabelKeys"].approximate("the rule applies to all instances of this job")
    group.spreads.append(node_attribute(term["topologyKey"].required()))
    return True


def node_attribute(label: str) -> str:
    """Return the attribute that corresponds to a node label."""
    return ATTRIBUTES.get(label.removeprefix("beta."), f"meta.{label}")


def _node_affinity(affinity: Field, group: Group) -> None:
    for at, term in enumerate(affinity[REQUIRED]["nodeSelectorTerms"]):
        if at:
            term.skip("constraints cannot be combined with OR, so only the first term is used")
        else:
            group.rules += _rules(term)
    for entry in affinity[PREFERRED]:
        rules = _rules(entry["preference"])
        if all(rule.value for rule in rules):
            weight = entry["weight"].integer(50, least=1, most=100)
            group.rules += [rule._replace(weight=weight) for rule in rules]
        else:
            entry.skip("an affinity requires a value to compare against")


def _rules(term: Field) -> list[Rule]:
    rules = []
    for expression in term["matchExpressions"]:
        attribute, values = (
            node_attribute(expression["key"].required()),
            expression["values"].texts(),
        )
        operator = expression["operator"].choice(_OPERATORS, "=")
        if operator == "=":
            rules.append(one_of(attribute, values))
        else:
            rules += [Rule(attribute, operator, value) for value in values or [""]]
    return rules
