"""Parse and validate the bodies of Consul's registration requests. Pure. Every function raises InvalidRequestError.

Checks that run a command are rejected. HTTP and TCP checks are run by the service's node, which limits their targets.
"""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Iterable
from typing import Any, NoReturn, TypeVar, cast
from urllib.parse import urlsplit

from nomadpy.jobspec.parsing.decode import load_json
from nomadpy.jobspec.parsing.durations import SECOND, go_quote, parse_duration
from nomadpy.models.consul.catalog import (
    NODE_MAINTENANCE,
    SERF_HEALTH,
    SERVICE_MAINTENANCE,
    CheckState,
    CheckStatus,
    ExternalService,
    NodeEntry,
    Probe,
    Registration,
    Removal,
    ServiceDetails,
    TaggedAddress,
)
from nomadpy.runtime.errors import InvalidRequestError, TooLargeError

MAX_BODY = 32 * 1024
MAX_NAME = 255
MAX_TEXT = 1024
"""Characters of a check's output or notes. Longer text is truncated."""
MAX_TAGS = 256
MAX_META, MAX_META_KEY, MAX_META_VALUE = 64, 128, 512
MIN_TTL_S, MAX_DURATION_S = 1.0, 366 * 86_400.0
MIN_DEREGISTER_S = 60.0
"""As in Consul, a shorter DeregisterCriticalServiceAfter is raised to this."""

MIN_INTERVAL_S, MAX_TIMEOUT_S = 1.0, 10.0
"""Other values are clamped to these."""

_METHOD = re.compile(r"[A-Za-z]{0,16}")
_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]*")
_STATUSES = ("passing", "warning", "critical")
_SCRIPTS = ("Args", "ScriptArgs", "Script", "Shell", "DockerContainerID", "OSService")
_PROBES = ("HTTP", "TCP", "UDP", "GRPC", "H2PING", "AliasService", "AliasNode")

T = TypeVar("T")


class _Fields:
    """A JSON object. As in Consul, keys ignore case and underscores, and null means absent."""

    def __init__(self, raw: object, what: str) -> None:
        if not isinstance(raw, dict):
            _fail(f"{what} must be a JSON object")
        self._raw = {_folded(key): (key, value) for key, value in raw.items()}
        self._what = what

    def __bool__(self) -> bool:
        return any(_is_set(value) for _, value in self._raw.values())

    def take(self, name: str, kind: type[T]) -> T:
        """Remove a field and return it, or the empty value of its type."""
        _, value = self._raw.pop(_folded(name), (name, None))
        if value is not None and type(value) is not kind:
            _fail(f"{self._what}.{name} must be {_KINDS[kind]}")
        return kind() if value is None else value

    def text(self, name: str) -> str:
        value = self.take(name, str)
        if len(value) > MAX_NAME or not value.isprintable():
            _fail(f"{self._what}.{name} must be at most {MAX_NAME} printable characters")
        return value

    def part(self, name: str) -> _Fields:
        return _Fields(self.take(name, dict), name)

    def seconds(self, name: str) -> float:
        _, value = self._raw.pop(_folded(name), (name, None))
        try:
            nanoseconds = parse_duration(value) if value and type(value) is str else value or 0
        except ValueError as error:
            _fail(f"{self._what}.{name}: {error}")
        if type(nanoseconds) is not int or not 0 <= nanoseconds <= MAX_DURATION_S * SECOND:
            _fail(f'{self._what}.{name} must be a duration of up to a year, such as "30s"')
        return nanoseconds / SECOND

    def first_set(self, names: Iterable[str]) -> str:
        return next((one for one in names if _is_set(self._raw.get(_folded(one), ("", ""))[1])), "")

    def finish(self, *ignored: str) -> None:
        """Reject any remaining field that is set. Clients send many with empty values."""
        skipped = {_folded(name) for name in (*ignored, "CreateIndex", "ModifyIndex")}
        for folded, (key, value) in self._raw.items():
            if _is_set(value) and folded not in skipped:
                _fail(f"{self._what} field {go_quote(key[:64])} is not supported; remove it")


_KINDS: dict[type, str] = {
    str: "a string",
    int: "an integer",
    bool: "true or false",
    list: "a list",
    dict: "an object",
}


def service_registration(body: bytes, namespace: str, node: str) -> Registration:
    """Parse the body of /v1/agent/service/register."""
    fields = _body(body, "service")
    definitions = [one for one in _check_fields(fields) if one]
    service = _service(fields, "Name")
    checks = []
    for number, one in enumerate(definitions, 1):
        default_id = f"service:{service.id}" + (f":{number}" if len(definitions) > 1 else "")
        name = one.text("Name") or f"Service '{service.name}' check"
        checks.append((service.id, _agent_check(one, _check_id(one) or default_id, name)))
    return Registration(namespace=namespace, node=node, service=service, checks=checks)


def check_registration(body: bytes, namespace: str, node: str) -> Registration:
    """Parse the body of /v1/agent/check/register."""
    fields = _body(body, "check")
    name, service_id = fields.text("Name"), fields.text("ServiceID")
    if not name:
        _fail("Missing check name")
    check = _agent_check(fields, _check_id(fields) or name, name)
    if check.probe is not None and not service_id:
        _fail("an HTTP or TCP check needs a ServiceID; use a TTL check for a node")
    return Registration(namespace=namespace, node=node, checks=[(service_id, check)])


def catalog_registration(body: bytes, namespace: str, datacenter: str) -> tuple[Registration, bool]:
    """Parse the body of /v1/catalog/register. Also return SkipNodeUpdate. datacenter: the default for a new node."""
    fields = _body(body, "registration")
    node, skip_node = _name(fields.text("Node"), "node"), fields.take("SkipNodeUpdate", bool)
    entry = NodeEntry(
        namespace=namespace,
        name=node,
        id=fields.text("ID"),
        address=_address(fields.text("Address")),
        datacenter=fields.text("Datacenter") or datacenter,
        tagged_addresses=_meta(fields, "TaggedAddresses"),
        meta=_meta(fields, "NodeMeta"),
    )
    if not entry.address and not skip_node:
        _fail("Must provide address if SkipNodeUpdate is not set")
    service = fields.part("Service")
    change = Registration(
        namespace=namespace,
        node=node,
        entry=entry if entry.address else None,
        service=_service(service, "Service") if service else None,
        checks=[_static_check(one) for one in _check_fields(fields) if one],
    )
    fields.finish("WriteRequest", "Token")
    return change, skip_node


def catalog_removal(body: bytes, namespace: str) -> Removal:
    """Parse the body of /v1/catalog/deregister."""
    fields = _body(body, "deregistration")
    removal = Removal(
        namespace=namespace,
        node=_name(fields.text("Node"), "node"),
        service_id=fields.text("ServiceID"),
        check_id=fields.text("CheckID"),
    )
    fields.finish("WriteRequest", "Token", "Datacenter", "Address")
    return removal


def check_update(body: bytes, flags: dict[str, str]) -> tuple[CheckStatus, str]:
    """Return the status and output of a TTL update, from the flags if they have a status."""
    if "status" in flags:
        return _status(flags["status"]), flags.get("note", "")[:MAX_TEXT]
    fields = _body(body, "update")
    return _status(fields.take("Status", str)), fields.take("Output", str)[:MAX_TEXT]


def _body(body: bytes, what: str) -> _Fields:
    if len(body) > MAX_BODY:
        raise TooLargeError(f"the request body has {len(body)} bytes; the limit is {MAX_BODY}")
    return _Fields(load_json(body), what)


def _service(fields: _Fields, name_field: str) -> ExternalService:
    name = _name(fields.text(name_field), "service")
    tags = fields.take("Tags", list)
    if len(tags) > MAX_TAGS or any(type(tag) is not str for tag in tags):
        _fail(f"Tags must be a list of at most {MAX_TAGS} strings")
    weights = fields.part("Weights")
    passing, warning = (1, 1)
    if weights:
        passing, warning = weights.take("Passing", int), weights.take("Warning", int)
    if not (0 < passing < 65536 and 0 <= warning < 65536):
        _fail("Invalid Weights: Passing must be from 1 to 65535, and Warning from 0 to 65535")
    tagged = {
        tag: _Fields(one, "TaggedAddresses")
        for tag, one in fields.take("TaggedAddresses", dict).items()
    }
    details = ServiceDetails(
        meta=_meta(fields, "Meta"),
        tagged_addresses={
            tag: TaggedAddress(address=one.text("Address"), port=_port(one))
            for tag, one in tagged.items()
        },
        passing_weight=passing,
        warning_weight=warning,
        enable_tag_override=fields.take("EnableTagOverride", bool),
    )
    service = ExternalService(
        id=fields.text("ID") or name,
        name=name,
        tags=tags,
        address=_address(fields.text("Address")),
        port=_port(fields),
        details=details,
    )
    connect = fields.take("Connect", dict)
    # An empty sidecar_service asks for a sidecar with defaults.
    if any(value is not None and value is not False for value in connect.values()):
        _fail(
            'service field "Connect" is not supported; run the service as a job with a connect block'
        )
    if service.id.startswith("_nomad-"):
        _fail('service IDs that start with "_nomad-" are reserved for jobs; choose another ID')
    fields.finish("Token", "ContentHash", "Datacenter")
    return service


def _check_fields(fields: _Fields) -> list[_Fields]:
    return [fields.part("Check"), *(_Fields(one, "Checks") for one in fields.take("Checks", list))]


def _check_id(fields: _Fields) -> str:
    check_id, short = fields.text("CheckID"), fields.text("ID")
    return check_id or short


def _agent_check(fields: _Fields, check_id: str, name: str) -> CheckState:
    probe = _probe(fields)
    _reject_probes(fields, "use an HTTP, TCP or TTL check, or run the service as a job")
    ttl_s, deregister_s = fields.seconds("TTL"), fields.seconds("DeregisterCriticalServiceAfter")
    if probe is not None and ttl_s:
        _fail("Invalid check: Interval and TTL cannot both be specified")
    if probe is None and ttl_s < MIN_TTL_S:
        _fail(f"Invalid check: TTL must be at least {MIN_TTL_S:g}s")
    check = CheckState(
        id=_unreserved(check_id),
        name=name,
        status=_status(fields.take("Status", str) or "critical"),
        type="ttl" if probe is None else probe.protocol.removesuffix("s"),
        probe=probe,
        notes=fields.take("Notes", str)[:MAX_TEXT],
        ttl_s=ttl_s,
        deregister_after_s=deregister_s and max(deregister_s, MIN_DEREGISTER_S),
    )
    # Consul ignores these in a TTL check too.
    fields.finish("Token", "Timeout", "TLSSkipVerify", "OutputMaxSize", "ServiceID")
    return check


def _probe(fields: _Fields) -> Probe | None:
    url, tcp = fields.text("HTTP"), fields.text("TCP")
    if not (url or tcp):
        return None
    try:
        target = urlsplit(url or f"tcp://{tcp}")
        host = "127.0.0.1" if target.hostname == "localhost" else target.hostname or ""
        address = str(ipaddress.ip_address(host))
        port = target.port or {"http": 80, "https": 443}[target.scheme]
    except (ValueError, KeyError):
        _fail(
            "Invalid check: HTTP must be a URL, or TCP a HOST:PORT, whose host is an IP address or localhost"
        )
    if url and (tcp or target.scheme not in ("http", "https") or target.username is not None):
        _fail(
            "Invalid check: set either TCP, or HTTP to an http:// or https:// URL without credentials"
        )
    interval_s, method = fields.seconds("Interval"), fields.text("Method")
    if not interval_s:
        _fail("Invalid check: Interval must be > 0 for HTTP or TCP checks")
    if not _METHOD.fullmatch(method):
        _fail(f"Invalid check: {go_quote(method)} is not an HTTP method")
    # Redirects are never followed.
    fields.take("DisableRedirects", bool)
    return Probe(
        protocol=target.scheme,
        address=address,
        port=port,
        interval_s=max(interval_s, MIN_INTERVAL_S),
        timeout_s=min(fields.seconds("Timeout") or MAX_TIMEOUT_S, MAX_TIMEOUT_S),
        method=method,
        path=target.path + (f"?{target.query}" if target.query else ""),
        tls_skip_verify=fields.take("TLSSkipVerify", bool),
        tls_server_name=fields.text("TLSServerName"),
    )


def _static_check(fields: _Fields) -> tuple[str, CheckState]:
    """A check in the catalog keeps the status that it is registered with."""
    _reject_probes(fields.part("Definition"), "remove Definition, and register each status change")
    name = fields.text("Name")
    check = CheckState(
        id=_unreserved(fields.text("CheckID") or name),
        name=name,
        status=_status(fields.take("Status", str) or "critical"),
        type=fields.text("Type"),
        notes=fields.take("Notes", str)[:MAX_TEXT],
        output=fields.take("Output", str)[:MAX_TEXT],
    )
    service_id = fields.text("ServiceID")
    fields.finish("Node", "ServiceName", "ServiceTags")
    return service_id, check


def _reject_probes(fields: _Fields, advice: str) -> None:
    if kind := fields.first_set(_SCRIPTS):
        _fail(f"script checks ({kind}) cannot be registered through the API; {advice}")
    if kind := fields.first_set(_PROBES):
        _fail(f"{kind} checks cannot be registered through the API; {advice}")


def _unreserved(check_id: str) -> str:
    if not check_id:
        _fail("Missing check name")
    if check_id.startswith((SERF_HEALTH, NODE_MAINTENANCE, SERVICE_MAINTENANCE, "_nomad-")):
        _fail(f"the check ID {go_quote(check_id)} is reserved; choose another")
    return check_id


def _status(text: str) -> CheckStatus:
    if text not in _STATUSES:
        _fail(f"Invalid check status: '{text[:64]}'. Use passing, warning or critical")
    return cast("CheckStatus", text)


def _name(name: str, what: str) -> str:
    if not name:
        _fail(f"Missing {what} name")
    if not _NAME.fullmatch(name):
        _fail(
            f"invalid {what} name {go_quote(name)}: use letters, digits, dots, dashes and underscores"
        )
    return name


def _address(text: str) -> str:
    try:
        valid = not ipaddress.ip_address(text).is_unspecified and "%" not in text
    except ValueError:
        valid = not text or bool(_NAME.fullmatch(text))
    if not valid:
        _fail(f"Invalid address {go_quote(text)}: use a specific IP address or a hostname")
    return text


def _port(fields: _Fields) -> int:
    port = fields.take("Port", int)
    if not 0 <= port < 65536:
        _fail(f"Invalid port {port}: use 0 to 65535")
    return port


def _meta(fields: _Fields, name: str) -> dict[str, str]:
    meta: dict[str, str] = fields.take(name, dict)
    if len(meta) > MAX_META or not all(
        0 < len(key) <= MAX_META_KEY and type(value) is str and len(value) <= MAX_META_VALUE
        for key, value in meta.items()
    ):
        _fail(
            f"{name} is limited to {MAX_META} strings of {MAX_META_VALUE} characters, "
            f"with keys of 1 to {MAX_META_KEY} characters"
        )
    return meta


def _folded(key: str) -> str:
    return key.replace("_", "").lower()


def _is_set(value: Any, depth: int = 4) -> bool:
    if isinstance(value, dict) and depth:
        return any(_is_set(one, depth - 1) for one in value.values())
    return bool(value) and value != "0s"


def _fail(message: str) -> NoReturn:
    raise InvalidRequestError(message)
