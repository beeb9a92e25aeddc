"""The functions and operators of job files, with arguments of every type."""

from tests.compare.cases import cases, lines
from tests.compare.job_reading import parse
from tests.compare.registry import probe

VALUES = ("null", '""', "0", "-1", "1.5", '"2"', '"x"', "true", "[]", "{}")


def evaluate(agent, expression):
    job = parse(agent, f'job "j" {{\nname = jsonencode([{expression}])\n}}\n')
    return job["Name"][1:-1] if job else "error"


@probe
def arguments(agent):
    seen = {}
    for call in lines("functions.txt"):
        name, _, rest = call.partition("(")
        valid_args = rest[:-1].split(" , ")
        seen[f"{name}/valid"] = evaluate(agent, call)
        for at in range(len(valid_args)):
            for value in VALUES:
                changed = ", ".join([*valid_args[:at], value, *valid_args[at + 1 :]])
                seen[f"{name}/{at + 1}/{value}"] = evaluate(agent, f"{name}({changed})")
    return seen


@probe
def expressions(agent):
    return {name: evaluate(agent, text) for name, text in cases("expressions.txt").items()}
