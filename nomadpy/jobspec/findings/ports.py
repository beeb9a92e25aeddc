"""Find port labels that the group does not define."""

import re
from collections.abc import Iterator

from nomadpy.jobspec.findings.blocks import Block, Fields, maps, quoted
from nomadpy.jobspec.parsing.suggestions import likely_key

_PREFIX = r"NOMAD_(?:HOST_|ALLOC_)?(?:PORT|ADDR|IP)_"
_REFERENCE = re.compile(rf"\$\{{\s*({_PREFIX})([\w-]+)\s*\}}|\$({_PREFIX})(\w+)(?![\w$])")
_IN_TEMPLATE = re.compile(rf'\{{\{{-?\s*(?:env|mustEnv)\s+"({_PREFIX})([\w-]+)"\s*-?\}}\}}')
_DOCKER_MAPPING = re.compile(r"(?:(?:[\d.]+:)?(\d{1,5}):)?(\d{1,5})(?:/tcp|/udp)?")
_ADDED_BY_SERVERS = ("connect_", "svc_")
_MAX_LISTED = 10


class GroupPorts:
    """The ports of one group, including those of its tasks' deprecated network blocks."""

    def __init__(self, group: Fields) -> None:
        self._labels = dict.fromkeys(_labels_of(group))
        self._variables: set[str] = set()
        names = list(self._labels)
        for task in maps(group.get("Tasks")):
            self._variables.update(task.get("Env") or ())
            for label in _labels_of(task.get("Resources") or {}):
                self._labels[label] = None
                names += [label, f"{task.get('Name')}_{label}"]
        self._suffixes = set(map(_variable_suffix, names))
        self._listed = list(self._labels)[:_MAX_LISTED]

    def in_config(self, task: Block) -> Iterator[str]:
        """Check a container's `ports`."""
        ports = task.fields["Config"]["ports"]
        if task.text("Driver") not in ("docker", "podman") or not isinstance(ports, list):
            return
        for label in dict.fromkeys(map(str, ports)):
            if "${" in label or label in self._labels:
                continue
            if mapping := _DOCKER_MAPPING.fullmatch(label):
                static = f"static = {mapping[1]} and " if mapping[1] else ""
                fix = f'define port "http" with {static}to = {mapping[2]} in the group\'s network block, and use ports = ["http"]'
            else:
                fix = self._fix(label)
            yield f"config: {quoted(label)} in ports is not a port label, so the task cannot start; {fix}"

    def in_text(self, text: str, *, is_template: bool) -> Iterator[str]:
        """Check references to the variables of ports."""
        references = (_IN_TEMPLATE if is_template else _REFERENCE).findall(text)
        for groups in dict.fromkeys(references):
            prefix, label = filter(None, groups)
            name, suffix = prefix + label, _variable_suffix(label)
            if not (
                suffix in self._suffixes
                or suffix.startswith(_ADDED_BY_SERVERS)
                or name in self._variables
            ):
                yield f"{quoted(name)} is not set, because the group has no such port; {self._fix(label)}"

    def _fix(self, label: str) -> str:
        if close := likely_key(label[:64], [known[:64] for known in self._listed]):
            return f"did you mean {quoted(close)}?"
        others = f", or use one of {', '.join(map(quoted, self._listed))}" if self._listed else ""
        return f"add port {quoted(label)} {{}} to the group's network block{others}"


def _labels_of(holder: Fields) -> Iterator[str]:
    for network in maps(holder.get("Networks")):
        for port in maps(network.get("ReservedPorts")) + maps(network.get("DynamicPorts")):
            yield str(port.get("Label") or "")


def _variable_suffix(label: str) -> str:
    return re.sub(r"\W", "_", label, flags=re.ASCII)
