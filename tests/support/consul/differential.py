"""Send the same requests to a real Consul and to us, and compare the responses.

A scenario is a function `scenario_NAME(consul: Recorder)` in `tests/consul/scenarios/`. Its own assertions run against both
programs. All scenarios share one agent, so each uses its own names and keys. To record a module's scenarios again:

    python -m tests.support.consul.differential MODULE...

UUIDs are compared by order of first appearance, and Raft indexes only by presence. Our responses may have fields that the
recorded Consul lacks, because it is old, and our error messages may continue where its messages end.
"""

import importlib
import json
import re
import sys
from pathlib import Path

from tests.support.consul.agents import ConsulClient, real_consul

DIRECTORY = Path(__file__).parents[2] / "consul"
IGNORED = "<ignored>"

_UUID = re.compile(r"[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}")
_RAFT_INDEXES = ("CreateIndex", "ModifyIndex")
_NUMBERS_IN_PATH = re.compile(r"\b(index|cas)=[1-9][0-9]*")
_HEADERS = ("content-type", "x-consul-knownleader", "x-consul-effective-consistency", "allow")
_HEADERS_BY_PRESENCE = ("x-consul-index", "x-consul-lastcontact")


class Recorder(ConsulClient):
    """A client that keeps a normalized transcript. `raw` sends requests without recording them, as for polling."""

    def __init__(self, client, *, is_real):
        super().__init__(client.port, client.host)
        self.raw = client
        self.is_real = is_real
        self.transcript = []
        self._ids = {}

    def send(self, method, path, body=None, *, headers=None, ignore=(), status_only=False):
        """Send a request and record its response.

        `ignore` names JSON fields, at any depth, whose values may differ. `status_only` is for errors that we word differently.
        """
        response = super().send(method, path, body, headers=headers)
        stable_path = _NUMBERS_IN_PATH.sub(r"\1=N", self._with_stable_ids(path))
        exchange = {"request": f"{method} {stable_path[:200]}", "status": response.status}
        if not status_only:
            # After a failed RPC, Consul sends the zero values of its query headers.
            response_headers = response.headers if response.status != 500 else {}
            exchange["headers"] = {
                name: response_headers[name] for name in _HEADERS if name in response_headers
            } | {name: IGNORED for name in _HEADERS_BY_PRESENCE if name in response_headers}
            if response.body and "json" in response_headers.get("content-type", ""):
                exchange["json"] = self._normalized(response.json, ignore)
            else:
                exchange["text"] = self._with_stable_ids(response.text)
        self.transcript.append(exchange)
        return response

    def _normalized(self, value, ignore, key=""):
        if key in ignore or (key in _RAFT_INDEXES and value):
            return IGNORED
        if isinstance(value, dict):
            return {name: self._normalized(value[name], ignore, name) for name in sorted(value)}
        if isinstance(value, list):
            return [self._normalized(item, ignore) for item in value]
        return self._with_stable_ids(value) if isinstance(value, str) else value

    def _with_stable_ids(self, text):
        return _UUID.sub(lambda m: self._ids.setdefault(m[0], f"<id-{len(self._ids) + 1}>"), text)


def scenarios():
    """Return every scenario by its name, `module/name`."""
    by_name = {}
    for file in sorted((DIRECTORY / "scenarios").glob("[a-z]*.py")):
        module = importlib.import_module(f"tests.consul.scenarios.{file.stem}")
        for name, function in vars(module).items():
            if name.startswith("scenario_"):
                by_name[f"{file.stem}/{name.removeprefix('scenario_')}"] = function
    return by_name


def transcript_of(name, client, *, is_real):
    recorder = Recorder(client, is_real=is_real)
    scenarios()[name](recorder)
    return recorder.transcript


def recording_of(name):
    return [json.loads(line) for line in _file_of(name).read_text().splitlines()]


def differences(theirs, ours):
    """Return one line for each difference between two transcripts."""
    if [exchange["request"] for exchange in theirs] != [exchange["request"] for exchange in ours]:
        return ["the requests differ from the recorded ones; record the scenario again"]
    lines = []
    for number, (expected, actual) in enumerate(zip(theirs, ours, strict=True), 1):
        message = expected.get("text", "").rstrip()
        if expected["status"] >= 400 and message and actual.get("text", "").startswith(message):
            actual["text"] = expected["text"]
        lines += [f"{number}. {expected['request']}: {line}" for line in _diff(expected, actual)]
    return lines


def _diff(expected, actual, path=""):
    if isinstance(expected, dict) and isinstance(actual, dict):
        for key in expected:
            yield from _diff(expected[key], actual.get(key, "<missing>"), f"{path}/{key}")
        # A struct, whose fields are capitalized, may have newer fields. A map of names may not.
        is_struct = any(key[:1].isupper() for key in expected) or path == "/headers"
        if not is_struct and (extra := actual.keys() - expected.keys()):
            yield f"{path}: unexpected { {key: actual[key] for key in sorted(extra)} }"
    elif isinstance(expected, list) and isinstance(actual, list) and len(expected) == len(actual):
        for at, pair in enumerate(zip(expected, actual, strict=True)):
            yield from _diff(*pair, f"{path}/{at}")
    elif expected != actual or type(expected) is not type(actual):
        yield f"{path}: Consul has {expected!r}, we have {actual!r}"


def _file_of(name):
    return DIRECTORY / "recordings" / f"{name}.jsonl"


def record(modules):
    with real_consul() as client:
        for name in scenarios():
            if name.partition("/")[0] in modules:
                lines = map(json.dumps, transcript_of(name, client, is_real=True))
                _file_of(name).parent.mkdir(exist_ok=True)
                _file_of(name).write_text("".join(f"{line}\n" for line in lines))


if __name__ == "__main__":
    record(sys.argv[1:] or {name.partition("/")[0] for name in scenarios()})
