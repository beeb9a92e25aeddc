"""Install a tool, and run its scenario in a sandbox."""

import contextlib
import sys
from typing import NamedTuple

from tests.compare.sandbox import run_module, serve
from tests.support.data_tools import scenarios
from tests.support.data_tools.capture import start_relay
from tests.support.data_tools.cluster import cluster, team_token
from tests.support.data_tools.workspace import Workspace
from tests.support.partners import partner, python_partner


class Tool(NamedTuple):
    requirements: str
    python: str = "3.13"
    namespace: str = "data"


TOOLS = {
    # With the dependencies of its time, because Airflow sets few upper bounds.
    "airflow": Tool(
        "apache-airflow-providers-nomad==0.0.7 apache-airflow==3.1.8 --exclude-newer=2026-03-20"
    ),
    "prefect": Tool("prefect-nomad==0.2.0 prefect==3.9.8"),
    "dagster": Tool("dagster-nomad==0.1.2 dagster==1.13.33 dagster-webserver"),
    "jupyterhub": Tool(
        "jupyterhub-nomad-spawner==0.4.0 jupyterhub==4.1.6 jupyterlab", "3.10", "default"
    ),
}


def run_tool(name, nomad=None):
    """Return the `outcomes` and the `requests`, each by case. nomad: the path of Nomad, to run on that."""
    tool = TOOLS[name]
    python = partner(f"python{tool.python}", f"python={tool.python}", from_path=False)
    flags = ("--relocatable", "-p", python)
    venv = python_partner(name, *tool.requirements.split(), venv_flags=flags).parents[1]
    if name == "jupyterhub":
        partner("configurable-http-proxy")
    return run_module(__spec__.name, {"name": name, "venv": str(venv), "nomad": nomad})


def _print_task_logs(directory):
    for log in directory.glob("node/**/alloc/logs/*.0"):
        print(f"==> {log.name}\n{log.read_text(errors='replace')[-2000:]}")


def _main(directory, request):
    namespace = TOOLS[request["name"]].namespace
    outcomes, requests, captured = {}, {}, []
    with cluster(directory, request["nomad"]) as admin, contextlib.ExitStack() as cleanup:
        cleanup.callback(_print_task_logs, directory)
        env = start_relay(directory, admin, captured) | {
            "NOMAD_NAMESPACE": namespace,
            "NOMAD_TOKEN": team_token(admin, namespace),
        }
        workspace = Workspace(request["venv"], env, admin)
        for case, outcome in getattr(scenarios, request["name"])(workspace):
            print(f"==> {case}: {outcome}", flush=True)
            workspace.wait_until_idle()
            outcomes[case], requests[case] = outcome, captured.copy()
            captured.clear()
    return {"outcomes": outcomes, "requests": requests}


if __name__ == "__main__":
    sys.exit(serve(_main))
