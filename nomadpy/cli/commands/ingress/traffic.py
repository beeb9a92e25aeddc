"""The `traffic` and `requests` commands, for a stack or for any routed service."""

import msgspec

from nomadpy.api_client.client import Query
from nomadpy.api_client.errors import CliError, UsageError
from nomadpy.api_client.routes.requests import (
    RouteSelection,
    follow_requests,
    list_requests,
    read_figures,
    read_job_usage,
)
from nomadpy.cli.commands.importing import named_stack
from nomadpy.cli.commands.ingress import traffic_report
from nomadpy.cli.core.command import JSON, Call, command
from nomadpy.cli.core.flags import Flag, number, text
from nomadpy.cli.core.output import say, section, short, stamp, warn
from nomadpy.importers.model import slug
from nomadpy.models.network.requests import RequestList
from nomadpy.models.usage import UnreachableNode
from nomadpy.runtime.printable import one_line
from nomadpy.stacks.operations.services import list_services, matching_services

INCOMPLETE = 2
_MAX_WARNINGS = 10
_PERIOD = (
    text(
        "since",
        "The start, as a duration of up to 24h or an RFC 3339 time. Defaults to 15m.",
        "time",
    ),
    text("until", "The end, in the same format. Defaults to now.", "time"),
)
_FILTERS = (
    *_PERIOD,
    Flag("f", "Keep printing new requests."),
    Flag("json", "Print one JSON object per line, with the client, instance and node."),
    number("n", "The number of requests to list, up to 1000. Defaults to 100."),
    text("status", "Only these status codes or classes, such as 404,5xx.", "codes"),
    text("path", "Only paths with this prefix, such as /api or /notes/:id.", "prefix"),
    text("slower-than", "Only responses that took at least this long to start.", "duration"),
)
_EXIT_HELP = (
    "\n\nExits with 2 if a node could not be reached, because requests may then be missing."
)
_TRAFFIC_HELP = (
    "with the slowest and the most failing paths. Errors are 5xx responses, and broken requests got a 4xx status "
    f"from a page that used to work. Latency is the time until a response starts.{_EXIT_HELP}"
)
_REQUESTS_HELP = (
    f"from all hosts, without query strings. This needs the read-logs capability.{_EXIT_HELP}"
)


@command(
    "stack traffic [options] [<stack>] [<service>...]",
    f"Show a stack's request rate, errors, latency, CPU and memory, {_TRAFFIC_HELP}",
    flags=(JSON, *_PERIOD),
    operands=(0, None),
    examples=("nomadpy stack traffic shop", "nomadpy stack traffic -since 6h shop"),
)
def stack_traffic(call: Call) -> int:
    """Show a stack's request figures."""
    return _show_traffic(call, _stack_routes(call), slug(named_stack(call)))


@command(
    "ingress traffic [options] [<service>...]",
    f"Show the request rate, errors and latency of a namespace's routes, {_TRAFFIC_HELP}",
    flags=(JSON, *_PERIOD),
    operands=(0, None),
    examples=("nomadpy ingress traffic -since 1h web",),
)
def ingress_traffic(call: Call) -> int:
    """Show the request figures of routed services."""
    return _show_traffic(call, RouteSelection(services=call.operands))


@command(
    "stack requests [options] [<stack>] [<service>...]",
    f"List a stack's latest ingress requests {_REQUESTS_HELP}",
    flags=_FILTERS,
    operands=(0, None),
    examples=(
        "nomadpy stack requests -f -status 5xx shop",
        "nomadpy stack requests -path /api -slower-than 1s shop",
    ),
)
def stack_requests(call: Call) -> int:
    """List a stack's requests."""
    return _show_requests(call, _stack_routes(call))


@command(
    "ingress requests [options] [<service>...]",
    f"List the latest requests to a namespace's routes {_REQUESTS_HELP}",
    flags=_FILTERS,
    operands=(0, None),
    examples=("nomadpy ingress requests -f -status 5xx web",),
)
def ingress_requests(call: Call) -> int:
    """List the requests of routed services."""
    return _show_requests(call, RouteSelection(services=call.operands))


def _stack_routes(call: Call) -> RouteSelection:
    services = list_services(call.client, named_stack(call))
    chosen = [match for name in call.operands[1:] for match in matching_services(services, name)]
    return RouteSelection(jobs=sorted({service.job["ID"] for service in chosen or services}))


def _period(call: Call) -> Query:
    return {"since": call.options.text("since", "15m"), "until": call.options.text("until") or None}


def _show_traffic(call: Call, routes: RouteSelection, stack: str = "") -> int:
    figures = read_figures(call.client, routes, _period(call))
    _require_routes(call, routes, [service.service for service in figures.services])
    if not call.formatted(msgspec.to_builtins(figures)):
        say(traffic_report.summary(figures))
        for title, body in traffic_report.sections(figures, stack):
            section(title, body)
        if stack:
            usage = read_job_usage(call.client, routes.jobs, _period(call))
            if usage.series:
                section("Resources", traffic_report.usage_table(usage, stack))
            _warn_of_nodes("usage", [n for n in usage.unreachable if n not in figures.unreachable])
        if notes := list(traffic_report.notes(figures)):
            say("\n" + "\n".join(notes))
    _warn_of_nodes("requests", figures.unreachable)
    return INCOMPLETE if figures.unreachable else 0


def _show_requests(call: Call, routes: RouteSelection) -> int:
    options = call.options
    if options.on("f") and options.text("until"):
        raise UsageError("-f and -until are mutually exclusive")
    filters = {
        **_period(call),
        "limit": options.number("n"),
        "status": options.text("status") or None,
        "path": options.text("path") or None,
        "slower_than": options.text("slower-than") or None,
    }
    listed = list_requests(call.client, routes, filters)
    _require_routes(call, routes, listed.services)
    if not options.on("json"):
        has_rows = listed.requests or options.on("f")
        say(traffic_report.REQUESTS_HEADER if has_rows else "No matching requests in this period")
    _print_requests(call, listed)
    _warn_of_nodes("requests", listed.unreachable)
    if options.on("f"):
        _follow(call, routes, filters, listed)
    elif listed.complete_since:
        warn(f"Requests before {stamp(listed.complete_since)} are not listed. Try -n or -until.")
    return INCOMPLETE if listed.unreachable else 0


def _follow(call: Call, routes: RouteSelection, filters: Query, previous: RequestList) -> None:
    for listed in follow_requests(call.client, routes, filters, previous.cursor):
        if listed.complete_since:
            warn("Some requests were skipped, because there are too many. Add a filter.")
        _print_requests(call, listed)
        _warn_of_nodes("requests", [n for n in listed.unreachable if n not in previous.unreachable])
        previous = listed


def _print_requests(call: Call, listed: RequestList) -> None:
    for request in listed.requests:
        if call.options.on("json"):
            say(msgspec.json.encode(request).decode())
        else:
            say(traffic_report.request_line(request))


def _require_routes(call: Call, routes: RouteSelection, routed: list[str]) -> None:
    for name in routes.services:
        if name not in routed:
            raise CliError(f'Service "{name}" has no route. See `nomadpy ingress routes`.')
    if routed:
        return
    if names := call.operands[1:]:
        raise CliError(
            f"No ingress route leads directly to {', '.join(names)}. If it is behind the project's "
            "own proxy, leave out its name to see the proxy's requests."
        )
    owner = "stack" if routes.jobs else "namespace"
    raise CliError(
        f"Requests are measured at the ingress, and this {owner} has no route. "
        "To add one, see -expose in `nomadpy up -help`."
    )


def _warn_of_nodes(subject: str, nodes: list[UnreachableNode]) -> None:
    for node in nodes[:_MAX_WARNINGS]:
        name = node.node_name or short(node.node_id)
        warn(one_line(f"Warning: no {subject} from node {name}: {node.error}"))
    if len(nodes) > _MAX_WARNINGS:
        warn(f"Warning: no {subject} from {len(nodes) - _MAX_WARNINGS} more nodes")
