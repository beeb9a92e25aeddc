"""POST /api/v1/scheduler: subscribe Mesos frameworks and route their calls."""

import asyncio
import hmac
import re

import msgspec
from aiohttp import web

from nomadpy.api.context import Api
from nomadpy.api.mesos import events
from nomadpy.api.mesos.messages import Call, FrameworkInfo, Subscribe
from nomadpy.api.mesos.subscription import YEAR_S, Subscription
from nomadpy.api.request import basic_credentials, body_bytes, write_options
from nomadpy.api.routes.events import until_shutdown
from nomadpy.models import calls
from nomadpy.models.envelope import QueryOptions, WriteOptions
from nomadpy.models.frameworks.framework import Framework, FrameworkKey
from nomadpy.models.frameworks.framework_calls import RegisterCall
from nomadpy.rpc.methods import frameworks
from nomadpy.runtime import logs
from nomadpy.runtime.entropy import SystemEntropy
from nomadpy.runtime.errors import (
    InvalidRequestError,
    NomadError,
    NotFoundError,
    PermissionDeniedError,
)

log = logs.get(__name__)

STREAM_ID = "Mesos-Stream-Id"
JSON = "application/json"
HEARTBEAT_S = 15.0
LINGER_S = 60.0
"""How long a closed subscription still accepts calls and keeps their results."""

_subscriptions: dict[FrameworkKey, Subscription] = {}


async def handle(api: Api, request: web.Request) -> web.StreamResponse:
    """Serve one call."""
    accepted = request.headers.get("Accept", "")
    if "protobuf" in request.content_type or ("protobuf" in accepted and JSON not in accepted):
        raise InvalidRequestError(f"protobuf is not supported; use {JSON}", status=415)
    try:
        call = msgspec.json.decode(await body_bytes(api, request), type=Call, strict=False)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise InvalidRequestError(f"failed to parse the Mesos call: {error}") from error
    options = write_options(api, request, body_namespace=basic_credentials(request)[0])
    if call.type == "SUBSCRIBE" and call.subscribe is not None:
        try:
            return await _subscribe(api, request, call.subscribe, options)
        except NomadError as error:
            if error.status < 500:
                raise
            # The only status that makes a Mesos client retry.
            return web.Response(status=503, text=error.message)
    framework_id = call.framework_id.value if call.framework_id else ""
    subscription = _subscriptions.get((options.namespace, framework_id))
    sent = request.headers.get(STREAM_ID, "").encode(errors="replace")
    if subscription is None or not hmac.compare_digest(sent, subscription.stream_id.encode()):
        raise PermissionDeniedError(
            f"the framework is not subscribed at this agent, or {STREAM_ID} is wrong"
        )
    await subscription.call(api.caller, call, options)
    response = web.Response(status=202)
    # Mesos never closes an idle connection, so its clients fail when the keep-alive timeout does.
    response.force_close()
    return response


async def _subscribe(
    api: Api, request: web.Request, sent: Subscribe, options: WriteOptions
) -> web.StreamResponse:
    info, entropy = sent.framework_info, SystemEntropy()
    framework, role = _framework(info, options.namespace, entropy.uuid())
    reading = QueryOptions(region=options.region, namespace=options.namespace, token=options.token)
    read = calls.Read(id=framework.id, options=reading)
    response = web.StreamResponse(headers={"Content-Type": JSON, STREAM_ID: entropy.uuid()})
    response.enable_chunked_encoding()
    if info.id and info.id.value:
        try:
            await api.caller.call(frameworks.GET, read)
        except NotFoundError:
            removed = events.event_of("ERROR", message="Framework has been removed")
            await response.prepare(request)
            await response.write(events.record(removed))
            return response
    await api.caller.call(frameworks.REGISTER, RegisterCall(body=framework, options=options))
    async with api.caller.open(frameworks.STREAM, read) as stream:
        first = await stream.receive()
        if sent.suppressed_roles:
            await api.caller.call(frameworks.SUPPRESS, calls.Write(id=read.id, options=options))
        key = (options.namespace, framework.id)
        subscription = _subscriptions.setdefault(key, Subscription(framework.id))
        stream_id = subscription.stream_id = response.headers[STREAM_ID]
        subscription.role = role
        subscription.capabilities = frozenset(capability.type for capability in info.capabilities)
        subscribed = events.event_of(
            "SUBSCRIBED", framework_id={"value": read.id}, heartbeat_interval_seconds=HEARTBEAT_S
        )
        try:
            await response.prepare(request)
            await response.write(events.record(subscribed))
            async with until_shutdown(api):
                await subscription.relay(stream, first or b"", response.write)
        except* (NomadError, ConnectionError) as errors:
            log.debug("Mesos stream failed", framework=read.id, error=str(errors.exceptions[0]))
        finally:
            asyncio.get_running_loop().call_later(LINGER_S, _forget, key, stream_id)
    return response


def _framework(info: FrameworkInfo, namespace: str, unique: str) -> tuple[Framework, str]:
    """Return the framework to register, and the Mesos role that its offers name."""
    if len(info.roles) > 1:
        raise InvalidRequestError("a framework can have only one role; subscribe once per role")
    role = info.roles[0] if info.roles else info.role
    name = "-".join(re.findall(r"[A-Za-z0-9]+", info.name[:30])) or "mesos"
    timeout_s = min(info.failover_timeout, YEAR_S) if info.failover_timeout > 1 else 1
    framework = Framework(
        id=(info.id and info.id.value) or f"{name}-{unique[:13]}",
        namespace=namespace,
        role="" if role == "*" else role,
        failover_timeout=int(timeout_s * 1e9),
    )
    return framework, role


def _forget(key: FrameworkKey, stream_id: str) -> None:
    if key in _subscriptions and _subscriptions[key].stream_id == stream_id:
        del _subscriptions[key]
