"""docs/openapi.json and docs/reference/api.md match the routes, the structs and real Nomad responses."""

import json
from pathlib import Path
from typing import Any

import jsonschema_rs
import pytest

from tests.support.wire.openapi import openapi, operation_for, strict
from tests.wire.write_api_documents import OPENAPI, PAGE, openapi_text, page_text

REFERENCE = Path(__file__).parent / "reference"


def test_the_documents_are_current() -> None:
    hint = "run ./run apidocs"
    assert OPENAPI.read_text(encoding="utf-8") == openapi_text(), hint
    assert PAGE.read_text(encoding="utf-8") == page_text(PAGE.read_text(encoding="utf-8")), hint


def test_the_document_names_each_operation_once() -> None:
    operations = [operation for path in openapi()["paths"].values() for operation in path.values()]
    names = [operation["operationId"] for operation in operations]
    assert len(names) == len(set(names)) > 200


def test_the_document_lists_pages_filters_and_waits_only_where_they_work() -> None:
    paths = openapi()["paths"]

    def shared(path: str) -> set[str]:
        references = [parameter.get("$ref", "") for parameter in paths[path]["get"]["parameters"]]
        return {reference.partition("/read_")[2] for reference in references if reference}

    scope, waits = {"region", "namespace"}, {"stale", "index", "wait"}
    pages = {"filter", "per_page", "next_token", "reverse"}
    assert shared("/v1/allocations") == scope | waits | pages | {"prefix"}
    assert shared("/v1/node/pool/{pool}/nodes") == scope | waits | pages
    for path in ("/v1/job/{job}", "/v1/job/{job}/allocations", "/v1/node/{node}/allocations"):
        assert shared(path) == scope | waits
    assert shared("/v1/client/fs/ls/{alloc}") == scope


def recorded() -> list[Any]:
    """Return the successful JSON exchanges with a real Nomad."""
    exchanges = [
        json.loads(line)
        for file in sorted(REFERENCE.glob("*.jsonl"))
        for line in file.read_text(encoding="utf-8").splitlines()
    ]
    return [
        exchange
        for exchange in exchanges
        if exchange["response"]["status"] == 200
        and "json" in exchange["response"]["headers"].get("Content-Type", "")
    ]


@pytest.mark.slow
def test_real_nomad_responses_match_the_document() -> None:
    document = strict(openapi())
    checked, errors = 0, list[str]()
    for exchange in recorded():
        request = exchange["request"]
        path, method = operation_for(request["method"], request["path"].partition("?")[0])
        response = document["paths"][path][method.lower()]["responses"]["200"]
        schema = response["content"].get("application/json", {}).get("schema")
        if schema is None:
            continue
        checked += 1
        checker = jsonschema_rs.Draft202012Validator(
            {**schema, "components": document["components"]}
        )
        errors += [
            f"{request['method']} {path} {problem.instance_path}: {problem.message}"
            for problem in checker.iter_errors(exchange["response"]["body"])
        ]
    assert errors == []
    assert checked > 180
