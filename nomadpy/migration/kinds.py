"""How a kind of object is read, compared, and written, and the kinds that need no module of their own."""

import json
from collections import defaultdict
from dataclasses import dataclass, field
from functools import cached_property
from typing import TYPE_CHECKING, ClassVar
from urllib.parse import quote

from nomadpy.api_client.client import Client, Query, escaped
from nomadpy.api_client.errors import ApiError
from nomadpy.migration.reading import Json, one_of, optional_rows, rows_of

if TYPE_CHECKING:
    from nomadpy.migration.vault_source import VaultSource


class SkippedError(Exception):
    """The object is of a type that is never copied. This is not a failure."""


class NotTakenError(Exception):
    """The object cannot be copied. The message gives the reason and the next step."""


@dataclass(frozen=True)
class Setting:
    """Both clusters and the user's options. `namespace` is "" for all, and `nodes` maps old node names to new ones.

    `planned` holds the names of the objects that a dry run would have written so far, by kind.
    `planned_objects` holds the objects themselves, by kind, namespace and name.
    """

    source: Client
    target: Client
    region: str
    namespace: str
    dry_run: bool
    overwrite: bool
    stopped: bool
    consul_services: bool
    nodes: dict[str, str]
    vault: VaultSource | None = None
    planned: dict[str, set[str]] = field(default_factory=lambda: defaultdict(set))
    planned_objects: dict[tuple[str, str, str], Json] = field(default_factory=dict, repr=False)
    scheduler_config: bool = False
    tokens: bool = False


@dataclass
class Item:
    """One object: its source list entry (`row`), desired state (`wanted`), and destination state (`present`)."""

    namespace: str
    name: str
    row: Json
    wanted: Json = field(default_factory=dict, repr=False)
    present: Json | None = field(default=None, repr=False)
    notes: list[str] = field(default_factory=list)
    behavior: list[str] = field(default_factory=list)
    """How it will behave differently in the destination."""

    @property
    def query(self) -> Query:
        """The query parameters that select the object's namespace."""
        return {"namespace": self.namespace or None}


class Kind:
    """A kind of object stored at `path`/NAME. Methods raise the two errors above, ApiError, and CliError."""

    name: ClassVar[str]
    list_path: ClassVar[str]
    path: ClassVar[str]
    key: ClassVar[str] = "Name"
    namespaced: ClassVar[bool] = False
    not_copied: ClassVar[tuple[str, ...]] = ()

    def __init__(self, setting: Setting) -> None:
        self.setting = setting

    def rows(self, namespace: str) -> list[Json]:
        """List the objects in the source."""
        return optional_rows(self.setting.source, self.list_path, {"namespace": namespace or None})

    def place(self, item: Item) -> str:
        """Return the object's API path."""
        return f"{self.path}/{escaped(item.name)}"

    def read(self, item: Item) -> Json:
        """Read the source object and convert it to its desired state."""
        return self.content(self.fetch(item))

    def fetch(self, item: Item) -> Json:
        """Return the source object."""
        source_object = one_of(self.setting.source, self.place(item), item.query)
        if source_object is None:
            raise SkippedError("it was deleted during the copy")
        return source_object

    def content(self, found: Json) -> Json:
        """Return an object without its cluster-generated fields."""
        generated = (
            "CreateIndex",
            "ModifyIndex",
            "CreateTime",
            "ModifyTime",
            "Hash",
            *self.not_copied,
        )
        return {name: value for name, value in found.items() if name not in generated}

    def find(self, item: Item) -> Json | None:
        """Return the destination object with the same name."""
        return one_of(self.setting.target, self.place(item), item.query)

    def differences(self, item: Item, present: Json) -> list[str]:
        """Return the names of the fields that differ. Values are omitted because they may be secrets."""
        current = self.content(present)
        return [
            name
            for name, value in item.wanted.items()
            if (value or None) != (current.get(name) or None)
        ]

    def check_replacement(self, differences: str) -> None:
        """Raise an error unless the user has agreed to replace an object that differs."""
        if not self.setting.overwrite:
            raise NotTakenError(
                f"already exists with different {differences}: use -overwrite to replace it"
            )

    def is_due(self, item: Item) -> bool:  # noqa: ARG002
        """Return whether to write an object even though an identical one exists."""
        return False

    def write(self, item: Item) -> None:
        """Create or replace the object in the destination."""
        self._put(self.place(item), item.wanted, item)

    def _put(self, path: str, body: Json, item: Item) -> None:
        """With a User-Agent, the destination keeps the extension fields that an object from Nomad lacks."""
        target, headers = self.setting.target, {"User-Agent": "nomadpy-migrate"}
        data = json.dumps(body).encode()
        response = target.raw("PUT", path, data=data, query=item.query, headers=headers)
        if not 200 <= response.status < 300:
            raise target.failed(response, "writing")


class NodePools(Kind):
    name, list_path, path = "node-pool", "/v1/node/pools", "/v1/node/pool"

    def rows(self, namespace: str) -> list[Json]:
        return [row for row in super().rows(namespace) if row["Name"] not in ("all", "default")]


class Quotas(Kind):
    name, list_path, path = "quota", "/v1/quotas", "/v1/quota"

    def content(self, found: Json) -> Json:
        limits = [
            {**limit, "Hash": None, "Region": self.setting.region}
            for limit in found["Limits"] or []
        ]
        if len(limits) > 1:
            raise NotTakenError(
                "it has limits for multiple regions: recreate it with `nomadpy quota apply`"
            )
        return {**super().content(found), "Limits": limits}


class Namespaces(Kind):
    name, list_path, path = "namespace", "/v1/namespaces", "/v1/namespace"
    not_copied = ("HistoryStart",)

    def rows(self, namespace: str) -> list[Json]:
        return [
            row for row in super().rows(namespace) if self.setting.namespace in ("", row["Name"])
        ]


class Policies(Kind):
    name, list_path, path = "policy", "/v1/acl/policies", "/v1/acl/policy"
    not_copied = ("RulesJSON",)

    def read(self, item: Item) -> Json:
        if item.name == "anonymous":
            item.notes.append("it applies to all unauthenticated requests")
        return super().read(item)


class Roles(Kind):
    name, list_path, path = "role", "/v1/acl/roles", "/v1/acl/role/name"
    not_copied = ("ID",)

    def content(self, found: Json) -> Json:
        policies = sorted(found["Policies"] or [], key=lambda link: link["Name"])
        return {**super().content(found), "Policies": policies}

    def write(self, item: Item) -> None:
        role_id = item.present["ID"] if item.present else ""
        self.setting.target.put(
            f"/v1/acl/role/{role_id}".rstrip("/"), {**item.wanted, "ID": role_id}
        )


class Variables(Kind):
    name, list_path, path = "variable", "/v1/vars", "/v1/var"
    key, namespaced, not_copied = "Path", True, ("Lock",)

    def place(self, item: Item) -> str:
        return f"{self.path}/{quote(item.name)}"

    def read(self, item: Item) -> Json:
        variable = super().read(item)
        if not variable.get("Items"):
            raise SkippedError("it contains only a lock, which its holder will reacquire")
        if item.row.get("Lock"):
            item.notes.append("copied without its lock")
        return variable

    def write(self, item: Item) -> None:
        index = item.present["ModifyIndex"] if item.present else 0
        try:
            self.setting.target.put(self.place(item), item.wanted, {**item.query, "cas": index})
        except ApiError as error:
            if error.code == 409:
                # The response body contains the variable's items.
                raise NotTakenError(
                    "it is locked in the destination or was modified during the copy"
                ) from None
            raise


class HostVolumes(Kind):
    """Host volumes, matched by volume name and node name because IDs differ between clusters."""

    name, list_path, path = "volume", "/v1/volumes?type=host", "/v1/volume/host"
    namespaced = True
    not_copied = ("ID", "State", "Allocations", "NodePool", "Constraints")

    def place(self, item: Item) -> str:
        return f"{self.path}/{escaped(item.row['ID'])}"

    def read(self, item: Item) -> Json:
        volume = super().read(item)
        old: str = self._old_names.get(volume["NodeID"]) or volume["NodeID"]
        new = self.setting.nodes.get(old, old)
        item.name += f" on {old}"
        ids = [node["ID"] for node in self._ready_nodes if node["Name"] == new]
        if len(ids) != 1:
            raise NotTakenError(
                f'{len(ids)} ready destination nodes are named "{new}": choose one with -node {old}=NAME'
            )
        item.notes.append(f"its data is not copied and remains in {volume['HostPath']} on {old}")
        if volume["PluginID"]:
            del volume["HostPath"], volume["CapacityBytes"]
        return {**volume, "NodeID": ids[0]}

    def find(self, item: Item) -> Json | None:
        on_node = {**item.query, "node_id": item.wanted["NodeID"]}
        for row in rows_of(self.setting.target, self.list_path, on_node):
            if row["Name"] == item.wanted["Name"]:
                return one_of(self.setting.target, f"{self.path}/{row['ID']}", item.query)
        return None

    def write(self, item: Item) -> None:
        volume = {**item.wanted, "ID": item.present["ID"] if item.present else ""}
        verb = "create" if volume["PluginID"] else "register"
        self._put(f"{self.path}/{verb}", {"Volume": volume}, item)

    @cached_property
    def _old_names(self) -> dict[str, str]:
        return {node["ID"]: node["Name"] for node in rows_of(self.setting.source, "/v1/nodes")}

    @cached_property
    def _ready_nodes(self) -> list[Json]:
        return [
            node for node in rows_of(self.setting.target, "/v1/nodes") if node["Status"] == "ready"
        ]


class Reported(Kind):
    """Objects that are never copied but are listed in the report so that they are not overlooked."""

    reason: ClassVar[str]

    def read(self, item: Item) -> Json:  # noqa: ARG002
        raise SkippedError(self.reason)


class CsiVolumes(Reported):
    name, list_path, key, namespaced = "csi-volume", "/v1/volumes?type=csi", "ID", True
    reason = "its secrets cannot be read: once Nomad has released it, run `nomadpy volume register`"
