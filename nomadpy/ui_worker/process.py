"""The worker process behind /ui/api (api/web_operations.py)."""

import contextlib
import json
import os
import traceback
from urllib.parse import unquote

import msgspec

from nomadpy.acl.missing_permission import HEADER
from nomadpy.api_client.client import Client, Response, Settings
from nomadpy.api_client.errors import ApiError, CliError
from nomadpy.api_client.progress import ProgressEvent
from nomadpy.runtime.printable import printable
from nomadpy.subprocesses.serving import serve
from nomadpy.subprocesses.web_operations import OperationRequest, OperationResult
from nomadpy.ui_worker.errors import ChangedError, NeedsConsentError
from nomadpy.ui_worker.operations import OPERATIONS


class _BrowserClient(Client):
    """Reports a denial's reason instead of advice about environment variables."""

    def failed(self, answer: Response, doing: str) -> ApiError:
        reason = unquote(answer.headers.get(HEADER.lower(), ""))
        return ApiError(
            answer.status, answer.body.decode("utf-8", "replace"), doing, reason, answer.headers
        )


def answer(request: OperationRequest) -> OperationResult:
    """Run one operation. The response includes its progress, as `Output` and `Warnings`."""
    operation = OPERATIONS.get((request.method, request.operation))
    if operation is None:
        return OperationResult(
            404, "Unknown operation. The agent may have been upgraded, so reload the page"
        )
    # Suggested commands omit the default address.
    os.environ["NOMAD_ADDR"] = request.address
    query, events = request.query, list[ProgressEvent]()
    settings = Settings(request.address, query.get("region", ""), query["namespace"], request.token)
    try:
        with contextlib.closing(_BrowserClient(settings, listener=events.append)) as client:
            result = operation(client, request)
    except ChangedError as error:
        return OperationResult(409, printable(str(error)), subcode="stale-index")
    except NeedsConsentError as error:
        return OperationResult(409, str(error), subcode="needs-consent")
    except ApiError as error:
        subcode = "stale-plan" if error.has_code("stale-plan") else ""
        return OperationResult(error.code, error.body, error.advice, subcode)
    except CliError as error:
        if isinstance(cause := error.__cause__, ApiError) and cause.code == 403:
            return OperationResult(403, cause.body, str(error))
        return OperationResult(400, printable("\n".join([*events, str(error)])))
    except MemoryError:
        raise
    except Exception as error:  # noqa: BLE001
        # Workers have no log. The message could quote a secret, so report only the location.
        frame = traceback.extract_tb(error.__traceback__)[-1]
        return OperationResult(
            500, f"internal error: {type(error).__name__} in {frame.name}, line {frame.lineno}"
        )
    for key, is_warning in (("Output", False), ("Warnings", True)):
        lines = (event for event in events if (event.kind == "warning") == is_warning)
        result.setdefault(key, printable("\n".join(lines)).strip())
    return OperationResult(200, json.dumps(msgspec.to_builtins(result)))


if __name__ == "__main__":
    no_memory = OperationResult(
        503, "The operation needs more than 512 MiB of memory. Use the CLI."
    )
    serve(OperationRequest, answer, max_memory=512 << 20, no_memory=no_memory)
