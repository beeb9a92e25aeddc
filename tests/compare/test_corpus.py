"""The corpus mode copies nothing dangerous into a probe, and notices a silent validator."""

import json

from tests.compare import corpus, corpus_probe

RUNS = {"g": {"task t": {"env": {"A": "1"}}}}


def job(**task):
    task = {"Name": "t", "Driver": "docker", **task}
    return {"ID": "j", "Name": "j", "TaskGroups": [{"Name": "g", "Tasks": [task]}]}


def test_a_probe_has_only_the_allowed_fields():
    script = {"Command": "DANGER"}
    original = job(
        Env={"A": "kept"},
        User="DANGER",
        Config={"entrypoint": ["DANGER"], "volumes": ["/DANGER:/host"]},
        Artifacts=[{"GetterSource": "DANGER"}],
        VolumeMounts=[{"Volume": "DANGER"}],
        Resources={"Devices": [{"Name": "DANGER"}]},
        Templates=[
            {
                "EmbeddedTmpl": "kept",
                "DestPath": "/DANGER",
                "Perms": "DANGER",
                "ChangeScript": script,
            },
            {"SourcePath": "/DANGER", "DestPath": "local/copy"},
        ],
        Services=[{"Name": "kept", "Address": "DANGER", "Checks": [script]}],
        FieldOfALaterVersion="DANGER",
    )
    probe = json.dumps(corpus_probe.probe_of(original, "probe"))
    assert "DANGER" not in probe
    assert probe.count("kept") == 3


def test_a_blocker_counts_as_named_only_when_the_output_names_that_feature():
    blocked = job(Driver="lxc", Env={"DB": "db.query.consul"})
    assert "blocked and silent" in corpus.compare_file(blocked, RUNS, RUNS, True, 'driver "lxc"')
    output = 'driver "lxc", Consul DNS name for'
    assert list(corpus.compare_file(blocked, RUNS, RUNS, True, output)) == ["blocked and named"]


def test_the_probe_decides_about_a_file_without_known_blockers():
    def verdicts(theirs, ours, is_valid=True):
        return list(corpus.compare_file(job(), theirs, ours, is_valid, ""))

    failed = {"g": {"failure": "cannot be rendered"}}
    assert verdicts(RUNS, RUNS) == ["no blocker"]
    assert verdicts(RUNS, RUNS, False) == ["no blocker but rejected"]
    assert verdicts(RUNS, failed) == ["blocked and silent"]
    assert verdicts(failed, failed)[0].startswith("undecided")
    assert verdicts({}, {})[0].startswith("undecided")
    assert "with probe differences" in verdicts(RUNS, {"g": {"task t": {"env": {"A": "2"}}}})


def test_job_files_are_found_by_content_and_validated_without_an_agent(tmp_path):
    (tmp_path / "a.job").write_text('job "a" {\n  task "t" {\n    driver = "lxc"\n  }\n}\n')
    (tmp_path / "agent.hcl").write_text("client {}\n")
    (tmp_path / "link.hcl").symlink_to("a.job")
    files = corpus.job_files(tmp_path)
    assert list(files) == ["a.job"]
    is_valid, output = corpus.validate(files["a.job"], "")
    assert is_valid
    assert 'a.job:3: group "t": task "t": driver "lxc"' in output
