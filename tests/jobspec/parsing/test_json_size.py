"""Values are counted without parsing, whatever strings contain."""

import json
import random

import pytest

from nomadpy.jobspec.parsing import json_size
from nomadpy.jobspec.parsing.decode import load_json
from nomadpy.runtime.errors import InvalidRequestError


@pytest.mark.parametrize("piece_bytes", [1, 2, 3, 7, 64])
def test_the_count_is_exact_wherever_the_text_is_cut(piece_bytes, monkeypatch):
    monkeypatch.setattr(json_size, "_PIECE_BYTES", piece_bytes)
    rng = random.Random(piece_bytes)
    values = ["".join(rng.choices('\\",[{\né', k=rng.randrange(6))) for _ in range(500)]
    text = json.dumps(values).encode()
    monkeypatch.setattr(json_size, "MAX_VALUES", 500)
    assert load_json(text) == values
    monkeypatch.setattr(json_size, "MAX_VALUES", 499)
    with pytest.raises(InvalidRequestError, match="limit of 499"):
        load_json(text)
