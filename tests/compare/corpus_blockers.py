"""Decide what blocks a job from Nomad's JSON and the probe's result alone, without nomadpy's validator.

Remove a rule when the product gains the feature.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator

from tests.compare.corpus_probe import actions_of, functions_of, tasks_of

DRIVERS = {"docker", "exec", "raw_exec"}
CONNECT_FUNCTIONS = {"caLeaf", "caRoots", "connect"}
_IN_TEXT = {
    "Consul DNS": (r"\.(service|node|query|virtual|connect)\.([\w-]+\.)?consul\b", "Consul DNS"),
    "Consul API": (
        r':850[01]\b|:8600\b|\bconsul (config|kv|connect) |bin/consul"|CONSUL_HTTP_|fabiolb/fabio|consul_sd_config|(?i:providers\.consul)',
        "Consul's API",
    ),
    "Consul or cloud attribute": (r"attr\.(unique\.)?(consul|platform)\.", "is never set"),
}

Blocker = tuple[str, str]
"""A missing feature, and a pattern that the output of `job validate` must match to have named it."""


def blockers(job: dict, failures: list[str]) -> set[Blocker]:
    """failures: why the probe did not run on nomadpy, where that is not the probe's own fault."""
    found = set(_in_blocks(job))
    text = json.dumps(job)
    # Comments in templates need nothing.
    text = re.sub(r'(\\n|"EmbeddedTmpl": ")(\s|\\t)*(#|//)([^"\\]|\\[^n])*', r"\1", text)
    found |= {(name, named) for name, (used, named) in _IN_TEXT.items() if re.search(used, text)}
    for failure in failures:
        function = re.search(r"""(?:column \d+: (?=\w+: it )|function ["'])(\w+)""", failure)
        named = f"function '{function[1]}'" if function else re.escape(failure)
        found.add(("template function" if function else "probe failure", named))
    return found


def _in_blocks(job: dict) -> Iterator[Blocker]:
    tasks = list(tasks_of(job))
    for task in tasks:
        if task["Driver"] not in DRIVERS:
            yield "driver", f'driver "{re.escape(task["Driver"])}"'
        if task.get("CSIPluginConfig"):
            yield "CSI", "csi_plugin"
        if any(one["Provider"] not in ("nomad", "vault") for one in task.get("Secrets") or ()):
            yield "secret provider", "secret provider"
        for template in task.get("Templates") or ():
            for name in functions_of(template) & CONNECT_FUNCTIONS:
                yield "Connect", f"function '{name}'|syntax error"
            if any(
                re.search(r'\bservice "(consul|nomad|nomad-client|vault)"', one)
                for one in actions_of(template)
            ):
                yield "Consul's own services", "register in Consul"
    for group in job["TaskGroups"]:
        if any(one["Type"] == "csi" for one in (group.get("Volumes") or {}).values()):
            yield "CSI", 'type "csi"'
    for holder in (*job["TaskGroups"], *tasks):
        for service in holder.get("Services") or ():
            yield from _in_service(service)


def _in_service(service: dict) -> Iterator[Blocker]:
    tags, connect = service.get("Tags") or (), service.get("Connect") or {}
    proxy = (connect.get("SidecarService") or {}).get("Proxy") or {}
    if service.get("Provider") == "consul" and not connect:
        yield "Consul provider", 'provider = "consul"'
    if service.get("Provider") != "nomad":
        if any(tag.startswith("urlprefix-") for tag in tags):
            yield "Fabio tags", "Fabio"
        if any(tag.startswith("traefik.") for tag in tags):
            yield "Traefik tags in Consul", 'Traefik|provider = "consul"'
    if (
        connect.get("Native")
        or connect.get("Gateway")
        or proxy.get("TransparentProxy")
        or proxy.get("Expose")
    ):
        yield "Connect", "connect uses"
