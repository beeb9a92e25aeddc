"""The flags, source connection, and report for `migrate-from`."""

import itertools
import os
import re
from collections import Counter
from collections.abc import Iterator

from nomadpy.api_client.client import Client, Settings
from nomadpy.api_client.errors import ApiError, CliError, UsageError
from nomadpy.cli.commands.migrate.move import MOVE_FLAGS, move_options, run_move, show_differences
from nomadpy.cli.core.command import JSON, Call, command
from nomadpy.cli.core.flags import Flag, many, text
from nomadpy.cli.core.output import say, section, table
from nomadpy.migration import consul_kv, consul_services
from nomadpy.migration.copying import KINDS, NOT_TAKEN, Outcome, copy_all
from nomadpy.migration.kinds import Setting
from nomadpy.migration.reading import rows_of
from nomadpy.migration.vault_source import VaultSource
from nomadpy.runtime.errors import ConfigError
from nomadpy.runtime.printable import each_line
lazy from nomadpy.agent.vault.operator_client import OperatorClient

ANSWER_S = 60.0
_ADDRESS = re.compile(
    r"https?://([\w-]{1,63}(\.[\w-]{1,63})*\.?|\[[\da-f]*:[\da-f:]+\])(:\d+)?/?", re.I | re.A
)
_KIND_NAMES = [kind.name for kind in KINDS]
_NOMAD_ONLY_FLAGS = (
    "stopped",
    "start",
    "move",
    "scheduler-config",
    "tokens",
    "consul-services",
    "vault",
    "vault-path",
    "only",
    "node",
    "source-namespace",
    "source-region",
)
_ADVICE_FOR_SOURCE = {
    "Check that the agent is running and that NOMAD_ADDR is correct. For a local test cluster, run: nomadpy agent -dev": "Check NOMAD_ADDR",
    "NOMAD_ADDR": "the source address",
    "NOMAD_CACERT": "-source-ca-cert",
    "NOMAD_CLIENT_CERT": "-source-client-cert",
    "NOMAD_CLIENT_KEY": "-source-client-key",
    "NOMAD_TLS_SERVER_NAME": "-source-tls-server-name",
}


@command(
    "migrate-from [options] <address>",
    "Copy node pools, quotas, namespaces, policies, roles, auth methods, binding rules, variables, host "
    "volumes, and jobs from a running Nomad cluster.\n\n"
    "Only -move modifies the source cluster. Jobs are copied as stopped, so that none runs in both "
    "clusters; start each with -move. The general options apply to the destination cluster.\n\n"
    "With -consul-kv, the address is a Consul agent instead, and its KV store is copied into one "
    "namespace.\n\n"
    "The exit code is 2 if any object could not be copied, or if a move went back. The report gives the reason.",
    flags=(
        Flag("dry-run", "Report what would be copied without making changes."),
        Flag("stopped", "Copy jobs without starting them. This is the default."),
        Flag(
            "start",
            "Also start the services and schedules that have no data. They run in both clusters until you stop the old ones.",
        ),
        Flag("overwrite", "Replace existing objects that differ from the source."),
        Flag(
            "scheduler-config",
            "Copy the scheduler algorithm, preemption and memory oversubscription, which affect every job here.",
        ),
        Flag("tokens", "Copy client tokens with their secrets, so that pipelines keep working."),
        *MOVE_FLAGS,
        Flag(
            "consul-services",
            "Change the provider of Consul services to nomad, so that they are not registered in an external Consul.",
        ),
        Flag(
            "consul-kv",
            "Copy the KV store of the Consul agent at the address, using -source-token or CONSUL_HTTP_TOKEN.",
        ),
        Flag(
            "vault",
            "Copy the KV secrets of the Vault at VAULT_ADDR to variables, and propose an ACL policy for each job "
            'that uses Vault. The secrets go to the -source-namespace, or to "default".',
        ),
        many(
            "vault-path",
            "Like -vault, but copy only this mount or folder. Can be repeated.",
            "path",
        ),
        many(
            "only",
            f"Copy only this object type: {', '.join(_KIND_NAMES)}. Can be repeated.",
            "kind",
        ),
        many(
            "node",
            "Map a source node to the destination node that gets its volumes. Can be repeated.",
            "old=new",
        ),
        text(
            "source-namespace", "Copy only this namespace. Defaults to all namespaces.", "namespace"
        ),
        text("source-region", "The source region to read from.", "region"),
        text(
            "source-token", "The ACL token for the source. Overrides NOMAD_SOURCE_TOKEN.", "token"
        ),
        text("source-ca-cert", "The CA certificate file used to verify the source.", "path"),
        text("source-client-cert", "The client certificate file for the source.", "path"),
        text(
            "source-client-key", "The private key file for the source client certificate.", "path"
        ),
        text(
            "source-tls-server-name",
            "The server name to expect in the source's certificate.",
            "name",
        ),
        Flag("source-tls-skip-verify", "Skip verification of the source's certificate."),
        JSON,
    ),
    operands=(1, 1),
    examples=(
        "nomadpy migrate-from -dry-run https://nomad.example.com:4646",
        "nomadpy migrate-from -move web https://nomad.example.com:4646",
        "nomadpy migrate-from -consul-kv http://127.0.0.1:8500",
    ),
)
def migrate_from(call: Call) -> int:
    """Copy the objects and print the report, even if a cluster stops responding."""
    options = call.options
    only = [name for value in options.many("only") for name in value.split(",")]
    move = move_options(options, only)
    if options.on("start") and options.on("stopped"):
        raise UsageError("-start cannot be used with -stopped")
    if options.on("consul-kv"):
        return _copy(call, _consul_keys(call), [])
    if unknown := [name for name in only if name not in _KIND_NAMES]:
        raise UsageError(
            f'invalid value "{unknown[0]}" for flag -only: use {", ".join(_KIND_NAMES)}'
        )
    nodes = dict(value.partition("=")[::2] for value in options.many("node"))
    if not all(nodes.values()):
        raise UsageError("invalid value for flag -node: use OLD=NEW, where both are node names")
    namespace = options.text("source-namespace").strip("*")
    source, namespaces, outcomes = _open_source(call, namespace)
    target = Client(call.client.settings._replace(namespace=""), listener=call.client.listener)
    setting = Setting(
        source=source,
        target=target,
        region=target.get("/v1/regions")[0],
        namespace=namespace,
        dry_run=options.on("dry-run"),
        overwrite=options.on("overwrite"),
        stopped=not options.on("start"),
        consul_services=options.on("consul-services"),
        nodes=nodes,
        vault=_open_vault(call, only),
        scheduler_config=options.on("scheduler-config"),
        tokens=options.on("tokens"),
    )
    if move:
        return run_move(call, setting, move)
    return _copy(call, copy_all(setting, namespaces, only), outcomes)


def _consul_keys(call: Call) -> Iterator[Outcome]:
    """Read Consul now, and return the steps that copy its keys and report its external services."""
    options = call.options
    for name in _NOMAD_ONLY_FLAGS:
        if name in options.given:
            raise UsageError(
                f"-{name} applies to a Nomad cluster, so it cannot be used with -consul-kv"
            )
    settings = _source_settings(call, "CONSUL_HTTP_TOKEN")
    try:
        consul = Client(settings._replace(token=""), answer_s=ANSWER_S)
        source = consul_kv.read_source(consul, settings.token)
        services = list(consul_services.report_external(consul, settings.token))
    except CliError as error:
        raise CliError(_reword_for_source(str(error))) from error
    keys = consul_kv.copy_keys(
        source, call.client, dry_run=options.on("dry-run"), overwrite=options.on("overwrite")
    )
    return itertools.chain(keys, services)


def _copy(call: Call, steps: Iterator[Outcome], outcomes: list[Outcome]) -> int:
    try:
        outcomes.extend(steps)
    except CliError as error:
        cause = str(error).partition("\n")[0]
        raise CliError(
            f"{cause}\nThe copy is incomplete. Run the command again to resume."
        ) from error
    finally:
        _report(call, outcomes)
    return 2 if any(outcome.result == NOT_TAKEN for outcome in outcomes) else 0


def _open_vault(call: Call, only: list[str]) -> VaultSource | None:
    directories = list(call.options.many("vault-path"))
    if not (
        directories or call.options.on("vault") or any(kind.startswith("vault-") for kind in only)
    ):
        return None
    try:
        return VaultSource(OperatorClient.from_environment(), directories)
    except ConfigError as error:
        raise CliError(error.message) from error


def _open_source(call: Call, namespace: str) -> tuple[Client, list[str], list[Outcome]]:
    """Return the source client, the namespaces to copy, and any report entries about its token."""
    settings = _source_settings(call)
    try:
        source = Client(settings, answer_s=ANSWER_S)
        names = [row["Name"] for row in rows_of(source, "/v1/namespaces")]
        outcomes = _check_token(source)
    except CliError as error:
        message = str(error)
        if isinstance(error, ApiError) and error.code == 403:
            message = (
                "The source denied the request. Set NOMAD_SOURCE_TOKEN to a management token for the source "
                "cluster."
            )
        raise CliError(_reword_for_source(message)) from error
    if namespace and namespace not in names:
        raise CliError(
            f'Namespace "{namespace}" not found in the source. Available namespaces: {", ".join(names)}'
        )
    if not names:
        raise CliError(
            "No namespaces are visible in the source. Set NOMAD_SOURCE_TOKEN to a management token for "
            "the source cluster."
        )
    return source, [namespace] if namespace else names, outcomes


def _reword_for_source(message: str) -> str:
    for general, specific in _ADVICE_FOR_SOURCE.items():
        message = message.replace(general, specific)
    return message


def _source_settings(call: Call, variable: str = "NOMAD_SOURCE_TOKEN") -> Settings:
    """Build the source settings from scratch, so that the destination's token is never sent to the source."""
    options = call.options
    token = (options.text("source-token") or os.environ.get(variable, "")).strip()
    if not (token.isascii() and token.isprintable()):
        raise CliError("The source token contains invalid characters.")
    if not _ADDRESS.fullmatch(call.operand()):
        raise UsageError(
            "The source address must be http://HOST:PORT or https://HOST:PORT, with no username or path"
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
    """Check for a management token by listing tokens. Nomad silently filters lists for any other token."""
    if source.raw("GET", "/v1/acl/tokens", query={"per_page": 1}).status != 403:
        return []
    note = "objects hidden from this token: set NOMAD_SOURCE_TOKEN to a management token"
    return [Outcome("*", "*", "*", NOT_TAKEN, [note])]


def _label(result: str) -> str:
    """Return the label for a result. JSON output keeps the original value."""
    return "not copied" if result == NOT_TAKEN else result


def _report(call: Call, outcomes: list[Outcome]) -> None:
    dry_run = call.options.on("dry-run")
    objects = [
        {name.title(): value for name, value in outcome._asdict().items()} for outcome in outcomes
    ]
    if call.formatted({"DryRun": dry_run, "Objects": objects}):
        return
    rows = [
        (outcome.kind, outcome.namespace or "-", outcome.name, _label(outcome.result))
        for outcome in outcomes
    ]
    say(table("Kind|Namespace|Name|Result", rows))
    for title, results in (
        ("Notes", ("created", "updated")),
        ("Skipped", ("skipped",)),
        ("Not copied", (NOT_TAKEN,)),
    ):
        lines = [
            f'{outcome.kind} "{outcome.name}"{outcome.namespace and f" in {outcome.namespace}"}: {note}'
            for outcome in outcomes
            if outcome.result in results
            for note in outcome.notes
            if note not in outcome.differences
        ]
        if lines:
            section(title, each_line(lines))
    show_differences(outcomes)
    counts = Counter(_label(outcome.result) for outcome in outcomes)
    summary = (
        ", ".join(f"{count} {result}" for result, count in sorted(counts.items())) or "0 objects"
    )
    say(
        f"\nThis was a dry run, and no changes were made. Expected result: {summary}."
        if dry_run
        else f"\n{summary}."
    )
