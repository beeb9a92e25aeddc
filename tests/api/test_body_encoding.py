"""Large bodies are indented in chunks, and encoded once for all waiting clients."""

import asyncio
import gzip
import json
import random

import msgspec
import pytest

from nomadpy.api import body_encoding
from nomadpy.api.body_encoding import in_form

ROWS = [
    {"ID": "plain"},
    {"ID": 'a text with },{"ID" in it'},
    {"ID": "nested", "Rows": [{"ID": 1}, {"ID": 2}, {"ID": []}]},
    {"Other": None},
    {},
    7,
]


@pytest.mark.parametrize("seed", range(12))
async def test_chunked_indentation_matches_single_pass_indentation(seed, monkeypatch):
    monkeypatch.setattr(body_encoding, "INDENTED_AT_ONCE", 10 * seed + 1)
    rows = [ROWS[seed % len(ROWS)], *random.Random(seed).choices(ROWS, k=1000)]
    body = await in_form(msgspec.json.encode(rows), pretty=True, gzip=True)
    assert gzip.decompress(body).decode() == json.dumps(rows, indent=4) + "\n"


async def test_no_single_call_indents_a_whole_long_list(monkeypatch):
    sizes, indent = [], msgspec.json.format

    def counting_indent(data, **options):
        sizes.append(len(data))
        return indent(data, **options)

    monkeypatch.setattr(msgspec.json, "format", counting_indent)
    await in_form(msgspec.json.encode([ROWS[0]] * 100_000), pretty=True, gzip=False)
    assert max(sizes) < 2 * body_encoding.INDENTED_AT_ONCE < sum(sizes)


async def test_shared_compression_survives_the_first_readers_disconnect():
    body = msgspec.json.encode(ROWS * 1000)
    first, second, third = (
        asyncio.create_task(in_form(body, pretty=False, gzip=True)) for _ in range(3)
    )
    await asyncio.sleep(0)
    first.cancel()
    assert await second is await third
    assert gzip.decompress(second.result()) == body
