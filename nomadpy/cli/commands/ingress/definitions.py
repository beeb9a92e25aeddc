"""Read named middleware from HCL, or from a file of Traefik's dynamic configuration."""

import os
import re
import tomllib
from collections.abc import Iterator
from typing import Any

import msgspec

from nomadpy.api_client.errors import CliError
from nomadpy.hcl.body_parser import parse_body
from nomadpy.hcl.diagnostics import DiagnosticError, HclError, NamedText
from nomadpy.hcl.evaluate import Evaluator
from nomadpy.hcl.functions.library import library
from nomadpy.jobspec.hcl.block_errors import label_errors, unsupported_argument, unsupported_block
from nomadpy.jobspec.hcl.blocks import BlockReader
from nomadpy.jobspec.parsing.document import Fields, Items, Node, read_yaml_documents
from nomadpy.jobspec.validation.middleware import MAX_BYTES, middleware_errors
from nomadpy.local.file_functions import file_functions
from nomadpy.local.text_input import read_file
from nomadpy.models.network.middleware import NAME, Middleware
from nomadpy.runtime.entropy import SystemEntropy
from nomadpy.runtime.errors import InvalidRequestError
from nomadpy.server.networking.ingress.traefik_middleware import translate
from nomadpy.server.networking.ingress.traefik_rules import TagError

Definitions = dict[str, list[Middleware]]
_MAX_DEPTH = 4
_MAX_KEY_PARTS = 32
# Closing quotes are optional, so that an unterminated string is scanned only once.
_TOML_STRING_OR_COMMENT = re.compile(
    r'"""(?:[^"\\]|\\[\s\S]|"(?!""))*+"{0,5}|"(?:[^"\\\n]|\\.)*+"?'
    r"|'''(?:[^']|'(?!''))*+'{0,5}|'[^'\n]*+'?|#.*"
)


def read_definitions(path: str) -> Definitions:
    """Return a file's middleware by name. Raises CliError unless all of it is valid."""
    parse = _from_traefik if path.lower().endswith((".yml", ".yaml", ".toml")) else _from_hcl
    try:
        definitions = parse(path, read_file(path, max_mb=1))
    except (TagError, msgspec.ValidationError, ValueError, RecursionError) as error:
        raise CliError(f"{path}: {error}") from error
    if not definitions:
        raise CliError(f"{path} defines no middleware.")
    errors = [
        f'{path}: middleware "{name}": {error}'
        for name, blocks in definitions.items()
        for error in (
            middleware_errors(blocks)
            if NAME.fullmatch(name)
            else ["the name must be up to 100 letters, digits, hyphens or underscores"]
        )
    ]
    if errors:
        raise CliError("\n".join(errors))
    return definitions


def _from_hcl(path: str, text: str) -> Definitions:
    """Blocks with the same name apply in order."""
    reader, entropy = BlockReader(), SystemEntropy()
    functions = library(entropy.uuid, entropy.token_bytes, file_functions(os.path.dirname(path)))
    evaluator, problems = Evaluator(text, functions, {}), reader.problems
    definitions: dict[str, list[dict[str, Any]]] = {}
    try:
        body = parse_body(text, problems)
        problems += [
            unsupported_argument(attribute, ()).problem for attribute in body.attributes.values()
        ]
        for block in body.blocks:
            if block.type != "middleware":
                problems.append(unsupported_block(block, ("middleware",), ()).problem)
            elif errors := label_errors(block, "name"):
                problems += errors
            else:
                settings = reader.struct("IngressMiddleware", block, evaluator)
                definitions.setdefault(block.labels[0].text.lower(), []).append(settings)
    except DiagnosticError as error:
        problems.append(error.problem)
    if problems:
        raise CliError(HclError([(NamedText(path, text), problem) for problem in problems]).message)
    return msgspec.convert(definitions, Definitions)


def _from_traefik(path: str, text: str) -> Definitions:
    try:
        document = _toml(text) if path.lower().endswith(".toml") else _yaml(path, text)
        middlewares = document["http"]["middlewares"].items()
    except InvalidRequestError as error:
        raise CliError(error.message) from None
    except ValueError as error:
        raise CliError(f"{path}: {error}") from None
    except KeyError, TypeError, AttributeError:
        raise CliError(f"{path} has no http.middlewares section.") from None
    defined = {str(name).lower(): dict(_flattened(value, ())) for name, value in middlewares}
    if len(defined) < len(middlewares):
        raise CliError(f"{path} has middleware names that differ only in case. Rename one.")
    return {name: translate([name], {name: settings}) for name, settings in defined.items()}


def _toml(text: str) -> Any:
    """tomllib's time and memory grow with the square of the number of parts in a dotted key."""
    keys_and_values = re.split(r"[=,\n]", _TOML_STRING_OR_COMMENT.sub("", text))
    if any(token.count(".") >= _MAX_KEY_PARTS for token in keys_and_values):
        raise ValueError(
            f"a dotted key has more than {_MAX_KEY_PARTS} parts; quote names that contain dots"
        )
    return tomllib.loads(text)


def _yaml(path: str, text: str) -> Any:
    documents = read_yaml_documents(text, path)
    if len(documents) > 1:
        raise CliError(f"{path} has several YAML documents. Apply each from its own file.")
    return _as_written(documents[0]) if documents else None


def _as_written(node: Node) -> object:
    """Keep scalars as text, because YAML would turn the header values `off` and `1.10` into `false` and `1.1`."""
    if isinstance(node, Fields):
        return {entry.key: _as_written(entry.node) for entry in node.entries}
    if isinstance(node, Items):
        return [_as_written(item) for item in node.items]
    return None if node.value is None else node.text


def _flattened(value: object, keys: tuple[str, ...]) -> Iterator[tuple[str, str]]:
    """Yield settings as tags spell them."""
    if isinstance(value, dict) and len(keys) < _MAX_DEPTH:
        if not value:
            yield ".".join(keys), ""
        for key, inner in value.items():
            yield from _flattened(inner, (*keys, str(key).lower()))
        return
    items = value if isinstance(value, list) else [] if value is None else [value]
    if sum(len(item) for item in items if isinstance(item, str)) > MAX_BYTES:
        raise TagError(f'the option "{".".join(keys)}" is larger than {MAX_BYTES} bytes')
    if any(isinstance(item, dict | list) or "{{" in str(item) for item in items):
        raise TagError(
            f'the option "{".".join(keys)}" must be a plain value or a list, without a Go template'
        )
    yield (
        ".".join(keys),
        ",".join(str(item).lower() if isinstance(item, bool) else str(item) for item in items),
    )
