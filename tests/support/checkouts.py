"""A project's directory, in which tests run the CLI against an agent that stores jobs but has no Docker."""

import contextlib
import json

from nomadpy.importers.jobs.volumes import VolumeSet
from nomadpy.stacks.release_files import with_revealed_values
from tests.support.cli.faking import run

CONFIG = 'acl { enabled = true }\nclient { options = { "driver.allowlist" = "raw_exec" } }'


class Checkout:
    def __init__(self, api, directory, capsys):
        self.api, self.directory, self.name, self.capsys = api, directory, directory.name, capsys
        directory.mkdir(parents=True)

    def clone(self):
        other = Checkout(self.api, self.directory / "clone" / self.name, self.capsys)
        other.write("compose.yaml", (self.directory / "compose.yaml").read_text())
        return other

    def write(self, name, text):
        (self.directory / name).parent.mkdir(exist_ok=True)
        (self.directory / name).write_text(text)

    def define(self, sections=None, **services):
        base = {"image": "app", "pull_policy": "always", "restart": "always"}
        services = {name: base | fields for name, fields in services.items()}
        self.write("compose.yaml", json.dumps({"services": services, **(sections or {})}))

    def volumes(self, *names):
        """Create them here, because `up` would look for a node with Docker."""
        for name in names:
            volume = VolumeSet("default", frozenset(), frozenset(), False).request(
                f"{self.name}-{name}"
            )
            self.api.put("/v1/volume/host/create", {"Volume": volume})
        return {"volumes": {name: {} for name in names}}

    def cli(self, *words, status=0):
        with contextlib.chdir(self.directory):
            code, out, err = run(self.capsys, *words)
        assert code == status, out + err
        assert "hunter" not in out + err
        return out + err

    def up(self, *words):
        return self.cli("up", "-detach", *words)

    def rejects(self, *words, command=("up", "-detach")):
        def versions():
            return [job["JobModifyIndex"] for job in self.api.get("/v1/jobs")]

        before, printed = versions(), self.cli(*command, *words, status=1)
        assert versions() == before
        return printed[printed.index("No changes were made") :]

    def env(self, service="a"):
        job = with_revealed_values(self.api, self.api.get(f"/v1/job/{self.name}-{service}"))
        return job["TaskGroups"][0]["Tasks"][0]["Env"]

    def forget(self):
        """Leave the stack as an earlier release would have deployed it."""
        path = f"/v1/var/nomad/jobs/~stack-{self.name}"
        record = json.loads(self.api.get(path)["Items"]["record"])
        for key in ("written_mounts", "without_inputs", "project"):
            record.pop(key, None)
        self.api.put(path, {"Items": {"record": json.dumps(record)}})
        self.api.delete(f"/v1/var/nomad/jobs/{self.name}-a/~inputs")
