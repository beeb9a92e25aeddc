"""Write the schema that the job editor completes from. `./run apidocs` runs this."""

import json
import typing
from pathlib import Path

import msgspec

from nomadpy.agent.task_checks import SCHEMAS, schema_of
from nomadpy.jobspec.hcl.schema import BLOCKS, schema

FILE = Path(__file__).parents[2] / "nomadpy/ui/src/editor/schema.json"
_TYPES = {str: "string", bool: "bool", int: "int", float: "float", list: "list"}


def _block(attributes=None, blocks=None, *, labeled=False):
    return {"attributes": attributes or {}, "blocks": blocks or {}, "labeled": labeled}


def _job_block(name):
    block_schema = schema(name)
    attributes = {
        key: attribute.shape or attribute.type for key, attribute in block_schema.attributes.items()
    }
    blocks = {key: attribute.type for key, attribute in block_schema.blocks.items()}
    if name == "Task":
        attributes.pop("config", None)
        blocks["config"] = "Config"
    labeled = name == "Job" or bool(block_schema.label)
    labeled |= any(
        block.type == name and block.shape == "by_label"
        for parent in BLOCKS
        for block in schema(parent).blocks.values()
    )
    return _block(attributes, blocks, labeled=labeled)


def _driver_config(struct):
    attributes, blocks = {}, {}
    for field in msgspec.structs.fields(struct):
        kinds = [field.type, typing.get_origin(field.type), *typing.get_args(field.type)]
        nested = any(isinstance(kind, type) and issubclass(kind, msgspec.Struct) for kind in kinds)
        if nested or dict in kinds:
            blocks[field.encode_name] = ""
        else:
            attributes[field.encode_name] = next((_TYPES[k] for k in kinds if k in _TYPES), "any")
    return _block(attributes, blocks)


def text():
    """Return the file's contents, with one block per line."""
    blocks = {
        "File": _block(blocks={"job": "Job", "variable": "InputVariable", "locals": ""}),
        "InputVariable": _block(
            {"type": "type", "default": "any", "description": "string"}, labeled=True
        ),
        **{name: _job_block(name) for name in BLOCKS},
        **{f"Config.{driver}": _driver_config(schema_of(driver)) for driver in SCHEMAS},
    }
    lines = (f"  {json.dumps(name)}: {json.dumps(block)}" for name, block in blocks.items())
    return "{\n" + ",\n".join(lines) + "\n}\n"


if __name__ == "__main__":
    FILE.write_text(text(), encoding="utf-8")
