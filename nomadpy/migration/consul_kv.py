"""Copy a Consul cluster's KV store into one namespace. Rerunning completes an interrupted copy."""

import json
from collections.abc import Iterator
from typing import NamedTuple

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import ApiError, CliError
from nomadpy.api_client.kv import RolledBackError, transact
from nomadpy.migration.copying import NOT_TAKEN, Outcome
from nomadpy.migration.kinds import NotTakenError, SkippedError
from nomadpy.migration.reading import Json

KIND = "key"
_ACL_ADVICE = "set CONSUL_HTTP_TOKEN to a token that can read every key"


class Source(NamedTuple):
    """Consul's entries at one index. `is_filtered` means that its ACLs hid some."""

    entries: list[Json]
    is_filtered: bool


def read_source(consul: Client, token: str) -> Source:
    """Read every key. Raises CliError."""
    address = consul.settings.address
    response = consul.raw(
        "GET",
        "/v1/kv/",
        query={"recurse": "", "consistent": ""},
        headers={"X-Consul-Token": token} if token else None,
    )
    if response.status == 403:
        raise CliError(f"Consul denied the request: {_ACL_ADVICE}.")
    if response.status == 404 and "x-consul-index" in response.headers:
        raise CliError(f"No keys are visible in {address}. If it has ACLs enabled, {_ACL_ADVICE}.")
    if response.status not in (200, 404):
        raise ApiError(
            response.status, response.body.decode("utf-8", "replace"), f"reading {address}"
        )
    try:
        entries = json.loads(response.body)
    except ValueError, RecursionError:
        entries = None
    if not isinstance(entries, list) or not all(map(_is_entry, entries)):
        raise CliError(f"{address} did not return a Consul API response. Check the address.")
    return Source(entries, response.headers.get("x-consul-results-filtered-by-acls") == "true")


def _is_entry(value: object) -> bool:
    return isinstance(value, dict) and isinstance(value.get("Key"), str)


def copy_keys(
    source: Source, target: Client, *, dry_run: bool, overwrite: bool
) -> Iterator[Outcome]:
    """Copy each key into the target's namespace. Raises CliError if the target does not respond."""
    namespace = target.settings.namespace or "default"
    if source.is_filtered:
        yield Outcome(
            KIND, namespace, "*", NOT_TAKEN, [f"Consul's ACLs hid some keys: {_ACL_ADVICE}"]
        )
    existing = target.get("/v1/kv/entries", {"local": True}, doing="reading the destination's keys")
    present = {entry["Key"]: entry for entry in existing}
    for entry in source.entries:
        key, notes = entry["Key"], []
        try:
            result = _plan(entry, present.get(key), overwrite=overwrite)
            if result != "unchanged" and not dry_run:
                index = present[key]["ModifyIndex"] if key in present else 0
                operation = {"Verb": "cas", "Key": key, "Index": index, **_content(entry)}
                transact(target, [operation], doing="writing key")
        except SkippedError as error:
            result, notes = "skipped", [str(error)]
        except (NotTakenError, RolledBackError, ApiError) as error:
            result, notes = NOT_TAKEN, [" ".join(str(error).split())]
        yield Outcome(KIND, namespace, key, result, notes)


def _plan(entry: Json, present: Json | None, *, overwrite: bool) -> str:
    if entry.get("Session"):
        # A copy would never expire, so it could name a dead leader forever.
        raise SkippedError("it is locked by a session, whose holder will write it again")
    if present is None:
        return "created"
    if _content(present) == _content(entry):
        return "unchanged"
    if present.get("Session"):
        raise NotTakenError("it is locked in the destination")
    if not overwrite:
        raise NotTakenError(
            "already exists with a different value or flags: use -overwrite to replace it"
        )
    return "updated"


def _content(entry: Json) -> Json:
    return {"Value": entry.get("Value") or "", "Flags": entry.get("Flags") or 0}
