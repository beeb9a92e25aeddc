"""Decide what blocks a job from Nomad's JSON and the probe's result alone, without nomadpy's validator.

Remove a rule when the product gains the feature.
"""

import json
import re
from collections.abc import Iterator

from tests.compare.corpus_probe import functions_of, tasks_of

DRIVERS = {"docker", "exec", "java", "podman", "qemu", "raw_exec"}
CONNECT_FUNCTIONS = {"caLeaf", "caRoots", "connect"}
_IN_TEXT = {
    "Consul DNS outside the built-in zones": (
        r"\.(query|connect|ingress)\.([\w-]+\.)?consul\b",
        "Consul DNS name for",
    ),
    "Consul API that is not built in": (
        r"\w:850[1-3]\b|\bconsul (acl|config|connect|intention|snapshot)\b|CONSUL_GRPC_ADDR",
        "Consul's API that is not built in",
    ),
    "cloud attribute": (r"attr\.(unique\.)?platform\.(?!aws\.)", "is never set"),
}

Blocker = tuple[str, str]
"""A missing feature, and a pattern that the output of `job validate` must match to have named it."""


def blockers(job: dict, failures: list[str]) -> set[Blocker]:
    """failures: why the probe did not run on nomadpy, where that is not the probe's own fault."""
    result = set(_in_blocks(job))
    text = json.dumps(job)
    # Comments in templates need nothing.
    text = re.sub(r'(\\n|"EmbeddedTmpl": ")(\s|\\t)*(#|//)([^"\\]|\\[^n])*', r"\1", text)
    result |= {
        (name, pattern) for name, (used, pattern) in _IN_TEXT.items() if re.search(used, text)
    }
    for failure in failures:
        function = re.search(r"""(?:column \d+: (?=\w+: it )|function ["'])(\w+)""", failure)
        pattern = f"function '{function[1]}'" if function else re.escape(failure)
        result.add(("template function" if function else "probe failure", pattern))
    return result


def _in_blocks(job: dict) -> Iterator[Blocker]:
    tasks = list(tasks_of(job))
    for task in tasks:
        if task["Driver"] not in DRIVERS:
            yield "driver", f'driver "{re.escape(task["Driver"])}"'
        if task["Driver"] == "qemu" and '"-netdev", "bridge' in json.dumps(task["Config"]):
            yield "QEMU bridge helper", "-netdev bridge"
        if any(
            secret["Provider"] not in ("nomad", "vault") for secret in task.get("Secrets") or ()
        ):
            yield "secret provider", "secret provider"
        for template in task.get("Templates") or ():
            for name in functions_of(template) & CONNECT_FUNCTIONS:
                yield "Connect", f"function '{name}'|syntax error"
    for holder in (*job["TaskGroups"], *tasks):
        for service in holder.get("Services") or ():
            yield from _in_service(service)


def _in_service(service: dict) -> Iterator[Blocker]:
    connect = service.get("Connect") or {}
    gateway = connect.get("Gateway") or {}
    listeners = (gateway.get("Ingress") or {}).get("Listeners") or ()
    routes_by_host = any(
        len(services := listener.get("Services") or ()) != 1
        or services[0]["Name"] == "*"
        or services[0].get("Hosts") not in (None, [], ["*"])
        for listener in listeners
    )
    if connect.get("Native") or routes_by_host or (gateway and not gateway.get("Ingress")):
        yield "Connect", "connect uses"
    if "traefik.consulcatalog.connect=true" in (service.get("Tags") or ()):
        yield "Connect", "Connect certificates"
