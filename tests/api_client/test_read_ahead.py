"""Reads that are sent ahead save round trips, and never hide a change that the command has made or waited for."""

import contextlib
import itertools
import socket
from concurrent.futures import ThreadPoolExecutor

import pytest

from nomadpy.api_client import client as client_module
from nomadpy.api_client.client import Client, Read, Settings
from tests.support.cli.faking import fake_agent

READS = [Read("/a", {"x": 1, "y": 2}), Read("/b")]


@pytest.fixture
def agent(monkeypatch):
    """Responds with the number of earlier requests."""
    monkeypatch.setattr(client_module, "_READ_AHEAD_MAX_AGE_S", 600)
    numbers = itertools.count()
    with fake_agent({}, monkeypatch) as agent:
        agent.default = lambda *_: next(numbers)
        yield agent


@pytest.fixture
def client(agent):
    with contextlib.closing(Client(Settings(agent.address, token="secret"))) as client:
        client.get("/")
        yield client


def test_a_response_is_used_once_and_only_within_the_block(client, agent):
    with client.read_ahead([*READS, Read("/c")]):
        assert [client.get("/b"), client.get("/a", {"y": 2, "x": 1}), client.get("/b")] == [2, 1, 4]
    assert client.get("/c") == 5
    assert set(agent.tokens) == {"secret"}


@pytest.mark.parametrize(("method", "query"), [("PUT", {}), ("GET", {"index": 7})])
def test_a_write_or_a_blocking_query_discards_the_responses(client, method, query):
    with client.read_ahead(READS):
        client.raw(method, "/c", query=query)
        assert client.get("/b") == 4


def test_an_old_response_is_not_used(client, monkeypatch):
    monkeypatch.setattr(client_module, "_READ_AHEAD_MAX_AGE_S", 0)
    with client.read_ahead(READS):
        assert client.get("/b") == 3


@pytest.mark.parametrize("reply", [(500, ""), (429, ""), (200, "0", {"Connection": "close"})])
def test_reads_are_repeated_after_a_failure(client, agent, reply):
    agent.routes = {"GET /a": reply}
    with client.read_ahead(READS):
        agent.routes = {"GET /a": "a", "GET /b": "b"}
        assert [client.get(path, query) for path, query, _ in READS] == ["a", "b"]


def test_large_requests_and_responses_do_not_block_each_other(client, agent):
    agent.default = lambda _, body: body
    reads = [Read("/v1/job/a/plan", None, letter * 3_000_000) for letter in "abcde"]
    with client.read_ahead(reads):
        assert all(client.put(read.path, read.body) == read.body for read in reads)
    assert len(agent.requests_to("PUT /v1/job/a/plan")) == 5


def test_a_proxy_that_drops_pipelined_requests_delays_a_command_only_once(monkeypatch):
    monkeypatch.setattr(client_module, "_PIPELINE_TIMEOUT_S", 0.05)

    def serve():
        counts = []
        for _ in range(2):
            with listener.accept()[0] as connection, contextlib.suppress(ConnectionError):
                while data := connection.recv(65536):
                    counts.append(data.count(b"GET "))
                    connection.sendall(b"HTTP/1.1 200 OK\r\nContent-Length: 1\r\n\r\n7")
        return counts

    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor(1) as pool:
        listener.settimeout(30)
        served = pool.submit(serve)
        with contextlib.closing(
            Client(Settings(f"127.0.0.1:{listener.getsockname()[1]}"))
        ) as client:
            for _ in range(3):
                with client.read_ahead(READS):
                    assert client.get("/b") == 7
        assert served.result() == [1, 2, 1, 1]
