"""A world with a Vault, for tests through a whole agent on virtual time. Its responses come from a recording of a real Vault."""

import asyncio
import json
from dataclasses import dataclass
from urllib.parse import parse_qsl, unquote

from nomadpy.agent.vault.client import VaultUnavailableError
from nomadpy.config.integrations.vault import VaultCluster
from nomadpy.models.jobs.task_blocks import Vault
from tests.support.agent.agent_world import SECOND, LoopClock
from tests.support.agent.template_world import (
    Signed,
    TemplateWorld,
    event_messages,
    template,
    templated,
)
from tests.support.vault.comparison import RECORDING

RECORDED = json.loads(RECORDING.read_text())
EXTERNAL = VaultCluster(enabled=True, builtin=False)
BUILTIN = VaultCluster(builtin=True, kv_versions={"old": 1})


def _now_s():
    return LoopClock().now_ns() / SECOND


def _other(name):
    status, text = RECORDED["others"][name]
    return status, text.encode()


class ReplayedVault:
    """Answers only the requests that a real Nomad sent. `unexpected` collects the others."""

    def __init__(self):
        self.requests = []
        self.unexpected = []

    async def close(self):
        pass

    async def send(self, request):
        self.requests.append(request)
        await asyncio.sleep(0.001)
        return self.respond(request)

    def respond(self, request):
        body = {k: v for k, v in json.loads(request.body or "{}").items() if k != "jwt"}
        for exchange in RECORDED["exchanges"]:
            path, _, query = exchange["url"].removeprefix("/v1/").partition("?")
            is_same = (exchange["method"], dict(parse_qsl(query)), exchange["body"]) == (
                request.method,
                dict(parse_qsl(request.query)),
                body,
            )
            if unquote(path).rstrip("/") == request.path and is_same:
                return exchange["status"], exchange["response"].encode()
        self.unexpected.append((request.method, request.path, request.query, body))
        return _other("missing")


@dataclass
class Lease:
    """A token or a lease. Times are Unix seconds."""

    ttl_s: int
    expires_s: float
    latest_s: float
    parent: Lease | None = None

    def is_valid(self):
        return _now_s() < self.expires_s and (self.parent is None or self.parent.is_valid())

    def renew(self):
        self.expires_s = min(_now_s() + self.ttl_s, self.latest_s)
        return int(self.expires_s - _now_s() + 0.001)


class FakeVault(ReplayedVault):
    """Adds state to the recorded responses: KV version 2 in `secret`, tokens, database users and certificates.

    status: up, sealed or down. leases: by token or user name.
    """

    def __init__(self):
        super().__init__()
        self.status = "up"
        self.secrets = {"app": {"password": "hush-1"}}
        self.denied = set()
        self.leases = {}
        self.token_ttl_s, self.token_max_s, self.is_renewable = 1800, 10**9, True
        self.user_ttl_s, self.user_max_s = 600, 3600

    def count(self, path):
        return sum(
            path in request.path and "mounts" not in request.path for request in self.requests
        )

    def respond(self, request):
        path, body = request.path, json.loads(request.body or "{}")
        if self.status == "down":
            raise VaultUnavailableError("cannot reach Vault: connection refused")
        if self.status == "sealed":
            return _other("sealed status" if path == "sys/seal-status" else "sealed")
        if path == "sys/seal-status":
            return super().respond(request)
        if path.endswith("/login"):
            if body["role"] == "no":
                return _other("unknown role")
            token = self._lease("token", self.token_ttl_s, self.token_max_s)
            auth = {"lease_duration": self.token_ttl_s, "renewable": self.is_renewable}
            return _recorded_response("/login", auth={"client_token": token, **auth})
        token = self.leases.get(request.token)
        if token is None or not token.is_valid():
            return _other("invalid token")
        return _other("denied") if path in self.denied else self._authorized(path, body, token)

    def _authorized(self, path, body, token):
        if path.startswith("sys/internal/ui/mounts/"):
            return _recorded_response("/".join(path.split("/")[:5]))
        if path == "auth/token/renew-self":
            return _recorded_response("renewed token", auth={"lease_duration": token.renew()})
        if path == "sys/leases/renew":
            lease = self.leases.get(body["lease_id"])
            if lease is None or not lease.is_valid():
                return _other("unknown lease")
            return _recorded_response("renewed lease", lease_duration=lease.renew())
        if path == "database/creds/app":
            user = self._lease("user", self.user_ttl_s, self.user_max_s, token)
            lease = {"lease_id": user, "lease_duration": self.user_ttl_s}
            return _recorded_response(f"v1/{path}", data={"username": user}, **lease)
        if path == "pki/issue/web":
            if not body["common_name"].endswith(".test"):
                return _other("unknown name")
            name = self._lease("certificate", 3600, 3600)
            pair = {"certificate": name, "private_key": f"key of {name}"}
            return _recorded_response(
                f"v1/{path}", data={**pair, "expiration": int(_now_s()) + 3600}
            )
        if data := self.secrets.get(path.removeprefix("secret/data/")):
            return _recorded_response(
                "v1/secret/data/app", data={"data": data}, request_id=str(_now_s())
            )
        return _other("missing")

    def _lease(self, kind, ttl_s, max_s, parent=None):
        name = f"{kind}-{1 + sum(lease.startswith(kind) for lease in self.leases)}"
        self.leases[name] = Lease(ttl_s, _now_s() + ttl_s, _now_s() + max_s, parent)
        return name


def _recorded_response(name, **changes):
    """A recorded response, by its name or a part of its URL, with changes."""
    recorded = (
        exchange["response"] for exchange in RECORDED["exchanges"] if name in exchange["url"]
    )
    response = json.loads(_other(name)[1] if name in RECORDED["others"] else next(recorded))
    for key, value in changes.items():
        response[key] = response[key] | value if isinstance(value, dict) else value
    return 200, json.dumps(response).encode()


class _VaultIdentities(Signed):
    async def named_identity(self, alloc, task, name):
        return f"jwt-of-{alloc.job_id}" if name == "vault_default" else None


class VaultWorld(TemplateWorld):
    """`cluster` is the agent's vault block."""

    def __init__(self, cluster=EXTERNAL, vault=None):
        super().__init__()
        self.cluster, self.vault = cluster, vault or FakeVault()

    def agent(self, **kwargs):
        return super().agent(
            credentials=_VaultIdentities(),
            vault={self.cluster.name: self.cluster},
            connect_vault=lambda _: self.vault,
            **kwargs,
        )

    async def run(self, alloc):
        self.servers.want(alloc)
        await self.servers.until(lambda: self.servers.status(alloc.id) == "running")

    def events(self, alloc):
        reported = self.servers.reported.get(alloc.id)
        return event_messages(self, alloc) if reported and reported.task_states else []

    async def until_event(self, alloc, words, within_s=600):
        async with asyncio.timeout(within_s):
            while not any(words in event for event in self.events(alloc)):
                await asyncio.sleep(0.5)


def using_vault(*texts, block=None, change_mode="restart", **kwargs):
    """An allocation whose task has a vault block, and templates that write local/0, local/1 and so on."""
    templates = [template(t, f"local/{n}", change_mode=change_mode) for n, t in enumerate(texts)]
    return templated(*templates, vault=block or Vault(), **kwargs)
