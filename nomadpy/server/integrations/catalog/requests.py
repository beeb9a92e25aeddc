"""Parse and validate the bodies of Consul's registration requests. Pure. Every function raises InvalidRequestError.

Checks that run a command are rejected. HTTP and TCP checks are run by the service's node, which limits their targets.
"""

import ipaddress
import re
from typing import cast
from urllib.parse import urlsplit

from nomadpy.hcl.durations import go_quote
from nomadpy.jobspec.parsing.decode import load_json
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
from nomadpy.runtime.errors import TooLargeError
from nomadpy.server.integrations.catalog.request_fields import Fields, fail

MAX_BODY = 32 * 1024
MAX_TEXT = 1024
"""Characters of a check's output or notes. Longer text is truncated."""
MAX_TAGS = 256
MAX_META, MAX_META_KEY, MAX_META_VALUE = 64, 128, 512
MIN_TTL_S = 0.001
MIN_DEREGISTER_S = 60.0
"""As in Consul, a shorter DeregisterCriticalServiceAfter is raised to this."""

MIN_INTERVAL_S, MAX_TIMEOUT_S = 1.0, 10.0
"""Other values are clamped to these."""

_METHOD = re.compile(r"[A-Za-z]{0,16}")
_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]*")
_SERVICE_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._#:@-]*")
_STATUSES = ("passing", "warning", "critical")
_SCRIPTS = ("Args", "ScriptArgs", "Script", "Shell", "DockerContainerID", "OSService")
_PROBES = ("HTTP", "TCP", "UDP", "GRPC", "H2PING", "AliasService", "AliasNode")


def service_registration(body: bytes, namespace: str, node: str) -> Registration:
    """Parse the body of /v1/agent/service/register."""
    fields = _body(body, "service")
    definitions = [definition for definition in _check_fields(fields) if definition]
    service = _service(fields, "Name")
    checks = []
    for number, definition in enumerate(definitions, 1):
        default_id = f"service:{service.id}" + (f":{number}" if len(definitions) > 1 else "")
        name = definition.text("Name") or f"Service '{service.name}' check"
        checks.append(
            (service.id, _agent_check(definition, _check_id(definition) or default_id, name))
        )
    return Registration(namespace=namespace, node=node, service=service, checks=checks)


def check_registration(body: bytes, namespace: str, node: str) -> Registration:
    """Parse the body of /v1/agent/check/register."""
    fields = _body(body, "check")
    name, service_id = fields.text("Name"), fields.text("ServiceID")
    if not name:
        fail("Missing check name")
    check = _agent_check(fields, _check_id(fields) or name, name)
    if check.probe is not None and not service_id:
        fail("an HTTP or TCP check needs a ServiceID; use a TTL check for a node")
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
        fail("Must provide address if SkipNodeUpdate is not set")
    service = fields.part("Service")
    change = Registration(
        namespace=namespace,
        node=node,
        entry=entry if entry.address else None,
        service=_service(service, "Service") if service else None,
        checks=[_static_check(definition) for definition in _check_fields(fields) if definition],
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


def _body(body: bytes, label: str) -> Fields:
    if len(body) > MAX_BODY:
        raise TooLargeError(f"the request body has {len(body)} bytes; the limit is {MAX_BODY}")
    return Fields(load_json(body), label)


def _service(fields: Fields, name_field: str) -> ExternalService:
    name = _name(fields.text(name_field), "service")
    tags = fields.take("Tags", list)
    if len(tags) > MAX_TAGS or any(type(tag) is not str for tag in tags):
        fail(f"Tags must be a list of at most {MAX_TAGS} strings")
    weights = fields.part("Weights")
    passing, warning = (1, 1)
    if weights:
        passing, warning = weights.take("Passing", int), weights.take("Warning", int)
    if not (0 < passing < 65536 and 0 <= warning < 65536):
        fail("Invalid Weights: Passing must be from 1 to 65535, and Warning from 0 to 65535")
    tagged = {
        tag: Fields(entry, "TaggedAddresses")
        for tag, entry in fields.take("TaggedAddresses", dict).items()
    }
    details = ServiceDetails(
        meta=_meta(fields, "Meta"),
        tagged_addresses={
            tag: TaggedAddress(address=entry.text("Address"), port=_port(entry))
            for tag, entry in tagged.items()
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
        fail(
            'service field "Connect" is not supported; run the service as a job with a connect block'
        )
    if service.id.startswith("_nomad-"):
        fail('service IDs that start with "_nomad-" are reserved for jobs; choose another ID')
    fields.finish("Token", "ContentHash", "Datacenter")
    return service


def _check_fields(fields: Fields) -> list[Fields]:
    return [
        fields.part("Check"),
        *(Fields(check, "Checks") for check in fields.take("Checks", list)),
    ]


def _check_id(fields: Fields) -> str:
    check_id, short = fields.text("CheckID"), fields.text("ID")
    return check_id or short


def _agent_check(fields: Fields, check_id: str, name: str) -> CheckState:
    probe = _probe(fields)
    _reject_probes(fields, "use an HTTP, TCP or TTL check, or run the service as a job")
    ttl_s, deregister_s = fields.seconds("TTL"), fields.seconds("DeregisterCriticalServiceAfter")
    if probe is not None and ttl_s:
        fail("Invalid check: Interval and TTL cannot both be specified")
    if probe is None and ttl_s < MIN_TTL_S:
        fail(f"Invalid check: TTL must be at least {MIN_TTL_S:g}s")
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


def _probe(fields: Fields) -> Probe | None:
    url, tcp = fields.text("HTTP"), fields.text("TCP")
    if not (url or tcp):
        return None
    try:
        target = urlsplit(url or f"tcp://{tcp}")
        host = "127.0.0.1" if target.hostname == "localhost" else target.hostname or ""
        address = str(ipaddress.ip_address(host))
        port = target.port or {"http": 80, "https": 443}[target.scheme]
    except ValueError, KeyError:
        fail(
            "Invalid check: HTTP must be a URL, or TCP a HOST:PORT, whose host is an IP address or localhost"
        )
    if url and (tcp or target.scheme not in ("http", "https") or target.username is not None):
        fail(
            "Invalid check: set either TCP, or HTTP to an http:// or https:// URL without credentials"
        )
    interval_s, method = fields.seconds("Interval"), fields.text("Method")
    if not interval_s:
        fail("Invalid check: Interval must be > 0 for HTTP or TCP checks")
    if not _METHOD.fullmatch(method):
        fail(f"Invalid check: {go_quote(method)} is not an HTTP method")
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


def _static_check(fields: Fields) -> tuple[str, CheckState]:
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


def _reject_probes(fields: Fields, advice: str) -> None:
    if kind := fields.first_set(_SCRIPTS):
        fail(f"script checks ({kind}) cannot be registered through the API; {advice}")
    if kind := fields.first_set(_PROBES):
        fail(f"{kind} checks cannot be registered through the API; {advice}")


def _unreserved(check_id: str) -> str:
    if not check_id:
        fail("Missing check name")
    if check_id.startswith((SERF_HEALTH, NODE_MAINTENANCE, SERVICE_MAINTENANCE, "_nomad-")):
        fail(f"the check ID {go_quote(check_id)} is reserved; choose another")
    return check_id


def _status(text: str) -> CheckStatus:
    if text not in _STATUSES:
        fail(f"Invalid check status: '{text[:64]}'. Use passing, warning or critical")
    return cast("CheckStatus", text)


def _name(name: str, label: str) -> str:
    if not name:
        fail(f"Missing {label} name")
    if not (_SERVICE_NAME if label == "service" else _NAME).fullmatch(name):
        fail(
            f"invalid {label} name {go_quote(name)}: use letters, digits, dots, dashes and underscores"
        )
    return name


def _address(text: str) -> str:
    try:
        valid = not ipaddress.ip_address(text).is_unspecified and "%" not in text
    except ValueError:
        valid = not text or bool(_NAME.fullmatch(text))
    if not valid:
        fail(f"Invalid address {go_quote(text)}: use a specific IP address or a hostname")
    return text


def _port(fields: Fields) -> int:
    port = fields.take("Port", int)
    if not 0 <= port < 65536:
        fail(f"Invalid port {port}: use 0 to 65535")
    return port


def _meta(fields: Fields, name: str) -> dict[str, str]:
    meta: dict[str, str] = fields.take(name, dict)
    if len(meta) > MAX_META or not all(
        0 < len(key) <= MAX_META_KEY and type(value) is str and len(value) <= MAX_META_VALUE
        for key, value in meta.items()
    ):
        fail(
            f"{name} is limited to {MAX_META} strings of {MAX_META_VALUE} characters, "
            f"with keys of 1 to {MAX_META_KEY} characters"
        )
    return meta
