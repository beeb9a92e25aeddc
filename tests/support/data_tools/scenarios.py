"""Use each tool through its own API, as configured in the manual. A scenario yields each case with the state that the tool reports."""

import os
import time

from requests.adapters import HTTPAdapter, Retry

from tests.compare.agent import NODE_IP
from tests.support.data_tools.cluster import VOLUMES, Api
from tests.support.data_tools.workspace import HOME, wait
from tests.support.docker_daemon import import_image
from tests.support.partners import partner

CASES = ("success", "failure", "cancellation", "second-run")
_NOTEBOOK = (
    "jupyterhub-singleuser --allow-root --LabApp.news_url=None --LabApp.extension_manager=readonly"
    " --LabApp.check_for_updates_class=jupyterlab.NeverCheckForUpdate"
)


def _await_state(read, *states):
    def reached():
        if (state := read()) not in states:
            raise OSError(f"the state is {state}")
        return state

    return wait(reached, " or ".join(states))


def _append(name, text):
    with (HOME / name).open("a") as file:
        file.write(text)


def airflow(workspace):
    workspace.env |= {
        "AIRFLOW__CORE__DAGS_FOLDER": str(VOLUMES / "dags"),
        "AIRFLOW__CORE__LOAD_EXAMPLES": "false",
        "AIRFLOW__CORE__PARALLELISM": str(len(CASES)),
        "AIRFLOW__CORE__DAGS_ARE_PAUSED_AT_CREATION": "false",
        "AIRFLOW__CORE__SIMPLE_AUTH_MANAGER_ALL_ADMINS": "true",
        # Airflow builds this API on the first request.
        "AIRFLOW__WORKERS__EXECUTION_API_TIMEOUT": "120",
        "AIRFLOW__LOGGING__BASE_LOG_FOLDER": str(VOLUMES / "airflow-logs"),
        "AIRFLOW__NOMAD_PROVIDER__OPERATOR_POLL_DELAY": "1",
        "AIRFLOW__NOMAD_PROVIDER__RUNNER_LOG_DIR": str(HOME),
    }
    api = Api(f"http://{NODE_IP}:8080")
    (VOLUMES / "config/airflow.cfg").write_text(
        f"[core]\nload_examples = false\nexecution_api_server_url = {api.address}/execution/\n"
    )
    workspace.run(f"cp dags.py work.py {VOLUMES}/dags")
    workspace.run(". ./airflow.env; airflow db migrate; airflow dags reserialize")
    workspace.start(". ./airflow.env; airflow api-server & airflow scheduler")
    token = wait(lambda: api("GET", "/auth/token"), "Airflow")["access_token"]
    api.headers["Authorization"] = f"Bearer {token}"
    workspace.build_image("my-airflow:1")

    def run(dag, argument):
        runs = f"/api/v2/dags/{dag}/dagRuns"
        created = api("POST", runs, {"logical_date": None, "conf": {"argument": argument}})
        path = f"{runs}/{created['dag_run_id']}"

        def state():
            return api("GET", f"{path}/taskInstances/work")["state"]

        if argument == "out-of-slots":
            # The executor never frees the slot of a job that exited with 0. With a slot, this takes a second.
            wait(state, "the scheduler")
            time.sleep(15)
            return state()
        if argument == "cancellation":
            _await_state(state, "running")
            api("PATCH", path, {"state": "failed"})
        return _await_state(state, "success", "failed")

    yield "operator-success", run("operator", "sleep 1; echo done")
    yield "operator-failure", run("operator", "exit 1")
    yield "operator-output-then-failure", run("operator", "sleep 1; echo started; exit 1")
    for case in CASES:
        yield case, run("executor", case)
    yield "out-of-slots", run("executor", "out-of-slots")


def prefect(workspace):
    api = Api(f"http://{NODE_IP}:4200/api")
    # Like Prefect's own client, retry while its SQLite database is locked.
    retry = Retry(connect=0, status_forcelist=[503], allowed_methods=None, backoff_factor=0.5)
    api.mount("http://", HTTPAdapter(max_retries=retry))
    workspace.env |= {"PREFECT_API_URL": api.address, "PREFECT_WORKER_QUERY_SECONDS": "4"}
    workspace.start(f"prefect server start --no-ui --host {NODE_IP}")
    wait(lambda: api("GET", "/health"), "Prefect")
    workspace.run("python save_credentials.py")
    workspace.start("prefect worker start --pool nomad --type nomad --install-policy never")
    wait(lambda: api("GET", "/work_pools/nomad")["base_job_template"], "the work pool")
    workspace.run("prefect deploy --all")
    workspace.build_image("my-prefect:1")
    deployment = api("GET", "/deployments/name/report/report")["id"]

    def run(case):
        body = {"name": case, "parameters": {"case": case}}
        path = "/flow_runs/" + api("POST", f"/deployments/{deployment}/create_flow_run", body)["id"]

        def state():
            return api("GET", path)["state_type"]

        if case == "cancellation":
            _await_state(state, "RUNNING")
            api("POST", f"{path}/set_state", {"state": {"type": "CANCELLING"}})
        _await_state(state, "COMPLETED", "FAILED", "CRASHED", "CANCELLED")
        workspace.wait_until_idle()
        return f"{state()}, run count {api('GET', path)['run_count']}"

    for case in CASES:
        yield case, run(case)


def dagster(workspace):
    home = VOLUMES / "dagster"
    workspace.env |= {"DAGSTER_HOME": str(home), "SSL_CERT_FILE": workspace.env["NOMAD_CACERT"]}
    _append(
        "dagster.yaml",
        "telemetry: {enabled: false}\nrun_monitoring: {enabled: true, poll_interval_seconds: 5}\n",
    )
    workspace.start(f"cp dagster.yaml {home}; dagster dev -f definitions.py")
    api = Api("http://127.0.0.1:3000")
    wait(lambda: api("GET", "/server_info"), "Dagster")
    workspace.build_image("my-dagster:1")

    def graphql(query):
        (result,) = api("POST", "/graphql", {"query": query})["data"].values()
        return result

    def run(case):
        run_id = graphql(f"""mutation {{ launchRun(executionParams: {{
            selector: {{repositoryLocationName: "definitions.py", repositoryName: "__repository__report", jobName: "report"}},
            runConfigData: "ops: {{step: {{config: {case}}}}}"
        }}) {{ ... on LaunchRunSuccess {{ run {{ id }} }} }} }}""")["run"]["id"]

        def read(fields):
            return graphql(f'{{ runOrError(runId: "{run_id}") {{ ... on Run {{ {fields} }} }} }}')

        if case == "cancellation":
            events = "eventConnection { events { ... on MessageEvent { message } } }"
            wait(lambda: "Job is running" in str(read(events)), "the launcher's health check")
            graphql(f'mutation {{ terminateRun(runId: "{run_id}") {{ __typename }} }}')
        return _await_state(lambda: read("status")["status"], "SUCCESS", "FAILURE", "CANCELED")

    for case in CASES:
        yield case, run(case)


def jupyterhub(workspace):
    workspace.env["SSL_CERT_FILE"] = workspace.env["NOMAD_CACERT"]
    workspace.env["PATH"] = f"{partner('configurable-http-proxy').parent}:{workspace.env['PATH']}"
    _append(
        "jupyterhub_config.py",
        'c.JupyterHub.authenticator_class = "dummy"\n'
        'c.JupyterHub.services = [{"name": "test", "api_token": "test-token", "admin": True}]\n'
        "c.Spawner.http_timeout = 60\n",
    )
    workspace.start("jupyterhub --ip 127.0.0.1")
    api = Api("http://127.0.0.1:8000", {"Authorization": "token test-token"})
    user = "/hub/api/users/ada"
    wait(lambda: api("POST", user), "JupyterHub")
    workspace.run(
        "python -c 'import jupyterlab.labapp, jupyterhub.singleuser, ipykernel.kernelapp'"
    )
    workspace.build_image("my-jupyterhub:1", _NOTEBOOK)
    socket = os.environ["DOCKER_HOST"].removeprefix("unix://")
    import_image(socket, "my-broken:1", command=["false"])

    def state():
        model = api("GET", user)
        return model["pending"] or ("ready" if model["server"] else "stopped")

    def run(case):
        image = "my-broken:1" if case == "failure" else "my-jupyterhub:1"
        api("POST", f"{user}/server", {"image": image, "datacenters": ["dc1"], "memory": 1024})
        if _await_state(state, "ready", "stopped") == "stopped":
            return "not started"
        if case == "cancellation":
            result = f"stopped with a {api('POST', '/user/ada/api/kernels')['name']} kernel"
        else:
            result = "saved " + api("POST", "/user/ada/api/contents", {"type": "notebook"})["name"]
        api("DELETE", f"{user}/server")
        _await_state(state, "stopped")
        return result

    for case in CASES:
        yield case, run(case)
