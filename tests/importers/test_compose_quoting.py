"""Generated files with unusual quoting give Docker what Docker Compose 5 gives it.

To record Compose's requests again, run `python -m tests.importers.test_compose_quoting COMPOSE`.
"""

import json
import random
import sys
import tempfile
from pathlib import Path

from tests.support.compose_requests import converted, differences, from_compose, from_nomadpy

RECORDING = Path(__file__).with_name("compose_quoting.json")
PIECES = [
    *r"a é # = , * ~ % {{x}} %{x} \\ \n \t \x \$$ $$ $${V} $$$${V} $${NOMAD_DC} $V ${V} ${U:-d}".split(),
    *["${U:-${V}}", "${V:+y}", "${U:-{x}}", "${E-d}", "${E:-a b}", " ", " #"],
]
SCALARS = "1.10 1.0 010 0o17 0x1F 1_000 1e3 +1 .5 True FALSE yes off 22:22 089 1.2.3 12345678901234567890123 2024-01-02".split()


def generate(directory, seed, count=30):
    rng = random.Random(seed)

    def text(*more):
        return "".join(rng.choices([*PIECES, *more], k=rng.randint(0, 4)))

    def word():
        single, double = text('"', ";", "\n"), text("'", '\\"', "&&", "\n", "\\\n")
        return rng.choice([text(), f"'{single}'", f'"{double}"'])

    def line():
        ending = rng.choice(
            ["", "", "", "; b", " && b", " 2>&1", ">b", " | b", " '' x", " `a b`", " $$(a b)"]
        )
        return (
            "run "
            + "".join(word() + rng.choice(["", " ", "\n", " \\\n "]) for _ in range(3))
            + ending
        )

    lines = ["services:", "  scalars:", "    image: i", "    environment:"]
    lines += [f"      N{at}: {value}\n      Q{at}: '{value}'" for at, value in enumerate(SCALARS)]
    for number in range(count):
        (directory / f"{number}.env").write_text(f"F={word()}\nexport G = {word()}\nH= #x\n")
        service = {
            "image": "i",
            "command": line(),
            "entrypoint": ["run", word()],
            "environment": [f"A={word()}", f"b.c-d={text()}", "V", "U", "P=$COMPOSE_PROJECT_NAME"],
            "env_file": f"{number}.env",
            "healthcheck": {
                "test": rng.choice([line(), ["CMD", "run", word()], ["CMD-SHELL", line(), "x"]])
            },
            "user": text(),
            "working_dir": f"/{text()}",
        }
        lines.append(f"  s{number}: {json.dumps(service)}")
    (directory / ".env").write_text("V='v $x'\nE=\n")
    (directory / "compose.yaml").write_text("\n".join(lines))


def test_requests_match_the_recording_or_the_difference_is_reported(tmp_path):
    generate(tmp_path, 1)
    result = converted(tmp_path)
    assert unreported(json.loads(RECORDING.read_text()), result) == []


def unreported(expected, result):
    rows = [row for row in result.report if "Docker Compose" in row.reason]
    reported = {row.path for row in rows}
    reported |= {f"services.s{Path(row.place).stem}.environment.{row.path}" for row in rows}
    return [
        (name, key, *values)
        for name, key, *values in differences(expected, from_nomadpy(result))
        if f"services.{name}.{key.replace('env ', 'environment.')}" not in reported
    ]


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as project:
        generate(Path(project), 1)
        requests = sorted(from_compose(sys.argv[1], project).items())
    RECORDING.write_text(
        "{\n" + ",\n".join(f'"{name}": {json.dumps(row)}' for name, row in requests) + "\n}\n"
    )
