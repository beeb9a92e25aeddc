"""Parse and register jobs, thousands of times.

Nomad answers over HTTP. For nomadpy, the functions behind those routes are called directly, which keeps `./run test` short.
"""

import itertools
import json
import threading

import msgspec

from nomadpy.api.bodies import JobsParseRequest
from nomadpy.api.routes.job_parsing import parsed
from nomadpy.feature_state.registry import SCHEMA
from nomadpy.jobspec.parsing.decode import decode
from nomadpy.models.jobs.job import Job
from nomadpy.runtime.errors import InvalidRequestError, ValidationError
from nomadpy.server.kernel.settings import ServerSettings
from nomadpy.server.workloads.job_admission.admission import admit
from nomadpy.state.engine.store import StateStore
from tests.compare.agent import ApiError
from tests.compare.programs import NOMADPY
from tests.support.server.admission_rules import RULES

IN_PROCESS = threading.Lock()
"""Held while a probe calls into nomadpy: msgspec can crash when two threads use a type for the first time."""
_NUMBERS = itertools.count()
# Nomad's handlers panic on a few inputs and close the connection.
_REJECTIONS = (ApiError, ConnectionResetError, InvalidRequestError, ValidationError)
_SETTINGS = ServerSettings(id="id", name="name", rpc_address="127.0.0.1:4647")
_EMPTY = StateStore(SCHEMA).snapshot()


def parse(agent, text, *, canonicalize=False):
    """Return the job of a file, or None if it is rejected."""
    try:
        if agent.program == NOMADPY:
            with IN_PROCESS:
                job = parsed(JobsParseRequest(job_hcl=text, canonicalize=canonicalize))
            return msgspec.to_builtins(job)
        return agent.call("/v1/jobs/parse", {"JobHCL": text, "Canonicalize": canonicalize})
    except _REJECTIONS:
        return None


def stored(agent, job):
    """Register the job as stopped and return it as the server stores it, or None if it is rejected."""
    name = f"job-file-{next(_NUMBERS)}"
    job = job | {"ID": name, "Stop": True}
    try:
        if agent.program == NOMADPY:
            with IN_PROCESS:
                text = msgspec.json.encode(
                    admit(decode(job, Job), _SETTINGS, _EMPTY, rules=RULES).job
                ).decode()
        else:
            agent.call("/v1/jobs", {"Job": job})
            text = agent.text(f"/v1/job/{name}")
    except _REJECTIONS:
        return None
    return json.loads(text.replace(name, "j"))
