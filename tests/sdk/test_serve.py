"""A function behind `sdk.serve` behaves as it would in a plain script. The node's real HTTP client talks to a real process."""

import asyncio
import contextlib
import hashlib
import itertools
import os
import signal
import subprocess
import sys
from types import SimpleNamespace

import pytest

from nomadpy.agent.workers import http_exchange
from nomadpy.agent.workers.address import Address
from nomadpy.agent.workers.http_exchange import HttpExchange
from nomadpy.demo.cluster import free_ports
from nomadpy.models.calls.runs import Assignment
from nomadpy.models.images import Blob
from nomadpy.models.jobs.job import Job
from nomadpy.models.jobs.run import RunPolicy, Workers
from nomadpy.models.jobs.run_files import RunFile
from nomadpy.runtime.entropy import SeededEntropy

pytestmark = pytest.mark.real_time


class Store:
    """The node's blobs, in memory."""

    def __init__(self):
        self.blobs = SimpleNamespace(read=self.read)
        self.contents = {}

    def add(self, data):
        digest = hashlib.sha256(data).hexdigest()
        self.contents[digest] = data
        return Blob(digest=digest, size=len(data))

    async def read(self, _namespace, blob):
        yield self.contents[blob.digest]

    def staging(self, _namespace):
        chunks = []

        async def write(data):
            chunks.append(data)

        def end_file():
            blob = self.add(b"".join(chunks))
            chunks.clear()
            return blob

        return contextlib.nullcontext(
            SimpleNamespace(write=write, end_file=end_file, publish=lambda: asyncio.sleep(0))
        )


class Script:
    """A worker's process, and a connection to it."""

    def __init__(self, directory, process, batch_size):
        self.directory = directory
        self.process = process
        self.store = Store()
        self.numbers = itertools.count()
        job = Job(run_policy=RunPolicy(workers=Workers(path="/", batch_size=batch_size)))
        task = SimpleNamespace(
            alloc=SimpleNamespace(job=job, namespace="default"),
            task=SimpleNamespace(name="task"),
            process_ids=lambda: asyncio.sleep(0, [process.pid]),
        )
        self.exchange = HttpExchange(
            task, SimpleNamespace(images=self.store), "token", str, SeededEntropy("form")
        )

    @property
    def log(self):
        return (self.directory / "log").read_text()

    def run(self, do="", **fields):
        return Assignment(run_id=f"run{next(self.numbers)}", execution=1, meta={"do": do}, **fields)

    async def send(self, *assignments, on_output=lambda _: None):
        return await asyncio.wait_for(self.exchange.send(list(assignments), on_output), 90)

    async def stdout(self, do=""):
        [outcome] = (await self.send(self.run(do))).outcomes
        assert outcome.ending == "succeeded", self.log
        return outcome.printed.stdout

    async def printed(self, text):
        async with asyncio.timeout(60):
            while text not in self.log:
                await asyncio.sleep(0.02)


@pytest.fixture
def serving(tmp_path, monkeypatch):
    @contextlib.asynccontextmanager
    async def start(source, batch_size=0):
        [port] = free_ports(1)
        monkeypatch.setattr(http_exchange, "addresses_of", lambda *_: [Address("127.0.0.1", port)])
        (tmp_path / "worker.py").write_text(source)
        env = os.environ | {
            "PORT": str(port),
            "NOMAD_WORKER_HOST": "127.0.0.1",
            "NOMAD_WORKER_TOKEN": "token",
        }
        env.pop("PYTHONUNBUFFERED", None)
        with (tmp_path / "log").open("w") as log:
            process = subprocess.Popen(
                [sys.executable, "worker.py"], cwd=tmp_path, env=env, stdout=log, stderr=log
            )
        script = Script(tmp_path, process, batch_size)
        try:
            while await script.exchange.probe():
                assert process.poll() is None, script.log
                await asyncio.sleep(0.05)
            yield script
        finally:
            process.kill()
            process.wait()
            await script.exchange.close()

    return start


PLAIN = """
import asyncio, atexit, decimal, multiprocessing, os, signal, sqlite3, sys, time
from nomadpy import sdk
database = sqlite3.connect(":memory:")
decimal.getcontext().prec = 3
atexit.register(print, "goodbye")
def square(n):
    return n * n
def handle(work):
    print("working on", work.run_id, end="." if work.meta["do"] == "sql" else "\\n")
    match work.meta["do"]:
        case "sql":
            return database.execute("select 6 * 7").fetchone()[0]
        case "decimal":
            return str(decimal.Decimal(1) / 3)
        case "signal":
            signal.signal(signal.SIGALRM, signal.SIG_IGN)
        case "loop":
            return asyncio.run(asyncio.sleep(0, "slept"))
        case "coroutine":
            return asyncio.sleep(0, "awaited")
        case "fork" | "spawn" | "forkserver" as method:
            with multiprocessing.get_context(method).Pool(1) as pool:
                return pool.map(square, [2, 3])
        case "exit":
            sys.exit(3)
        case "ask":
            work.restart_worker()
        case "wait":
            while not os.path.exists("go"):
                time.sleep(0.02)
            return "went"
        case "files":
            for number in range(40):
                (work.output_dir / f"{number:02}").write_text("x" * number)
sdk.serve(handle)
"""


async def test_a_function_works_as_in_a_plain_script(serving):
    async with serving(PLAIN) as script:
        for do, expected in (
            ("decimal", "0.333"),
            ("signal", ""),
            ("loop", "slept"),
            ("coroutine", "awaited"),
            ("fork", "[4, 9]"),
            ("spawn", "[4, 9]"),
            ("forkserver", "[4, 9]"),
            *[("sql", "42")] * 20,
        ):
            assert await script.stdout(do) == expected
        assert script.log.count("working on") == 27
        [outcome] = (await script.send(script.run("files"))).outcomes
        assert [script.store.contents[file.digest] for file in outcome.outputs] == [
            b"x" * n for n in range(40)
        ]
        reply = await script.send(script.run("exit"))
        assert (reply.outcomes[0].ending, reply.wants_restart) == ("failed", True)
        assert "SystemExit: 3" in reply.outcomes[0].printed.stderr_tail
        script.process.terminate()
        assert await asyncio.to_thread(script.process.wait, 60) == 0
        assert script.log.endswith("goodbye\n")


async def test_a_result_outlasts_its_connection_and_a_frozen_process_is_recognized(
    serving, monkeypatch
):
    async with serving(PLAIN) as script, asyncio.TaskGroup() as group:
        run = script.run("wait")
        first = group.create_task(script.send(run))
        await script.printed(run.run_id)
        first.cancel()
        assert not await script.exchange.is_frozen()
        with monkeypatch.context() as patch:
            patch.setattr(http_exchange, "PROBE_TIMEOUT_S", 0.2)
            script.process.send_signal(signal.SIGSTOP)
            assert await script.exchange.is_frozen()
            script.process.send_signal(signal.SIGCONT)
        (script.directory / "go").touch()
        for _ in range(2):
            [outcome] = (await script.send(run)).outcomes
            assert (outcome.printed.stdout, script.log.count(run.run_id)) == ("went", 1)
        script.exchange.forget(outcome)
        await script.send(run)
        assert script.log.count(run.run_id) == 2
        reply = await script.send(script.run("ask"))
        assert (reply.outcomes[0].ending, reply.wants_restart) == ("succeeded", True)


async def test_a_function_that_goes_on_is_interrupted_and_asks_for_a_restart(serving):
    async with serving(PLAIN) as script, asyncio.TaskGroup() as group:
        run = script.run("wait")
        sending = group.create_task(script.send(run))
        await script.printed(run.run_id)
        await script.exchange.interrupt(run)
        assert (await sending).wants_restart


STREAMS = """
import asyncio, os, sqlite3, time
from nomadpy import sdk
database = sqlite3.connect(":memory:")
{prefix}def handle(work):
    yield "one "
    database.execute("select 1")
    while work.meta["do"] == "endless" or not os.path.exists("go"):
        {sleep}(0.02)
        yield ""
    if work.meta["do"] == "fail":
        raise sdk.ValidationError("no such token")
    (work.output_dir / "a").write_text("file")
    yield {{"n": 2}}
sdk.serve(handle)
"""


@pytest.mark.parametrize(
    ("prefix", "sleep"), [("", "time.sleep"), ("async ", "await asyncio.sleep")]
)
async def test_a_generator_streams_and_stops_without_a_restart(serving, prefix, sleep):
    async with serving(STREAMS.format(prefix=prefix, sleep=sleep)) as script:
        pieces = []

        def on_output(data):
            pieces.append(data)
            (script.directory / "go").touch()

        [outcome] = (await script.send(script.run(), on_output=on_output)).outcomes
        assert pieces == [b"one ", b'{"n": 2}\n']
        assert (outcome.printed.stdout, outcome.outputs[0].name) == ('one {"n": 2}\n', "a")
        [outcome] = (await script.send(script.run("fail"))).outcomes
        assert (outcome.ending, outcome.printed.stderr_tail) == ("rejected", "no such token\n")
        run = script.run("endless")
        started = asyncio.Event()
        async with asyncio.TaskGroup() as group:
            sending = group.create_task(script.send(run, on_output=lambda _: started.set()))
            await started.wait()
            await script.exchange.interrupt(run)
        assert not sending.result().wants_restart


BATCHES = """
import sys
from nomadpy import sdk
def one(work, size):
    match work.meta["do"]:
        case "raise":
            raise RuntimeError("poison")
        case "return":
            return sdk.ValidationError("bad")
        case "exit":
            sys.exit(1)
        case "copy":
            (work.output_dir / "out").write_bytes((work.input_dir / "a/b").read_bytes() + work.payload)
            return b"\\xff"
    return size
sdk.serve_batches(lambda works: [one(work, len(works)) for work in works])
"""


async def test_one_bad_input_of_a_batch_fails_alone(serving):
    async with serving(BATCHES, batch_size=4) as script:

        async def results(*actions):
            reply = await script.send(*map(script.run, actions))
            return [
                (outcome.ending, outcome.printed and outcome.printed.stdout)
                for outcome in reply.outcomes
            ]

        assert await results("", "return", "") == [
            ("succeeded", "3"),
            ("rejected", ""),
            ("succeeded", "3"),
        ]
        assert await results("", "raise", "") == [
            ("succeeded", "1"),
            ("failed", ""),
            ("succeeded", "1"),
        ]
        blob = script.store.add(b"in")
        inputs = (RunFile(name="a/b", size=blob.size, digest=blob.digest),)
        plain, copied = (
            await script.send(script.run(), script.run("copy", inputs=inputs, payload=b"+"))
        ).outcomes
        assert (plain.outputs, copied.outputs[0].name) == ((), "out")
        assert [script.store.contents[file.digest] for file in copied.files] == [b"in+", b"\xff"]
        assert await results("", "exit") == [("crashed_in_company", None)] * 2


RAW = """
import http.server, json, os
class Handler(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        do = json.loads(self.rfile.read(int(self.headers["Content-Length"])))["do"]
        status, headers, body = {
            "long": (200, "A: " + "a" * 8200 + "\\r\\n" + "B: b\\r\\n" * 200, "ok"),
            "longer": (200, "A: " + "a" * 70000 + "\\r\\n", "ok"),
            "many": (200, "B: b\\r\\n" * 1001, "ok"),
            "huge": (200, "Content-Disposition: attachment; filename=a\\r\\nContent-Length: 6000000000\\r\\n", ""),
            "error": (500, "", "x" * (2 << 20) + "the end"),
        }[do]
        self.wfile.write(f"HTTP/1.0 {status} X\\r\\n{headers}\\r\\n{body}".encode())
http.server.HTTPServer(("127.0.0.1", int(os.environ["PORT"])), Handler).serve_forever()
"""


async def test_an_oversized_response_is_reported_as_such(serving):
    async with serving(RAW) as script:
        assert await script.stdout("long") == "ok"
        for do, cause in (("longer", "64 KiB"), ("many", "1000 headers"), ("huge", "5 GiB")):
            [outcome] = (await script.send(script.run(do))).outcomes
            assert outcome.ending == "rejected"
            assert cause in outcome.reason
        [outcome] = (await script.send(script.run("error"))).outcomes
        assert outcome.printed.stderr_tail.endswith("the end")
