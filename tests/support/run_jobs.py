"""A parameterized job that runs the shell script in its payload."""

import hashlib


def script_job(name="work", *, restarts=0, max_running=0, **task):
    command = {"command": "/bin/sh", "args": ["-e", "${NOMAD_TASK_DIR}/script"]}
    task = {
        "Name": "task",
        "Driver": "raw_exec",
        "DispatchPayload": {"File": "script"},
        "Env": {"IN": "${NOMAD_INPUT_DIR}", "OUT": "${NOMAD_OUTPUT_DIR}"},
        "Resources": {"CPU": 50, "MemoryMB": 64},
        **task,
        "Config": command | task.get("Config", {}),
    }
    group = {
        "Name": "group",
        "RestartPolicy": {"Attempts": restarts, "Mode": "fail", "Delay": 10**6},
        "ReschedulePolicy": {"Attempts": 0, "Unlimited": False},
        "Tasks": [task],
    }
    return {
        "ID": name,
        "Type": "batch",
        "ParameterizedJob": {"MetaOptional": ["width"], "MaxRunning": max_running},
        "RunPolicy": {"MaxCount": 4, "MaxTimeLimit": 3600 * 10**9},
        "TaskGroups": [group],
    }


def digest_of(data):
    return f"sha256:{hashlib.sha256(data).hexdigest()}"
