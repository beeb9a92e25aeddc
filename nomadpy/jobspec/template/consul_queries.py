"""Parse the arguments of the template functions that read Consul's KV store and catalog.

The syntax is consul-template's: a name, then `?ns=NAMESPACE`, `@DATACENTER` and `~NEAR`, each optional.
"""

import re
from typing import NamedTuple
from urllib.parse import parse_qsl

from nomadpy.jobspec.template.inputs import ConsulKind, Input, TemplateError

MAX_QUERY = 2048

_SUFFIX = r"(?:\?(?P<query>[\w=&-]+))?(?:@(?P<dc>[\w.-]+))?"
_NEAR = r"(?:~[\w.-]+)?"
_KEY = (re.compile(rf"/?(?P<name>[^@?]*){_SUFFIX}"), "PATH?ns=NAMESPACE@DATACENTER")
_SYNTAX: dict[ConsulKind, tuple[re.Pattern[str], str]] = {
    "key": _KEY,
    "tree": _KEY,
    "health": (
        re.compile(rf"(?:(?P<tag>[\w=:.-]+)\.)?(?P<name>[\w-]+){_SUFFIX}{_NEAR}"),
        "TAG.NAME?ns=NAMESPACE@DATACENTER",
    ),
    "catalog": (re.compile(_SUFFIX), "?ns=NAMESPACE@DATACENTER"),
    "node": (re.compile(rf"(?P<name>[\w.-]*){_SUFFIX}"), "NAME@DATACENTER"),
    "nodes": (re.compile(rf"{_SUFFIX}{_NEAR}"), "@DATACENTER"),
}


class Query(NamedTuple):
    """The input to read, and the tag that its instances must have, or ""."""

    input: Input
    tag: str


def parse_query(kind: ConsulKind, text: str) -> Query:
    """Raises TemplateError. The input's namespace is "" for the task's own. `~NEAR` is accepted, but does not change the order."""
    pattern, form = _SYNTAX[kind]
    if len(text) > MAX_QUERY:
        raise TemplateError(f"the argument is longer than {MAX_QUERY} characters")
    match = pattern.fullmatch(text)
    if match is None or not text.isprintable():
        raise TemplateError(
            f"invalid argument {text!r}; use {form}, where only the name is required"
        )
    parts = match.groupdict("")
    options = dict(parse_qsl(parts["query"]))
    namespace = options.pop("ns", "")
    if options.pop("partition", "default") != "default" or options:
        raise TemplateError(
            f"unsupported option in {text!r}: partitions, peers and sameness groups are not available"
        )
    dependency = Input(
        kind=kind, name=parts.get("name", ""), namespace=namespace, datacenter=parts["dc"]
    )
    return Query(dependency, parts.get("tag", ""))
