"""The template functions that read from Vault: `secret`, `secrets` and `pkiCert`.

An input's value is the JSON text of Vault's response, or None if the secret does not exist.
"""

import json
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from nomadpy.jobspec.template.functions.lookups import Lookups
from nomadpy.jobspec.template.functions.values import Fields, JsonNumber
from nomadpy.jobspec.template.inputs import Input, TemplateError, VaultKind, vault_path

MAX_PARAMETERS = 64 << 10
"""The maximum total length of a call's `key=value` arguments, in characters."""


class VaultLookups:
    """The Vault lookups of one render."""

    def __init__(self, lookups: Lookups) -> None:
        self._lookups = lookups

    def functions(self) -> dict[str, Callable[..., Any]]:
        """Return the functions by their template names."""
        return {"secret": self.secret, "secrets": self.secrets, "pkiCert": self.certificate}

    def secret(self, *arguments: str) -> Fields | None:
        """Read a path, or write to it if `key=value` arguments follow."""
        response = self._response("secret", arguments) if arguments else None
        if response is None:
            return None
        return Fields(
            RequestID=response.get("request_id") or "",
            LeaseID=response.get("lease_id") or "",
            LeaseDuration=_seconds(response.get("lease_duration")),
            Renewable=bool(response.get("renewable")),
            Data=response.get("data") or {},
            Warnings=response.get("warnings") or [],
            Auth=_auth(response.get("auth")),
            WrapInfo=None,
        )

    def secrets(self, path: str) -> list[str]:
        """List the keys below a path. Folders end in a slash."""
        response = self._response("secrets", [path]) if path else None
        return sorted(((response or {}).get("data") or {}).get("keys") or ())

    def certificate(self, *arguments: str) -> Fields | None:
        """Issue a certificate."""
        response = self._response("pkiCert", arguments) if arguments else None
        if response is None:
            return None
        data = response.get("data") or {}
        if not data.get("certificate"):
            raise TemplateError(f"the response from {arguments[0]!r} has no certificate")
        ca_certs = [data.get("issuing_ca"), *(data.get("ca_chain") or ())]
        chain = list(dict.fromkeys(_pem(ca) for ca in ca_certs if ca))
        fields = Fields(
            Cert=_pem(data["certificate"]),
            Key=_pem(data.get("private_key")),
            CA=chain[0] if chain else "",
            CAChain=chain,
        )
        return Fields(fields, Data=fields)

    def _response(self, kind: VaultKind, arguments: Sequence[str]) -> Mapping[str, Any] | None:
        dependency = vault_input(kind, arguments[0], arguments[1:])
        text = self._lookups.get(dependency)
        if text is None:
            self._lookups.missing[dependency] = None
            return None
        response: Mapping[str, Any] = json.loads(text, parse_int=JsonNumber, parse_float=JsonNumber)
        return response


def vault_input(kind: VaultKind, path: str, arguments: Sequence[str] = ()) -> Input:
    """Return the input for a call. Raises TemplateError."""
    if not all(isinstance(argument, str) for argument in (path, *arguments)):
        raise TemplateError("expected a path, optionally followed by key=value strings")
    if sum(map(len, arguments)) > MAX_PARAMETERS:
        raise TemplateError(f"the arguments are longer than {MAX_PARAMETERS} characters")
    values: dict[str, str] = {}
    for argument in filter(None, arguments):
        key, equals, value = argument.partition("=")
        if not equals:
            raise TemplateError(f"argument {argument!r} must have the form key=value")
        values[key.strip()] = value.strip()
    is_write = bool(arguments) or kind == "pkiCert"
    body = json.dumps(values, sort_keys=True) if is_write else ""
    return Input(kind=kind, name=vault_path(path), body=body)


def _auth(auth: Mapping[str, Any] | None) -> Fields | None:
    if not auth:
        return None
    return Fields(
        ClientToken=auth.get("client_token") or "",
        Accessor=auth.get("accessor") or "",
        Policies=auth.get("policies") or [],
        Metadata=auth.get("metadata") or {},
        LeaseDuration=_seconds(auth.get("lease_duration")),
        Renewable=bool(auth.get("renewable")),
    )


def _seconds(number: str | None) -> int:
    return int(number or 0)


def _pem(text: str | None) -> str:
    return f"{text.strip()}\n" if text else ""
