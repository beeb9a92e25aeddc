"""Send short texts to the guide's embedding model, with and without batches. Needs root, and downloads the model.

    ./run bench embeddings

One agent runs one worker for each variant, and 64 callers use the variants alternately.
"""

import json
import os
import statistics
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from bench import isolated_host
from bench.small_runs import AGENT, started
from nomadpy import sdk
from nomadpy.demo.client import until
from tests.support.docs.doc_blocks import ROOT, blocks_of
from tests.support.docs.doc_steps import file_name
from tests.support.partners import HOME, install

ADDRESS = "http://127.0.0.1:4646"
CALLERS = 64
ROUNDS = 3
SECONDS = 4
PACKAGES = ("tract", "tokenizers>=1,<2", "huggingface_hub")
_LIBRARIES = f"embedding-tract-{sys.implementation.cache_tag}"
_BATCH_SIZES = {"alone": 1, "batched": 32}


def _source() -> str:
    blocks = blocks_of(ROOT / "docs/guide/workers.md")
    source: str = next(block.text for block in blocks if file_name(block) == "embed.py")
    return source


def _register() -> bool:
    config = {"command": sys.executable, "args": ["-c", _source()]}
    task = {"Name": "embed", "Driver": "raw_exec", "Config": config, "Resources": {"MemoryMB": 512}}
    try:
        with sdk.Client(ADDRESS) as client:
            for name, size in _BATCH_SIZES.items():
                job = {
                    "ID": name,
                    "Type": "batch",
                    "ParameterizedJob": {"MetaRequired": ["text"]},
                    "RunPolicy": {"Workers": {"Min": 1, "Max": 1, "BatchSize": size}},
                    "TaskGroups": [{"Name": "embed", "Tasks": [task]}],
                }
                client.request("PUT", "/v1/jobs", {"Job": job})
    except sdk.NomadError:
        return False
    return True


def _rate(job_id: str, seconds: float) -> float:
    start_s = time.monotonic()

    def call(caller: int) -> int:
        count = 0
        with sdk.Client(ADDRESS) as client:
            while time.monotonic() < start_s + seconds:
                client.call(job_id, meta={"text": f"Cat {caller} sits on mat {count}"})
                count += 1
        return count

    with ThreadPoolExecutor(CALLERS) as pool:
        total = sum(pool.map(call, range(CALLERS)))
    return total / (time.monotonic() - start_s)


def _environment(home: Path) -> dict[str, str]:
    return {
        "PYTHONPATH": f"{ROOT}:{home / _LIBRARIES}",
        "HF_HOME": str(home / "models"),
        "HF_HUB_DISABLE_TELEMETRY": "1",
    }


def _download() -> None:
    """The isolated host has no network."""
    if not (libraries := HOME / _LIBRARIES).exists():
        uv = f"{sys.prefix}/bin/uv"
        install(uv, "pip", "install", "-q", "-p", sys.executable, "--target", libraries, *PACKAGES)
    loading = _source().rpartition("sdk.serve")[0]
    subprocess.run([sys.executable, "-c", loading], check=True, env=os.environ | _environment(HOME))


def main() -> None:
    if not isolated_host.is_inside():
        _download()
        sys.argv[1:] = [str(HOME)]
    isolated_host.rerun_inside("bench.embeddings")
    os.environ |= _environment(Path(sys.argv[1])) | {"HF_HUB_OFFLINE": "1"}
    work = Path(tempfile.gettempdir())
    config = work / "agent.json"
    config.write_text(json.dumps(AGENT | {"data_dir": str(work / "data")}))
    with started(sys.executable, "-m", "nomadpy", "agent", "-config", config):
        until(_register, seconds=60, what="the agent")
        for name in _BATCH_SIZES:
            _rate(name, 1)
        rounds = [[_rate(name, SECONDS) for name in _BATCH_SIZES] for _ in range(ROUNDS)]
    alone, batched = map(statistics.median, zip(*rounds, strict=True))
    print(
        f"Texts per second  alone {alone:.0f}  batched {batched:.0f}  ratio {batched / alone:.2f}"
    )


if __name__ == "__main__":
    main()
