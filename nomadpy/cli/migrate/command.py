"""`migrate-from`: its flags, the connection to the source, and the report."""

from __future__ import annotations

import os
import re
from collections import Counter

from nomadpy.cli.client import Client, Settings
from nomadpy.cli.command import JSON, Call, command
from nomadpy.cli.errors import ApiError, CliError, UsageError
from nomadpy.cli.flags import Flag, many, text
from nomadpy.cli.migrate.copying import KINDS, NOT_TAKEN, Outcome, copy_all
from nomadpy.cli.migrate.kinds import Setting
from nomadpy.cli.migrate.reading import rows_of
from nomadpy.cli.output import each_line, say, section, table

ANSWER_S = 60.0
_ADDRESS = re.compile(
    r"https?://([\w-]{1,63}(\.[\w-]{1,63})*\.?|\[[\da-f]*:[\da-f:]+\])(:\d+)?/?", re.I | re.A
)
_KIND_NAMES = [kind.name for kind in KINDS]
_ADVICE_FOR_SOURCE = {
    "Start one with: nomadpy agent -dev, or set NOMAD_ADDR to where one runs": "Check NOMAD_ADDR",
    "NOMAD_ADDR": "the source's address",
    "NOMAD_CACERT": "-source-ca-cert",
    "NOMAD_CLIENT_CERT": "-source-client-cert",
    "NOMAD_CLIENT_KEY": "-source-client-key",
    "NOMAD_TLS_SERVER_NAME": "-source-tls-server-name",
}


@command(
    "migrate-from [options] <address>",
    "Copy node pools, quotas, namespaces, policies, roles, variables, host volumes and jobs from a running Nomad.\n"
    "The source is only read. Services and periodic jobs then run in both clusters, unless you say -stopped.\n"
    "The general options are for this cluster. Exit code 2: something was not taken, and the report says why.",
    flags=(
        Flag("dry-run", "Report what would happen, and write nothing."),
        Flag("stopped", "Start no job. A later run without this flag starts them."),
        Flag("overwrite", "Replace what exists here and differs."),
        Flag("consul-services", "Take jobs with services of Consul, and register those here."),
        many("only", f"Only this kind: {', '.join(_KIND_NAMES)}. Repeatable.", "kind"),
        many("node", "The node here for the volumes of a node there. Repeatable.", "old=new"),
        text("source-namespace", "Only this namespace; all without it.", "namespace"),
        text("source-region", "The region of the source to read.", "region"),
        text("source-token", "The source's token. Overrides NOMAD_SOURCE_TOKEN.", "token"),
        text("source-ca-cert", "File with the CA of the source.", "path"),
        text("source-client-cert", "File with the client certificate for the source.", "path"),
        text("source-client-key", "File with its key.", "path"),
        text("source-tls-server-name", "The name in the source's certificate.", "name"),
        Flag("source-tls-skip-verify", "Do not check the source's certificate."),
        JSON,
    ),
    operands=(1, 1),
    examples=("nomadpy migrate-from -dry-run https://nomad.example.com:4646",),
)
def migrate_from(call: Call) -> int:
    """Copy, and report also when a cluster stops answering."""
    options = call.options
    only = [name for given in options.many("only") for name in given.split(",")]
    if unknown := [name for name in only if name not in _KIND_NAMES]:
        raise UsageError(
            f'invalid value "{unknown[0]}" for flag -only: use {", ".join(_KIND_NAMES)}'
        )
    nodes = dict(given.partition("=")[::2] for given in options.many("node"))
    if not all(nodes.values()):
        raise UsageError("invalid value for flag -node: write OLD=NEW with the names of two nodes")
    namespace = options.text("source-namespace").strip("*")
    source, namespaces, outcomes = _open_source(call, namespace)
    target = Client(call.client.settings._replace(namespace=""))
    setting = Setting(
        source=source,
        target=target,
        region=target.get("/v1/regions")[0],
        namespace=namespace,
        dry_run=options.on("dry-run"),
        overwrite=options.on("overwrite"),
        stopped=options.on("stopped"),
        consul_services=options.on("consul-services"),
        nodes=nodes,
    )
    try:
        outcomes.extend(copy_all(setting, namespaces, only))
    except CliError as error:
        cause = str(error).partition("\n")[0]
        raise CliError(
            f"{cause}\nThe copy is incomplete. Run the command again to go on."
        ) from error
    finally:
        _report(call, outcomes)
    return 2 if any(one.result == NOT_TAKEN for one in outcomes) else 0


def _open_source(call: Call, namespace: str) -> tuple[Client, list[str], list[Outcome]]:
    """The source, the namespaces to copy, and what the report must say about its token."""
    settings = _source_settings(call)
    try:
        source = Client(settings, answer_s=ANSWER_S)
        names = [row["Name"] for row in rows_of(source, "/v1/namespaces")]
        outcomes = _check_token(source)
    except CliError as error:
        message = str(error)
        if isinstance(error, ApiError) and error.code == 403:
            message = "The source refuses the request. Set NOMAD_SOURCE_TOKEN to a management token of it."
        for general, own in _ADVICE_FOR_SOURCE.items():
            message = message.replace(general, own)
        raise CliError(message) from error
    if namespace and namespace not in names:
        raise CliError(f'The source shows no namespace "{namespace}". It has: {", ".join(names)}')
    if not names:
        raise CliError(
            "The source shows no namespace. Set NOMAD_SOURCE_TOKEN to a management token of it."
        )
    return source, [namespace] if namespace else names, outcomes


def _source_settings(call: Call) -> Settings:
    """Nothing is taken over from this cluster's settings: its token must not go to another one."""
    options = call.options
    token = (options.text("source-token") or os.environ.get("NOMAD_SOURCE_TOKEN", "")).strip()
    if not (token.isascii() and token.isprintable()):
        raise CliError("The source's token has characters that no token has.")
    if not _ADDRESS.fullmatch(call.operand()):
        raise UsageError(
            "Write the source as http://HOST:PORT or https://HOST:PORT, without a user or a path"
        )
    return Settings(
        address=call.operand().rstrip("/"),
        region=options.text("source-region"),
        token=token,
        ca_cert=options.text("source-ca-cert"),
        client_cert=options.text("source-client-cert"),
        client_key=options.text("source-client-key"),
        server_name=options.text("source-tls-server-name"),
        skip_verify=options.on("source-tls-skip-verify"),
    )


def _check_token(source: Client) -> list[Outcome]:
    """Nomad shortens lists for other tokens than management ones without a word. Only those may list tokens."""
    if source.raw("GET", "/v1/acl/tokens", query={"per_page": 1}).status != 403:
        return []
    note = "whatever the source hides from this token: set NOMAD_SOURCE_TOKEN to a management token"
    return [Outcome("*", "*", "*", NOT_TAKEN, [note])]


def _report(call: Call, outcomes: list[Outcome]) -> None:
    dry_run = call.options.on("dry-run")
    objects = [{name.title(): value for name, value in one._asdict().items()} for one in outcomes]
    if call.formatted({"DryRun": dry_run, "Objects": objects}):
        return
    rows = [(one.kind, one.namespace or "-", one.name, one.result) for one in outcomes]
    say(table("Kind|Namespace|Name|Result", rows))
    for title, results in (
        ("Notes", ("created", "updated")),
        ("Skipped", ("skipped",)),
        ("Not taken", (NOT_TAKEN,)),
    ):
        lines = [
            f'{one.kind} "{one.name}"{one.namespace and f" in {one.namespace}"}: {note}'
            for one in outcomes
            if one.result in results
            for note in one.notes
        ]
        if lines:
            section(title, each_line(lines))
    counts = Counter(one.result for one in outcomes)
    summary = (
        ", ".join(f"{count} {result}" for result, count in sorted(counts.items())) or "0 objects"
    )
    say(f"\nDry run, nothing was written. It would be: {summary}." if dry_run else f"\n{summary}.")
