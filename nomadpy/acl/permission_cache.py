"""Cache compiled permissions so that callers with the same policies share one object.

Responses are encoded once for all callers that share a permissions object (server/kernel/reads/query.py).
"""

from collections import OrderedDict
from collections.abc import Iterable

from nomadpy.acl.compiled import compile_rights
from nomadpy.acl.permissions import NOTHING, Rights
from nomadpy.acl.policy import Rules, parse_rules
from nomadpy.runtime import logs
from nomadpy.runtime.errors import InvalidRequestError

log = logs.get(__name__)

MAX_KEPT = 1000
"""The number of rule sets to cache. The oldest is evicted first."""


class SharedRights:
    """Compiled permissions, keyed by the text of their rules."""

    def __init__(self) -> None:
        self._compiled: OrderedDict[tuple[str, ...], Rights] = OrderedDict()

    def of(self, rules: Iterable[str]) -> Rights:
        """Return the permissions that these policy texts grant."""
        key = tuple(sorted(set(rules)))
        if not key:
            return NOTHING
        known = self._compiled.get(key)
        if known is None:
            known = compile_rights([_parse_policy(text) for text in key])
            self._compiled[key] = known
            if len(self._compiled) > MAX_KEPT:
                self._compiled.popitem(last=False)
        return known


def _parse_policy(text: str) -> Rules:
    try:
        return parse_rules(text)
    except InvalidRequestError as error:
        # Another version validated this policy and parsed it differently.
        log.error("invalid ACL policy grants no permissions", error=error.message)
        return Rules()
