"""Template functions that look up variables, services, files, and environment variables.

If the data has not been fetched yet, the function records the dependency and returns an empty value. The template
is rendered again once everything is available, so rendering itself does no I/O.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Literal

from nomadpy.jobspec.template import inputs
from nomadpy.jobspec.template.functions.text import split_to_map
from nomadpy.jobspec.template.functions.values import Fields, Moment, StringMap
from nomadpy.jobspec.template.inputs import Input, TemplateError

VARIABLE_FUNCTIONS: dict[str, Literal["variable", "variables"]] = {
    "nomadVar": "variable",
    "nomadVarExists": "variable",
    "nomadVarList": "variables",
    "nomadVarListSafe": "variables",
}
"""The functions that read one variable, or a list of them by prefix."""
_META = ("Namespace", "Path", "CreateIndex", "ModifyIndex")


class Metadata(str):
    """A variable without its items. Renders as its path."""

    __slots__ = ("_fields",)
    _fields: dict[str, Any]

    def __new__(cls, raw: Mapping[str, Any]) -> Metadata:
        """raw: the variable in API form."""
        instance = super().__new__(cls, raw.get("Path", ""))
        instance._fields = {
            **{name: raw.get(name) for name in _META},
            **{name: Moment(raw.get(name, 0)) for name in ("CreateTime", "ModifyTime")},
        }
        return instance

    def __gotemplate_lookup__(self, name: str) -> Any:
        return self._fields[name]


class Item(str):
    """One item in a variable. Renders as its value."""

    __slots__ = ("_items", "_key")
    _items: Items
    _key: str

    def __new__(cls, key: str, value: str, items: Items) -> Item:
        """items: all of the variable's items."""
        instance = super().__new__(cls, value)
        instance._key, instance._items = key, items
        return instance

    def __gotemplate_lookup__(self, name: str) -> Any:
        if name == "Key":
            return self._key
        if name in ("Value", "String"):
            return str(self)
        return self._items.of_variable(name)


class Items(StringMap):
    """A variable's items by key, plus the extra accessors that consul-template provides."""

    def __init__(self, raw: Mapping[str, Any], *, strict: bool = False) -> None:
        """raw: the variable in API form, or empty. strict: a missing key is an error instead of an empty value."""
        super().__init__({k: Item(k, v, self) for k, v in (raw.get("Items") or {}).items()})
        self._raw = raw
        self.strict = strict
        self.zero = Item("", "", self)

    def of_variable(self, name: str) -> Any:
        """Return the `Metadata` or `Parent` accessor's value. Raises KeyError for other names."""
        meta = Metadata(self._raw)
        if name == "Metadata":
            return meta
        if name == "Parent":
            return {**meta._fields, "Items": self, "Metadata": meta}
        raise KeyError(name)

    def __gotemplate_lookup__(self, name: str) -> Any:
        match name:
            case "Keys":
                return sorted(self)
            case "Values":
                return [str(self[key]) for key in sorted(self)]
            case "Tuples":
                return [{"K": key, "V": str(self[key])} for key in sorted(self)]
            case "ItemsMap":
                return {key: str(self[key]) for key in sorted(self)}
            case "Metadata" | "Parent":
                return self.of_variable(name)
        return super().__gotemplate_lookup__(name)


class Lookups:
    """The lookups made during one render.

    used: all inputs. missing: inputs that must be fetched first. names: the environment variables read.
    """

    def __init__(
        self,
        known: Mapping[Input, Any],
        environment: Mapping[str, str],
        namespace: str,
        *,
        strict: bool = False,
    ) -> None:
        """known: the inputs fetched so far. namespace: the job's namespace. strict: see Items."""
        self._known = known
        self._environment = environment
        self.namespace = namespace
        self._region = environment.get("node.region", "")
        self._strict = strict
        self.used: dict[Input, None] = {}
        self.missing: dict[Input, None] = {}
        self.names: dict[str, None] = {}

    def functions(self) -> dict[str, Callable[..., Any]]:
        """Return the functions by their template names."""
        return {
            "nomadVar": self.variable,
            "nomadVarExists": self.variable_exists,
            "nomadVarList": self.variables,
            "nomadVarListSafe": self.some_variables,
            "nomadService": self.service,
            "nomadServices": self.services,
            "file": self.file,
            "env": self.env,
            "mustEnv": self.must_env,
            "envOrDefault": self.env_or_default,
            "splitToMap": self.split_to_map,
            "byTag": by_tag,
            "byPort": by_port,
        }

    def split_to_map(self, pairs: str, keys: str, text: str) -> StringMap:
        """Defined here because the handling of missing keys depends on `strict`."""
        mapping = StringMap(split_to_map(pairs, keys, text))
        mapping.strict = self._strict
        return mapping

    # -- the environment --------------------------------------------------------------------------

    def env(self, name: str) -> str:
        return self.env_or_default(name, "")

    def must_env(self, name: str) -> str:
        if not self.env(name):
            raise TemplateError(f"required environment variable {name!r} is empty")
        return self.env(name)

    def env_or_default(self, name: str, default: str) -> str:
        self.names[name] = None
        value = self._environment.get(name, default)
        if name == "VAULT_TOKEN" and value == inputs.CURRENT_TOKEN:
            return str(self.get(inputs.VAULT_TOKEN) or "")
        return value

    # -- variables and files ----------------------------------------------------------------------

    def variable(self, path: str) -> Items:
        if not path:
            return Items({})
        dependency = inputs.variable(path, "variable", self.namespace, self._region)
        result = self.get(dependency)
        if result is None:
            self.missing[dependency] = None
        return Items(result or {}, strict=self._strict and result is not None)

    def variable_exists(self, path: str) -> bool:
        if not path:
            return False
        return self.get(inputs.variable(path, "variable", self.namespace, self._region)) is not None

    def variables(self, *prefix: str) -> list[Metadata]:
        return self._list_variables(prefix)[1]

    def some_variables(self, *prefix: str) -> list[Metadata]:
        """Like `variables`, but wait while the list is empty."""
        dependency, variables = self._list_variables(prefix)
        if not variables:
            self.missing[dependency] = None
        return variables

    def _list_variables(self, prefix: Sequence[str]) -> tuple[Input, list[Metadata]]:
        if len(prefix) > 1:
            raise TemplateError(
                "nomadVarList: expected one prefix, or no arguments to list all variables"
            )
        dependency = inputs.variable("".join(prefix), "variables", self.namespace, self._region)
        return dependency, [Metadata(row) for row in self.get(dependency) or ()]

    def file(self, path: str) -> str:
        if not path:
            return ""
        dependency = Input(kind="file", name=path)
        content = self.get(dependency)
        if content is None:
            self.missing[dependency] = None
        return content or ""

    # -- services ---------------------------------------------------------------------------------

    def service(self, *words: Any) -> list[dict[str, Any]]:
        """Take `name`, or a count, a key and `name` to select a stable subset of the instances."""
        match words:
            case [str(name)]:
                return self._instances(name, "")
            case [int(number), str(key), str(name)] if not isinstance(number, bool):
                return self._instances(name, f"{number}|{key}")
        raise TemplateError(
            "nomadService: expected a service name, optionally preceded by a count and a key"
        )

    def _instances(self, text: str, choose: str) -> list[dict[str, Any]]:
        dependency, tag, place = inputs.service(text, self.namespace, choose)
        rows = [_instance(row) for row in self.get(dependency) or ()]
        return [
            row
            for row in rows
            if (not tag or tag in row["Tags"]) and place in ("", self._region, row["Datacenter"])
        ]

    def services(self, *words: str) -> list[dict[str, Any]]:
        entries = self.get(inputs.services("".join(words), self.namespace)) or ()
        rows = [row for entry in entries for row in entry.get("Services") or ()]
        return [Fields(Name=row["ServiceName"], Tags=sorted(row["Tags"] or ())) for row in rows]

    def get(self, wanted: Input) -> Any:
        """Return an input's value, or None if it has not been read or does not exist."""
        self.used[wanted] = None
        if wanted in self._known:
            return self._known[wanted]
        self.missing[wanted] = None
        return None


def by_tag(rows: Any) -> dict[str, list[Any]]:
    grouped = StringMap()
    grouped.zero = []
    for row in service_rows("byTag", rows):
        for tag in row["Tags"]:
            grouped.setdefault(tag, []).append(row)
    return grouped


def by_port(rows: Any) -> dict[int, list[Any]]:
    grouped: dict[int, list[Any]] = {}
    for row in service_rows("byPort", rows):
        if "Port" not in row:
            raise TemplateError("byPort: expected a list of service instances")
        grouped.setdefault(row["Port"], []).append(row)
    return grouped


def service_rows(name: str, rows: Any) -> list[dict[str, Any]]:
    """Return the argument of function `name` if it is a list of services. Raises TemplateError."""
    if not isinstance(rows, list) or not all(
        isinstance(row, dict) and "Tags" in row for row in rows
    ):
        raise TemplateError(f"{name}: expected a list of services")
    return rows


def _instance(raw: Mapping[str, Any]) -> dict[str, Any]:
    """Convert a service registration to consul-template's field names."""
    status = {"": "passing", "failure": "critical"}.get(raw.get("Status", ""), "pending")
    fields = {
        "ID": raw["ID"],
        "Name": raw["ServiceName"],
        "Node": raw["NodeID"],
        "NodeID": raw["NodeID"],
        "Address": raw["Address"],
        "NodeAddress": raw["Address"],
        "Port": raw["Port"],
        "Datacenter": raw["Datacenter"],
        "Tags": sorted(raw["Tags"] or ()),
        "JobID": raw["JobID"],
        "AllocID": raw["AllocID"],
        "Status": status,
    }
    return Fields(fields)
