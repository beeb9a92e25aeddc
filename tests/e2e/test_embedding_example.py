"""The guide's warm worker, with the real model from its hub."""

import json
import math
import os
import sys
from datetime import timedelta

import pytest

from nomadpy import sdk
from nomadpy.demo.cluster import free_ports
from tests.support.docs.doc_blocks import ROOT, blocks_of
from tests.support.docs.doc_steps import file_name
from tests.support.partners import HOME, install
from tests.support.real_cluster import real_cluster

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]

PACKAGES = ("tract", "tokenizers>=1,<2", "huggingface_hub")
TIMEOUT = timedelta(minutes=3)


def cosine(first, second):
    product = sum(a * b for a, b in zip(first, second, strict=True))
    return product / math.hypot(*first) / math.hypot(*second)


def test_the_model_serves_from_zero_workers(tmp_path, monkeypatch):
    libraries = HOME / f"embedding-tract-{sys.implementation.cache_tag}"
    if not libraries.exists():
        uv = f"{sys.prefix}/bin/uv"
        install(uv, "pip", "install", "-q", "-p", sys.executable, "--target", libraries, *PACKAGES)
    files = {file_name(block): block.text for block in blocks_of(ROOT / "docs/guide/workers.md")}
    for name in ("embed.py", "embed.hcl"):
        (tmp_path / name).write_text(files[name])
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PATH", f"{sys.prefix}/bin:{os.environ['PATH']}")
    monkeypatch.setenv("PYTHONPATH", f"{ROOT}:{libraries}")
    monkeypatch.setenv("HF_HOME", str(HOME / "models"))
    monkeypatch.setenv("HF_HUB_DISABLE_TELEMETRY", "1")
    [port] = free_ports(1)
    with (
        real_cluster(servers=1, clients=1, plain_http=port) as cluster,
        sdk.Client(f"http://127.0.0.1:{port}") as client,
    ):
        cluster.command(cluster.servers[0], "job", "run", "embed.hcl")
        assert client.health("embed").running == 0
        texts = (
            "The weather is lovely today.",
            "It's so sunny outside!",
            "He drove to the stadium.",
        )
        runs = [client.call("embed", meta={"text": text}, timeout=TIMEOUT) for text in texts]
        weather, sunny, stadium = (json.loads(client.read_stdout(run)) for run in runs)
        assert len({run.instances[0].alloc_id for run in runs}) == 1
    # Sentence Transformers publishes these similarities for this model, in its quickstart.
    assert cosine(weather, sunny) == pytest.approx(0.6660, abs=0.001)
    assert cosine(weather, stadium) == pytest.approx(0.1046, abs=0.001)
