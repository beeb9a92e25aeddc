"""No automatic revert brings back a secret that a user has replaced."""

from unittest import mock

import pytest

from nomadpy.models import calls
from nomadpy.rpc.methods import variables
from nomadpy.runtime.errors import NomadError
from nomadpy.server.access.variables import stored_items
from tests.support.server.release_world import service, stack

KEY = "-----BEGIN PRIVATE KEY-----\n{}\n-----END PRIVATE KEY-----"


def template(text, destination="local/app.conf"):
    return {"Templates": [{"DestPath": destination, "EmbeddedTmpl": text}]}


def stored_file(item, destination="secrets/0-app-conf"):
    text = f"{{{{ with nomadVar `PATH` }}}}{{{{ (index . `{item}`).Value }}}}{{{{ end }}}}"
    return lambda value: (template(text, destination), {item: value})


def supplied(name):
    return lambda value: ({"Env": {name: "${secret.imported.env_0}"}}, {"env_0": value})


def literal(fields):
    return lambda value: (fields(value), {})


SECRETS = {
    "value from .env": supplied("STRIPE"),
    "command with a value from .env": lambda value: (
        {"Config": {"args": ["${secret.imported.command_0}"]}},
        {"command_0": value},
    ),
    "Compose secret": stored_file("stripe"),
    "mounted key": lambda value: stored_file("file_pem")(KEY.format(value)),
    "mounted setting": lambda value: stored_file("file_conf")(f"port: 1\napi_key: {value}\n"),
    "mounted password": stored_file("file_txt", "secrets/0-db-password-txt"),
    "password": literal(lambda value: {"Env": {"PGPASSWORD": value}}),
    "one of several keys": literal(lambda value: {"Env": {"API_KEYS": f"kept,{value}"}}),
    "URL": literal(lambda value: {"Env": {"DB": f"postgres://app:{value}@db/app"}}),
    "flag": literal(lambda value: {"Config": {"args": ["--requirepass", value]}}),
    "label": literal(lambda value: {"Config": {"labels": {"backup.token": value}}}),
    "template": literal(lambda value: template(f"define('DB_PASSWORD', '{value}');")),
}
SETTINGS = {
    "version from .env": supplied("APP_VERSION"),
    "mounted file": lambda value: stored_file("file_conf")(
        f"proxy_pass http://{value};\ntoken=kept"
    ),
    "variable": literal(lambda value: {"Env": {"GREETING": value, "PASSWORD": "kept"}}),
    "host in a URL": literal(lambda value: {"Env": {"DB": f"postgres://app:kept@{value}/app"}}),
    "command": literal(lambda value: {"Config": {"args": ["--token", "kept", value]}}),
}


async def version(app, number, supply, value, **options):
    """Return a job, after storing its release's variable as `up` does."""
    spec, path = service("site", number, **options), f"nomad/jobs/site/group/~{number:012}"
    fields, items = supply(value)
    task = spec["TaskGroups"][0]["Tasks"][0]
    task |= fields | {"Config": task["Config"] | fields.get("Config", {})}
    if items:
        await app.world.call(variables.APPLY, calls.VariableApply(op="set", path=path, items=items))
        task["Secrets"] = [{"Name": "imported", "Provider": "nomad", "Path": path}]
        for block in task.get("Templates", ()):
            block["EmbeddedTmpl"] = block["EmbeddedTmpl"].replace("PATH", path)
    return spec


@pytest.mark.parametrize("name", [*SECRETS, *SETTINGS])
async def test_a_failed_release_stays_only_if_it_replaced_a_secret(name):
    supply = (SECRETS | SETTINGS)[name]
    async with stack() as app:
        await app.up(await version(app, 1, supply, "leaked"))
        release = await app.up(await version(app, 2, supply, "fresh", fails=True))
        assert release.status == "failed"
        assert app.running() == ([] if name in SECRETS else [("site", 1)])
        notes = " ".join(release.notes)
        assert ("replaced secret" in notes) == (name in SECRETS)
        assert "leaked" not in notes


@pytest.mark.parametrize("value", ["leaked", "fresh"])
async def test_auto_revert_keeps_a_replaced_secret_out_too(value):
    async with stack() as app:
        await app.up(await version(app, 1, supplied("KEY"), "leaked", AutoRevert=True))
        await app.up(await version(app, 2, supplied("KEY"), value, fails=True, AutoRevert=True))
        assert app.running() == ([("site", 1)] if value == "leaked" else [])


async def test_a_later_release_does_not_fall_back_past_the_replacement():
    async with stack() as app:
        await app.up(await version(app, 1, supplied("KEY"), "leaked"))
        for number in (2, 3):
            release = await app.up(await version(app, number, supplied("KEY"), "fresh", fails=True))
        assert app.running() == []
        assert release.notes == (
            '"site" was not reverted, because that would bring back the replaced secret in KEY.',
        )


async def test_a_secret_that_cannot_be_compared_counts_as_replaced():
    async with stack() as app:
        await app.up(await version(app, 1, supplied("KEY"), "leaked"))
        with mock.patch.object(stored_items, "stored_items", side_effect=NomadError("no key")):
            release = await app.up(await version(app, 2, supplied("KEY"), "fresh", fails=True))
        assert app.running() == []
        assert "cannot be decrypted" in " ".join(release.notes)
