"""The register and lock workloads, run against the KV store and its sessions."""

import base64
import contextlib
import json
from typing import Any, ClassVar

from nomadpy.faults.workloads.base import CANARY, Outcome, Request
from nomadpy.faults.workloads.client import NodeClient, NotDoneError, OutcomeUnknownError
from nomadpy.faults.workloads.lock import DELAY_S, TTL_S, Lock
from nomadpy.faults.workloads.register import Register

LEASE_S = 2 * TTL_S
"""As in Consul, a session expires after twice its TTL."""
_SESSION = {"TTL": f"{TTL_S}s", "LockDelay": f"{DELAY_S}s", "Checks": []}
"""A node check would end a lease early, and the checker cannot tell when."""


class KVRegister(Register):
    """Check-and-set writes and reads of keys."""

    name: ClassVar[str] = "kv-register"
    about: ClassVar[str] = "check-and-set and reads of 8 KV keys: linearizable"

    def _read(self, client: NodeClient, key: str, *, stale: bool = True) -> tuple[Any, int]:
        query = {"key": f"{self.prefix}/{key}", **(self._query() if stale else {})}
        try:
            response = client.send("GET", "/v1/kv/entry", query=query)
        except OutcomeUnknownError as error:
            raise NotDoneError(f"not read: {error}") from error
        if response.status == 404:
            return None, 0
        if response.status != 200:
            raise NotDoneError(f"{response.status} {response.body}")
        value, _ = json.loads(base64.b64decode(response.body["Value"]))
        return value, response.body["ModifyIndex"]

    def _write(self, client: NodeClient, key: str, value: Any, cas: int) -> Outcome:
        return _transact(client, _operation("cas", f"{self.prefix}/{key}", value, Index=cas))

    def clean(self, client: NodeClient) -> int:
        return _remove_keys(client, self.prefix)


class KVLock(Lock):
    """Each acquisition has its own session, and writes check that the session still holds the key."""

    name: ClassVar[str] = "kv-lock"
    about: ClassVar[str] = (
        "KV locks held by sessions: leases do not overlap, and former holders cannot write"
    )
    lease_s: ClassVar[int] = LEASE_S
    lasting_requests: ClassVar[int] = 80
    """At the kit's default rate this outlasts a lease, and leaves time for many more holders."""

    def _once(self, client: NodeClient, request: Request) -> Outcome:
        key = f"{self.prefix}/{request.key}"
        if request.f == "acquire":
            return _acquire(client, key)
        session = request.value["lock"]
        if request.f == "write":
            check = _operation("check-session", key, Session=session)
            return _transact(client, check, _operation("set", key, request.value["element"]))
        if request.f == "renew":
            response = client.send("PUT", f"/v1/kv/session/{session}")
            if response.status == 200:
                return Outcome(type="ok")
            status = 409 if response.status == 404 else response.status
            return Outcome(type="fail", error=f"{status} {response.body}")
        outcome = _transact(client, _operation("unlock", key, Session=session))
        if outcome.type == "ok":
            _destroy(client, session)
        return outcome

    def clean(self, client: NodeClient) -> int:
        return _remove_keys(client, self.prefix)


def _acquire(client: NodeClient, key: str) -> Outcome:
    try:
        response = client.send("PUT", "/v1/kv/sessions", _SESSION)
    except OutcomeUnknownError as error:
        raise NotDoneError(f"no session: {error}") from error
    if response.status != 200:
        raise NotDoneError(f"{response.status} {response.body}")
    session = response.body["ID"]
    outcome = _transact(client, _operation("lock", key, Session=session))
    if outcome.type != "ok":
        _destroy(client, session)
        return outcome
    return Outcome(type="ok", value={"lock": session}, version=outcome.version)


def _destroy(client: NodeClient, session: str) -> None:
    """Destroy a session that holds nothing. If this fails, it expires."""
    with contextlib.suppress(NotDoneError, OutcomeUnknownError):
        client.send("DELETE", f"/v1/kv/session/{session}")


def _operation(verb: str, key: str, value: Any = None, **fields: Any) -> dict[str, Any]:
    encoded = base64.b64encode(json.dumps([value, CANARY]).encode()).decode()
    return {"KV": {"Verb": verb, "Key": key, "Value": encoded, **fields}}


def _transact(client: NodeClient, *operations: dict[str, Any]) -> Outcome:
    response = client.send("PUT", "/v1/kv/txn", operations)
    if response.status == 200:
        return Outcome(type="ok", version=response.body["Results"][-1]["KV"]["ModifyIndex"])
    return Outcome(type="fail", error=f"{response.status} {response.body}"[:200])


def _remove_keys(client: NodeClient, prefix: str) -> int:
    keys = client.rows("/v1/kv/keys", f"{prefix}/")
    if keys:
        client.send("PUT", "/v1/kv/txn", [_operation("delete-tree", f"{prefix}/")])
    return len(keys)
