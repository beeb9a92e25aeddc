"""Identify a template's inputs: variables, services, files, Consul's keys and catalog, and Vault secrets.

The syntax is consul-template's: `path@namespace` for variables and `tag.name?ns=namespace` for services.
"""

import re
from typing import Literal, get_args

import msgspec

VaultKind = Literal["secret", "secrets", "pkiCert"]
ConsulKind = Literal["key", "tree", "health", "catalog", "node", "nodes", "datacenters"]
Kind = Literal[
    "variable", "variables", "service", "services", "file", "interfaces", ConsulKind, VaultKind
]

CONSUL_KINDS: tuple[ConsulKind, ...] = get_args(ConsulKind)
VAULT_KINDS: tuple[VaultKind, ...] = ("secret", "secrets", "pkiCert")
MAX_VAULT_PATH = 1024

_NAMESPACE = r"[a-zA-Z0-9-]{1,128}"
_VARIABLE = re.compile(rf"([^@]*)(?:@({_NAMESPACE}|\*)(?:\.([\w-]+))?)?")
_SERVICE = re.compile(rf"(?:([\w=:.-]+)\.)?([\w-]+)(?:\?ns=({_NAMESPACE}))?(?:@([\w.-]+))?")
_SERVICES = re.compile(rf"(?:\?ns=({_NAMESPACE}))?(?:@([\w.-]+))?")

_DISPLAY_NAMES = {
    "variable": "nomadVar",
    "variables": "nomadVarList",
    "service": "nomadService",
    "services": "nomadServices",
    "health": "service",
    "catalog": "services",
    "interfaces": "sockaddr",
}


class TemplateError(Exception):
    """A template cannot be rendered. Text from function arguments is quoted so that it can be redacted."""


class Input(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, order=True):
    """One template input. name: a path, a prefix, or a service. choose: `number|key`, for a service.

    body: the JSON parameters of a write to Vault, which may be secret.
    """

    kind: Kind
    name: str = ""
    namespace: str = ""
    choose: str = ""
    body: str = ""
    datacenter: str = ""

    def __str__(self) -> str:
        """The display form, for task events."""
        location = f"{self.name}@{self.namespace}" if self.namespace else self.name
        return f"{_DISPLAY_NAMES.get(self.kind, self.kind)} {location}".rstrip()


VAULT_TOKEN = Input(kind="secret")
"""The task's own Vault token, which no path can name."""
CURRENT_TOKEN = "\0current"  # noqa: S105 - a placeholder
"""Stands for VAULT_TOKEN in a template's environment, so that the template follows the token and its state never holds it."""


def variable(
    text: str, kind: Literal["variable", "variables"], namespace: str, region: str | None = ""
) -> Input:
    """Read `path@namespace.region`; a list may name all namespaces with `*`. Raises TemplateError.

    namespace: the job's. region: the node's, which is the only one allowed; None allows any.
    """
    match = _VARIABLE.fullmatch(text)
    if match is None or (match[2] == "*" and kind == "variable"):
        raise TemplateError(f"invalid variable path {text!r}; use path or path@namespace")
    if region is not None and match[3] not in (None, region):
        raise TemplateError(f"region {match[3]!r}: templates can only read from their own region")
    return Input(kind=kind, name=match[1].strip("/"), namespace=match[2] or namespace)


def service(text: str, namespace: str, choose: str = "") -> tuple[Input, str, str]:
    """Parse `tag.name?ns=namespace@place` into the input, a tag or "", and a datacenter, region or "". Raises TemplateError."""
    match = _SERVICE.fullmatch(text)
    if match is None:
        raise TemplateError(f"invalid service {text!r}; use name, tag.name, or name?ns=namespace")
    tag, name, other, place = match.groups(default="")
    return (
        Input(kind="service", name=name, namespace=other or namespace, choose=choose),
        tag,
        place,
    )


def services(text: str, namespace: str) -> Input:
    """Parse an optional `?ns=namespace`. Raises TemplateError."""
    match = _SERVICES.fullmatch(text)
    if match is None:
        raise TemplateError(
            f"{text!r} does not specify a namespace; use ?ns=namespace or omit the query"
        )
    return Input(kind="services", namespace=match[1] or namespace)


def vault_path(text: str) -> str:
    """Return a Vault path, with its query if any, without redundant slashes. Raises TemplateError."""
    if len(text) > MAX_VAULT_PATH:
        raise TemplateError(f"the Vault path is longer than {MAX_VAULT_PATH} characters")
    path, mark, query = text.strip().partition("?")
    segments = [segment for segment in path.split("/") if segment]
    if not segments or {".", ".."} & set(segments) or not text.strip().isprintable():
        raise TemplateError(f"invalid Vault path {text!r}; use MOUNT/PATH")
    return "/".join(segments) + mark + query
