"""Find what a job needs from Consul that no node provides, or that the built-in version lacks."""

import re
from collections.abc import Iterator

from nomadpy.jobspec.findings.blocks import MAX_QUOTED, Block, Fields, quoted
from nomadpy.jobspec.findings.cluster import Cluster
from nomadpy.models.consul.catalog import EXTERNAL_ATTRIBUTE

_DOMAIN = re.compile(
    r"\b(service|node|query|connect|virtual|ingress|addr)(?:\.[\w${}-]{1,63}){0,6}?\.consul(?![\w-]|\.\w)"
)
_MISSING_ZONES = {
    "query": "prepared queries",
    "connect": "Connect proxies",
    "ingress": "ingress gateways",
}
_LABELS = re.compile(r"[\w.-]*")
_CONSUL_API = re.compile(
    r"CONSUL_HTTP_(?:ADDR|TOKEN)|(?<=[\w}\]]):(?:8500|8600)\b|consul://|/v1/(?:kv|catalog|health/service)/"
    r"|(?i:consul_sd_configs?|providers[._]consul|(?<!traefik\.)consulcatalog|registry[._]consul|fabiolb/fabio)"
    r'|\b(?:storage|backend|service_registration) "consul"|(?:^|bin/)consul(?:-template|-esm)?$'
    r"|(?<![\w-])consul (?:agent|catalog|kv|lock|members|services|watch)\b"
)
_MISSING_API = re.compile(
    r"CONSUL_GRPC_ADDR|(?<=[\w}\]]):850[1-3]\b|(?<![\w-])consul (?:acl|config|connect|intention|snapshot)\b"
)
_ENVOY = re.compile(r"NOMAD_ENVOY_(?:ADMIN|READY)_ADDR")
TEXT_HINTS = ("consul", "envoy", ":8", "/v1/", "fabio")
"""`in_text` finds nothing in a string that has none of these, in any case."""
_HINT = re.compile("|".join(TEXT_HINTS))
_ENABLE_API = "set consul { builtin = true } on the clients, or external = true if they run Consul"


def in_text(text: str, cluster: Cluster) -> Iterator[str]:
    """Check a string for uses of Consul. Only the matching name is quoted, because the rest may be secret."""
    if not _HINT.search(text.lower()):
        return
    if envoy := _ENVOY.search(text):
        yield f"{quoted(envoy[0])} is never set, because Consul's Envoy sidecar is not used; remove it"
    if _has_external(cluster):
        return
    for match in _DOMAIN.finditer(text):
        before = _LABELS.match(text[max(0, match.start() - MAX_QUOTED) : match.start()][::-1])
        name = ((before[0][::-1] if before else "") + match[0]).lstrip(".")
        name = quoted(name.removeprefix("urlprefix-"))
        if kind := _MISSING_ZONES.get(match[1]):
            yield f"{name} is a Consul DNS name for {kind}, which are not supported; use NAME.service.consul"
        elif cluster.has("attr", "consul.resolve_dns") is False:
            yield (
                f"{name} is a Consul DNS name, and every node forwards those to its host's resolver; "
                "set consul { resolve_dns = true } on the clients"
            )
    if api := _MISSING_API.search(text):
        yield (
            f"{quoted(api[0])} suggests that the task uses a part of Consul's API that is not built in "
            "(HTTPS, gRPC, ACLs, Connect or snapshots); use plain HTTP on port 8500, or an external Consul"
        )
    # A bare "consul" is a provider or a tag, not the program.
    if text != "consul" and (api := _CONSUL_API.search(text)) and _lacks_api(cluster):
        yield f"{quoted(api[0])} suggests that the task uses Consul's API, which no node serves; {_ENABLE_API}"


def in_service(service: Block, cluster: Cluster) -> Iterator[str]:
    """Check a service block for uses of Consul."""
    fields = service.fields
    tags = [str(tag) for name in ("Tags", "CanaryTags") for tag in fields.get(name) or ()]
    if (tag := _first(tags, "urlprefix-")) and _lacks_api(cluster):
        yield f"tag {quoted(tag)} is for Fabio, which reads Consul's API, and no node serves it; {_ENABLE_API}"
    if any(tag.lower() == "traefik.consulcatalog.connect=true" for tag in tags):
        yield (
            'tag "traefik.consulcatalog.connect" makes Traefik ask for Connect certificates, which are not '
            "supported; remove the tag, and give the service a port that Traefik can reach"
        )
    unnamed = not fields.get("Provider") and not fields.get("Connect")
    if unnamed and cluster.defaults_to_consul() is False and _has_external(cluster):
        yield (
            'the service will not be registered in your Consul, because its provider defaults to "nomad"; '
            'set provider = "consul", or set consul { external = true } on the servers too'
        )
    name = service.text("Name")
    if name and "${" not in name and (owner := cluster.older_claim(name)):
        yield (
            f"{owner} has an older claim on the name {quoted(name)}, so other namespaces resolve it to that "
            "service instead of this one; choose another name if they need to reach this one"
        )
    yield from _in_connect(fields.get("Connect") or {})


def in_consul_block(holder: Block) -> Iterator[str]:
    """Check a group's or task's `consul` block, whose settings are for Consul Enterprise."""
    block = holder.fields.get("Consul") or {}
    if block.get("Cluster") not in (None, "", "default"):
        yield "consul.cluster has no effect: there is only one Consul cluster; remove the setting"


def _in_connect(connect: Fields) -> Iterator[str]:
    if connect.get("SidecarTask"):
        yield "sidecar_task has no effect: the node's own proxy replaces Consul's Envoy sidecar; remove it"
    proxy = (connect.get("SidecarService") or {}).get("Proxy") or {}
    if proxy.get("Config"):
        yield "the Connect proxy's config has no effect because it configures Consul's Envoy sidecar; remove it"
    if any(((connect.get("Gateway") or {}).get("Proxy") or {}).values()):
        yield "the gateway's proxy block has no effect because it configures Envoy; remove it"


def _has_external(cluster: Cluster) -> bool:
    return bool(cluster.has("attr", EXTERNAL_ATTRIBUTE))


def _lacks_api(cluster: Cluster) -> bool:
    return cluster.has("attr", "consul.builtin") is False and not _has_external(cluster)


def _first(tags: list[str], prefix: str) -> str:
    """The key of the first tag with this prefix. Values may hold credentials."""
    first_tag = next((tag for tag in tags if tag.lower().startswith(prefix)), "")
    return re.split(r"[= ]", first_tag, maxsplit=1)[0]
