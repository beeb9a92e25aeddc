"""Merge a Compose override file into its base file, or a service into the service it extends."""

import re

from nomadpy.importers.source import Field, below

PLAIN_NAME = re.compile(r"[\w./-]+")
TAGS = ("!override", "!reset")
HOOKS = ("post_start", "pre_stop")
_REPLACED = ("command", "entrypoint", "healthcheck.test")
"""Lists that a later file replaces. All others are appended to."""
_ONE_OR_MANY = ("env_file", "label_file", "dns", "dns_search", "tmpfs")
"""Lists that can be written as a single item."""
_MAPS = ("environment", "labels", "sysctls", "depends_on", "networks")
"""Fields that can be written as a map or a list."""


def normalize(service: Field) -> None:
    """Normalize fields that have two syntaxes, so that files using different ones can be merged."""
    for mapping in (*(service[key] for key in _MAPS), service["deploy"]["labels"]):
        _make_map(mapping)
    if not service["build"].is_text:
        for key in ("args", "labels", "additional_contexts", "ssh"):
            _make_map(service["build"][key])
        _make_host_list(service["build"]["extra_hosts"])
    for step in service["pre_start"]:
        normalize(step)
    for hook in (hook for kind in HOOKS for hook in service[kind]):
        _make_map(hook["environment"])
    _make_host_list(service["extra_hosts"])


def _make_map(field: Field) -> None:
    """Convert a list of `NAME=VALUE` and `NAME` entries to a map."""
    if field.is_list:
        entries = {}
        for item in field:
            name, equals, value = item.text().partition("=")
            # Keep the value of a mistyped `NAME: VALUE` out of the report.
            path = below(field.path, name) if PLAIN_NAME.fullmatch(name) else item.path
            entries[name] = Field(value if equals else None, item.file, item.line, path)
            entries[name].remarks = item.remarks
            entries[name].lookups = item.lookups
            entries[name].has_variables = item.has_variables
        field.value = entries


def _make_host_list(hosts: Field) -> None:
    """Turn a map of names and their addresses into a list of `NAME:ADDRESS`."""
    if hosts and not hosts.is_list:
        pairs = [
            (name, address) for name, entry in hosts.entries().items() for address in entry.each()
        ]
        for name, address in pairs:
            address.value = f"{name}:{address.text()}"
        hosts.value = [address for _, address in pairs]


def merge(base: Field, later: Field, keys: tuple[str, ...] = ()) -> Field:
    """Merge two fields, possibly modifying `base`. keys: their path from the document root."""
    if later.tag or base.tag == "!reset":
        return later
    setting = ".".join(keys[2:]) if keys[:1] == ("services",) else ""
    if setting == "logging" and _changes_driver(base, later):
        # Docker rejects another driver's options.
        return later
    if isinstance(base.value, dict) and (not later or isinstance(later.value, dict)):
        for name, child in later.entries().items():
            earlier = base.value.get(name)
            base.value[name] = child if earlier is None else merge(earlier, child, (*keys, name))
        return base
    if setting in _ONE_OR_MANY or (base.is_list and later.is_list and setting not in _REPLACED):
        return Field(_joined(base.each(), later.each(), setting), base.file, base.line, base.path)
    return later


def drop_reset(document: Field) -> None:
    """Remove the fields that are tagged `!reset`, once all files are merged."""
    if isinstance(document.value, dict):
        entries = document.value.items()
        document.value = {key: child for key, child in entries if child.tag != "!reset"}
    # A step's tags apply to what it inherits from its service.
    if not (document.is_list and document.path.endswith(".pre_start")):
        for child in document.children():
            drop_reset(child)


def _changes_driver(base: Field, later: Field) -> bool:
    drivers = base["driver"].value, later["driver"].value
    return None not in drivers and drivers[0] != drivers[1]


def _joined(earlier: list[Field], later: list[Field], setting: str) -> list[Field]:
    if setting == "extra_hosts":
        # Lookups use a name's first address, so remove the earlier entry.
        replaced = {_host(item) for item in later}
        return [item for item in earlier if _host(item) not in replaced] + later
    if setting in ("env_file", "label_file", "volumes", "configs", "secrets", "tmpfs"):
        # The last item wins, so duplicates matter.
        return earlier + later
    known = {content_of(item) for item in earlier}
    return earlier + [item for item in later if content_of(item) not in known]


def _host(entry: Field) -> str:
    return re.split("[:=]", entry.text())[0]


def content_of(field: Field) -> object:
    """Return the value without source positions, for comparison."""
    if isinstance(field.value, dict):
        return frozenset((key, content_of(item)) for key, item in field.value.items())
    return tuple(map(content_of, field)) if field.is_list else field.value
