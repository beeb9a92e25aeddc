"""Run every check on a job."""

import itertools
import re
from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING

from nomadpy.jobspec.findings import consul, dispatch, ignored, nodes, values, variables
from nomadpy.jobspec.findings.blocks import Block, Fields, Lines, blocks_of, maps
from nomadpy.jobspec.findings.cluster import BlockCheck, Cluster
from nomadpy.jobspec.findings.vault import VaultFindings

if TYPE_CHECKING:
    from nomadpy.jobspec.findings.ports import GroupPorts

MAX_FINDINGS = 100

_TEXT_HINTS = (*consul.TEXT_HINTS, *nodes.TEXT_HINTS, "vault", "nomad_", "${")
"""A string is checked only if its lowercase form contains one of these. Most strings do not."""
_TEXT_HINT = re.compile("|".join(map(re.escape, _TEXT_HINTS)))


def findings(job: Fields, cluster: Cluster, more: Sequence[BlockCheck] = ()) -> list[str]:
    """Return what will not work in a decoded job. more: checks that need code of a higher layer, such as drivers."""
    blocks = blocks_of(job)
    vault = VaultFindings(blocks, cluster)
    ports = _PortsByGroup(blocks)
    with_lines = [(block, _lines_to_check(block)) for block in blocks]
    all_findings = itertools.chain(
        *(_check_block(block, lines, cluster, more, ports) for block, lines in with_lines),
        *(vault.in_block(block, lines) for block, lines in with_lines),
        dispatch.in_templates(blocks),
        variables.in_templates(
            [block for block in blocks if block.text("EmbeddedTmpl")], cluster, vault.in_template
        ),
    )
    messages: dict[str, None] = {}
    for finding in all_findings:
        if len(messages) == MAX_FINDINGS:
            return [*messages, f"only the first {MAX_FINDINGS} findings are shown"]
        messages[finding] = None
    return list(messages)


def has_templates(job: Fields) -> bool:
    """Whether `findings` will parse templates, which is too slow for an event loop."""
    groups = maps(job.get("TaskGroups"))
    return any(task.get("Templates") for group in groups for task in maps(group.get("Tasks")))


class _PortsByGroup:
    """Collects a group's ports only if the group refers to one."""

    def __init__(self, blocks: list[Block]) -> None:
        self._groups = {block.group: block.fields for block in blocks if block.kind == "group"}
        self._ports: dict[str, GroupPorts] = {}

    def of(self, block: Block) -> GroupPorts:
        from nomadpy.jobspec.findings.ports import GroupPorts

        if block.group not in self._ports:
            self._ports[block.group] = GroupPorts(self._groups[block.group])
        return self._ports[block.group]


def _lines_to_check(block: Block) -> Lines:
    return [(line, text) for line, text in block.lines() if _TEXT_HINT.search(text.lower())]


def _check_block(
    block: Block,
    lines: Lines,
    cluster: Cluster,
    extra_checks: Sequence[BlockCheck],
    ports: _PortsByGroup,
) -> Iterator[str]:
    yield from map(block.finding, _check_fields(block, cluster))
    for check in extra_checks:
        yield from map(block.finding, check(block))
    if block.kind == "task" and (config := block.fields.get("Config")):
        if "command" in config:
            yield from map(block.finding, values.command(block, config))
        if "ports" in config:
            yield from map(block.finding, ports.of(block).in_config(block))
    reported: set[str] = set()
    has_references = False
    for line, text in lines:
        has_references = has_references or "${" in text
        for message in itertools.chain(
            consul.in_text(text, cluster),
            nodes.in_text(text, cluster, is_template=line > 0),
            ports.of(block).in_text(text, is_template=line > 0)
            if "NOMAD_" in text and block.group
            else (),
        ):
            if message not in reported:
                reported.add(message)
                yield block.finding(message, line)
    if has_references:
        from nomadpy.jobspec.findings import references

        yield from map(block.finding, references.in_block(block))


def _check_fields(block: Block, cluster: Cluster) -> Iterator[str]:
    match block.kind:
        case "group":
            yield from nodes.in_group(block, cluster)
        case "task":
            yield from nodes.in_task(block, cluster)
        case "volume":
            yield from nodes.in_volume(block, cluster)
        case "service":
            yield from consul.in_service(block, cluster)
        case "secret":
            yield from variables.in_secret(block, cluster)
    yield from consul.in_consul_block(block)
    yield from ignored.in_block(block)
    yield from values.durations(block.fields)
