"""`job usage` and `waste`: their tables, and what they print about missing data."""

from tests.support.cli.faking import fake_agent, run

MIB = 1 << 20
START = 1_800_000_000  # 2027-01-15T08:00:00Z
DOWN = {"NodeID": "4beac7ec-0000", "NodeName": "n2", "Error": "the node is down"}


def metrics(tasks, *, restarts=0):
    """Tasks that each use 50 of 100 MHz and 10 of 64 MiB."""
    per_task = {"Tasks": 1, "CPUMHz": 50, "CPUReservedMHz": 100}
    per_task |= {"MemoryBytes": 10 * MIB, "MemoryReservedBytes": 64 * MIB}
    fixed = {"MemoryPeakBytes": 12 * MIB, "Restarts": restarts, "OOMKills": 0}
    return {name: [n and n * value for n in tasks] for name, value in per_task.items()} | {
        name: [n and value for n in tasks] for name, value in fixed.items()
    }


def history(step_s, series, unreachable=()):
    times = [START + step_s * n for n in range(4)]
    rows = [{"Namespace": "default", "JobID": "backup", **entry} for entry in series]
    return {"StepSeconds": step_s, "Timestamps": times, "Series": rows, "Unreachable": unreachable}


def rows_of(text):
    return [" ".join(line.split()) for line in text.splitlines()]


def test_job_usage_zooms_in_on_the_data_and_averages_tasks_while_they_ran(capsys, monkeypatch):
    def usage(query, _body):
        if query["by"] == "task":
            allocs = [metrics([0.25], restarts=1), metrics([0.01], restarts=2)]
            return history(3600, [{"TaskGroup": "g", "Task": "t", "Metrics": m} for m in allocs])
        if "since" in query:
            return history(15, [{"Metrics": metrics([None, 2, None, 0.5])}], [DOWN])
        return history(300, [{"Metrics": metrics([None, 0.1, None, None])}], [DOWN])

    with fake_agent({"GET /v1/usage": usage}, monkeypatch) as agent:
        code, out, err = run(capsys, "job", "usage", "backup")
    zoomed = agent.requests_to("GET /v1/usage")[1][0]
    assert (zoomed["since"], zoomed["until"]) == ("2027-01-15T08:05:00Z", "2027-01-15T08:09:59Z")
    assert "g t 50/100 MHz 10.0 MiB/64.0 MiB 12.0 MiB 3 0" in rows_of(out)
    assert rows_of(out)[-2:] == [
        "2027-01-15T08:00:15Z 2 100 MHz 200 MHz 20.0 MiB 128.0 MiB 0 0",
        "2027-01-15T08:00:45Z 0.5 25 MHz 50 MHz 5.0 MiB 32.0 MiB 0 0",
    ]
    assert (code, err) == (0, "Warning: no usage from node 4beac7ec (n2): the node is down\n")


def test_an_empty_result_does_not_hide_that_nodes_were_unreachable(capsys, monkeypatch):
    with fake_agent({"GET /v1/usage": history(15, [], [DOWN] * 12)}, monkeypatch):
        _, out, err = run(capsys, "job", "usage", "backup")
    assert out.endswith("in this period on the nodes that responded\n")
    assert "2 more nodes" in err


def test_waste_shows_costs_only_with_a_price(capsys, monkeypatch):
    def report(query, _body):
        priced = "cpu_price" in query
        row = {
            "Namespace": "default",
            "JobID": "web",
            "CPU": {"Reserved": 1200, "Used": 120},
            "Memory": {"Reserved": 0.0012, "Used": 0.0006},
            "Cost": 12 if priced else None,
            "IdleCost": 10.8 if priced else None,
        }
        period = {"Since": START, "Until": START + 60, "Unreachable": []}
        return {"Jobs": [row], "Namespaces": [row], "Total": row, **period}

    amounts = "web default 1,200.00 GHz-h 10% 1.23 MiB-h 50%"
    with fake_agent({"GET /v1/usage/waste": report}, monkeypatch):
        assert amounts in rows_of(run(capsys, "waste")[1])
        assert f"{amounts} 12.00 10.80" in rows_of(run(capsys, "waste", "-cpu-price=0.01")[1])
