"""Keep Connect services closed, because Consul's intentions are not copied."""

from collections.abc import Iterator
from functools import cached_property

from nomadpy.api_client.client import Client, escaped
from nomadpy.api_client.views import view
from nomadpy.migration.reading import Json, one_of, rows_of
from nomadpy.models.jobs.job import Job, proxied_services_of


class Callers:
    """The source's jobs that declare each Connect service as an upstream."""

    def __init__(self, source: Client) -> None:
        self._source = source

    def restrict(self, job: Json) -> Iterator[str]:
        """Give a job's sidecar services an `allow` list of their callers, and yield a note for each."""
        for group in job["TaskGroups"]:
            for service in group.get("Services") or ():
                has_sidecar = (service.get("Connect") or {}).get("SidecarService") is not None
                if has_sidecar and not service.get("Proxy"):
                    callers = sorted(self._by_service.get(service["Name"], ()))
                    service["Proxy"] = {"Allow": callers}
                    yield (
                        f'Consul\'s intentions are not copied, so service "{service["Name"]}" accepts only the jobs that have it as '
                        f"an upstream: {', '.join(callers) or 'none'}. Keep that list in its file as proxy {{ allow = [...] }}, "
                        "and add any callers that use a transparent proxy"
                    )

    @cached_property
    def _by_service(self) -> dict[str, set[str]]:
        callers: dict[str, set[str]] = {}
        for row in rows_of(self._source, "/v1/jobs", {"namespace": "*"}):
            path, query = f"/v1/job/{escaped(row['ID'])}", {"namespace": row["Namespace"]}
            if row["ParentID"] or not (document := one_of(self._source, path, query)):
                continue
            for service in proxied_services_of(view(Job, document)):
                for upstream in service.upstreams:
                    names = callers.setdefault(upstream.destination_name, set())
                    names.add(f"{row['Namespace']}/{row['ID']}")
        return callers
