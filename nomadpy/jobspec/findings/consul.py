"""Find a job's dependencies on Consul: DNS names, API addresses, and service tags and fields."""

from __future__ import annotations

import re
from collections.abc import Iterator

from nomadpy.jobspec.findings.blocks import MAX_QUOTED, Block, quoted

_DOMAIN = re.compile(
    r"\b(?:service|node|query|connect|virtual|ingress|addr)(?:\.[\w${}-]{1,63}){0,6}?\.consul(?![\w-]|\.\w)"
)
_LABELS = re.compile(r"[\w.-]*")
_CONSUL_API = re.compile(
    r"CONSUL_(?:HTTP|GRPC)_(?:ADDR|TOKEN)|(?<=[\w}\]]):(?:850[0-3]|8600)\b|consul://|/v1/(?:kv|catalog|health/service)/"
    r"|(?i:consul_sd_configs?|providers[._]consul|(?<!traefik\.)consulcatalog|registry[._]consul|fabiolb/fabio)"
    r'|\b(?:storage|backend|service_registration) "consul"|(?:^|bin/)consul(?:-template|-esm)?$'
    r"|(?<![\w-])consul (?:acl|agent|catalog|config|connect|intention|kv|lock|members|services|snapshot|watch)\b"
)
_ENVOY = re.compile(r"NOMAD_ENVOY_(?:ADMIN|READY)_ADDR")
_CATALOG_FIELD = re.compile(r"\.((?:Service|Node)(?:Meta|TaggedAddresses))\b")
_HINTS = ("consul", "envoy", ":8", "/v1/", "fabio")
_AGENT_SERVICE = re.compile(r'\bservice\s+"((?:[\w-]+\.)?(?:consul|nomad|nomad-client|vault))["@|]')
_CONSUL_ONLY = {
    "Meta": "meta",
    "CanaryMeta": "canary_meta",
    "TaggedAddresses": "tagged_addresses",
    "Weights": "weights",
    "EnableTagOverride": "enable_tag_override",
}


def in_text(text: str) -> Iterator[str]:
    """What one string of a job needs. Only the matching name is repeated, because the rest may be a secret."""
    lowered = text.lower()
    if any(hint in lowered for hint in _HINTS):
        for found in _DOMAIN.finditer(text):
            before = _LABELS.match(text[max(0, found.start() - MAX_QUOTED) : found.start()][::-1])
            name = ((before[0][::-1] if before else "") + found[0]).lstrip(".")
            name = name.removeprefix("urlprefix-")
            yield f"{quoted(name)} is a Consul DNS name, which nomadpy does not resolve; {_dns_fix(name)}"
        # A bare "consul" is a provider or a tag, not the program.
        if text != "consul" and (api := _CONSUL_API.search(text)):
            yield (
                f"{quoted(api[0])} suggests that the task uses Consul's API, which nomadpy does not provide; "
                "read services from /v1/services or with nomadService, and keys from variables"
            )
        if envoy := _ENVOY.search(text):
            yield f"{quoted(envoy[0])} is never set, because Consul's Envoy sidecar is not used; remove it"
    for found in _CATALOG_FIELD.finditer(text):
        yield (
            f"{quoted(found[1])} is a field of Consul's catalog, which services do not have here; "
            "use .Tags or .Address"
        )
    for found in _AGENT_SERVICE.finditer(text):
        yield (
            f"{quoted(found[1])} is a service that Nomad agents register in Consul, so it has no instances "
            "here; use a fixed address, or ${NOMAD_UNIX_ADDR} for the cluster's API"
        )


def _dns_fix(name: str) -> str:
    if name.endswith(".service.consul"):
        return f"use {name.removesuffix('consul')}nomad"
    return "use NAME.service.nomad"


def in_service(service: Block) -> Iterator[str]:
    """What a service block expects from Consul. On Nomad, a service without a provider is registered there."""
    fields = service.fields
    tags = [str(tag) for name in ("Tags", "CanaryTags") for tag in fields.get(name) or ()]
    by_default = not fields.get("Provider")
    if tag := _first(tags, "urlprefix-"):
        yield (
            f"tag {quoted(tag)} is for Fabio, which only reads Consul and will not see this service; "
            "use a proxy block with host_names, or Traefik's Nomad provider"
        )
    if tag := _first(tags, "traefik.consulcatalog."):
        yield f"tag {quoted(tag)} is for Traefik's Consul provider; use its Nomad provider and remove the tag"
    elif by_default and (tag := _first(tags, "traefik.")):
        yield (
            f"tag {quoted(tag)} is not registered in Consul, where Nomad would put this service; "
            'enable providers.nomad in Traefik, and set provider = "nomad" to confirm'
        )
    for wire, name in _CONSUL_ONLY.items():
        if by_default and fields.get(wire):
            yield f"{name} has no effect, because only Consul stores it; use tags, or remove it"
    connect = fields.get("Connect") or {}
    if connect.get("SidecarTask"):
        yield "sidecar_task has no effect: the node's own proxy replaces Consul's Envoy sidecar; remove it"
    if ((connect.get("SidecarService") or {}).get("Proxy") or {}).get("Config"):
        yield "the Connect proxy's config has no effect because it configures Consul's Envoy sidecar; remove it"


def _first(tags: list[str], prefix: str) -> str:
    """The key of the first tag with this prefix. Values may hold credentials."""
    found = next((tag for tag in tags if tag.lower().startswith(prefix)), "")
    return re.split(r"[= ]", found, maxsplit=1)[0]
