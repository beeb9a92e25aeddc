"""The real worker process, with receivers on loopback."""

import asyncio
import contextlib
import email
import email.policy
import ipaddress
import json
import subprocess
import time
from pathlib import Path
from urllib.parse import quote

import apprise
import pytest
from aiosmtpd.controller import Controller
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from nomadpy.daemon.diagnostics.alerts import WorkerSender
from nomadpy.demo.client import until
from nomadpy.models.cluster.alerts import AlertChannelSpec, Delivery, Notice, Reach
from nomadpy.runtime.errors import InvalidRequestError
from nomadpy.server.alerts.channel_rules import TYPES, classify
from nomadpy.server.alerts.messages import delivery_for
from nomadpy.server.kernel.problems import Condition
from nomadpy.subprocesses.notifications import BLOCKED, inert, is_reachable
from tests.support.agent_process import free_port
from tests.support.partners import debian_program

MARKUP = "<b>@channel</b> *bold* [text](link) &lt;é"
ALERT = (
    Condition("job-unhealthy", "job/web\r\nX-Extra: 1", "default")
    .problem("critical", MARKUP, "Fix it.")
    .alert
)
NOTICE = Notice(
    channel=("*", "ops"),
    incident="i",
    alerts=(ALERT,),
    alert_ids=(ALERT.id,),
    severity="critical",
    time=1,
)


@contextlib.asynccontextmanager
async def sending():
    sender = WorkerSender()

    async def send(channel_type, url, notice=NOTICE, reach=None):
        delivery = delivery_for(channel_type, url, [notice], "global/1234", time.time_ns())
        return await sender.send(replace(delivery, reach=reach))

    try:
        yield send
    finally:
        await sender.close()


@pytest.fixture
def mailbox():
    class Mailbox(list):
        async def handle_DATA(self, _server, _session, envelope):  # noqa: N802
            self.append(email.message_from_bytes(envelope.content, policy=email.policy.default))
            return "250 OK"

    mails, port = Mailbox(), free_port()
    mails.url = (
        f"mailto://127.0.0.1:{port}?smtp=127.0.0.1&from=cluster@example.org&to=ops@example.org"
    )
    server = Controller(
        mails, hostname="127.0.0.1", port=port, server_hostname="localhost", ready_timeout=60
    )
    server.start()
    yield mails
    server.stop()


@pytest.mark.real_time
async def test_messages_arrive_as_text_and_errors_hide_the_url(receiver, mailbox):
    receiver.status = 200
    async with sending() as send:
        assert await send("heartbeat", f"http://{receiver.address}/ping") == ""
        assert await send("webhook", f"http://user:hunter2@{receiver.address}/hook") == ""
        assert await send("apprise", f"mmost://{receiver.address}/hunter2") == ""
        assert await send("apprise", mailbox.url) == ""
        webhook, chat = receiver.requests
        assert receiver.pings == 1
        assert webhook.event["Alerts"][0]["Cause"] == MARKUP
        assert webhook.headers["Authorization"] == "Basic dXNlcjpodW50ZXIy"
        assert r"\*bold\*" in chat.event["text"]
        assert [
            text for text in ("<b>", "@channel", "](", "&lt;") if text in chat.event["text"]
        ] == []
        (mail,) = mailbox
        assert mail["Subject"] == "CRITICAL: job unhealthy: job/web X-Extra: 1"
        assert (mail["X-Extra"], mail.get_content_type()) == (None, "text/plain")
        assert MARKUP in mail.get_content()

        for receiver.status, error in ((403, "returned status 403"), (0, "closed the connection")):
            for channel_type, scheme in (("webhook", "http"), ("apprise", "json")):
                assert (
                    await send(channel_type, f"{scheme}://{receiver.address}/hunter2")
                    == f"the receiver {error}"
                )
        assert "does not accept" in await send("apprise", f"nosuch://{receiver.address}/")


@pytest.mark.real_time
async def test_a_restricted_channel_cannot_reach_the_servers_loopback(receiver, mailbox):
    async with sending() as send:
        for channel_type, url in (
            ("webhook", f"http://{receiver.address}/"),
            ("heartbeat", f"http://localhost:{receiver.server.server_port}/ping"),
            ("apprise", f"json://{receiver.address}/"),
            ("apprise", mailbox.url),
        ):
            assert (
                await send(channel_type, url, reach=Reach(allowed=("0.0.0.0/0", "::/0"))) == BLOCKED
            )
    assert (receiver.requests, receiver.pings, mailbox) == ([], 0, [])


@pytest.mark.parametrize(
    "url",
    ["xml://{}/", "json://{}/?template=a", "json://{}/?to=a;Template=a", "mailto://{}/?%70gppub=a"],
)
def test_other_services_and_options_need_a_management_token(url, receiver):
    spec = AlertChannelSpec(name="ops", url=url.format(receiver.address))
    assert classify(spec, restricted=False)[0] == "apprise"
    with pytest.raises(InvalidRequestError, match="management token"):
        classify(spec, restricted=True)


@pytest.mark.slow
@pytest.mark.parametrize(
    "host", ["p.uksouth.logic.azure.com", "a.environment.api.powerplatform.com"]
)
def test_a_teams_url_is_not_treated_as_a_generic_webhook(host):
    url = f"https://{host}:443/workflows/1/triggers/manual/paths/invoke?api-version=1&sp=%2Fa&sv=1.0&sig=a"
    assert classify(AlertChannelSpec(name="ops", url=url), restricted=True)[0] == "apprise"
    assert type(apprise.Apprise.instantiate(url)).__name__ == "NotifyWorkflows"


@pytest.mark.parametrize(
    ("url", "password"),
    [("ntfy://me:{}@localhost/a", "p@ss"), ("json://localhost?pass={}&user=me", "12;34")],
)
def test_a_password_that_apprise_would_truncate_is_rejected(url, password):
    assert apprise.Apprise.instantiate(url.format(password)).password != password
    with pytest.raises(InvalidRequestError, match="percent-encode"):
        classify(AlertChannelSpec(name="ops", url=url.format(password)), restricted=False)
    assert classify(AlertChannelSpec(name="ops", url=url.format(quote(password))), restricted=True)


@given(
    st.sampled_from(["", "http://", "json://"]),
    st.text("[]:@/?&%=.1é \n"),
    st.sampled_from(["", *TYPES]),
)
def test_validation_accepts_or_rejects_any_text_without_quoting_it(prefix, text, channel_type):
    try:
        result = classify(
            AlertChannelSpec(name="ops", url=f"{prefix}{text}/hunter2", type=channel_type),
            restricted=True,
        )
    except InvalidRequestError as error:
        result = error.message
    assert "hunter2" not in str(result)


def test_a_public_address_must_be_allowed_and_outside_the_cluster(monkeypatch):
    reach = Reach(allowed=("127.0.0.0/30",), denied=("127.0.0.2",))
    hosts = ("127.0.0.1", "127.0.0.2", "::ffff:127.0.0.2", "127.0.0.9", "localhost")
    assert not any(is_reachable(host, reach) for host in hosts)
    monkeypatch.setattr(ipaddress.IPv4Address, "is_global", True)
    assert [host for host in hosts if is_reachable(host, reach)] == ["127.0.0.1"]


def test_ordinary_text_is_not_changed_for_chat():
    assert inert('task "a" exited [1] & failed') == 'task "a" exited [1] & failed'


@pytest.mark.real_time
@pytest.mark.long
async def test_a_real_alertmanager_forwards_the_start_and_the_end(receiver, tmp_path):
    config = {
        "route": {"receiver": "test", "group_wait": "0s", "group_interval": "1s"},
        "receivers": [
            {"name": "test", "webhook_configs": [{"url": f"http://{receiver.address}/"}]}
        ],
    }
    (tmp_path / "config").write_text(json.dumps(config))
    address = f"127.0.0.1:{free_port()}"
    program = debian_program("prometheus-alertmanager", "prometheus-alertmanager")
    flags = [
        "--config.file=config",
        "--storage.path=.",
        "--cluster.listen-address=",
        f"--web.listen-address={address}",
    ]
    # Debian's build reads its templates from /usr/share, wherever it is unpacked.
    script = 'mount --bind "$0" /usr/share && exec "$@"'
    command = [
        "unshare",
        "-rm",
        "sh",
        "-c",
        script,
        program.resolve().parents[1] / "share",
        program,
    ]
    process = await asyncio.create_subprocess_exec(*command, *flags, cwd=tmp_path, env={})
    try:
        async with sending() as send, asyncio.timeout(90):
            while await send("heartbeat", f"http://{address}/-/ready"):
                assert process.returncode is None
                await asyncio.sleep(0.2)
            assert await send("alertmanager", f"http://{address}") == ""
            until(lambda: receiver.requests, seconds=60, what="the alert")
            assert (
                await send(
                    "alertmanager",
                    f"http://{address}/api/v2/alerts",
                    replace(NOTICE, end_time=time.time_ns()),
                )
                == ""
            )
            until(lambda: receiver.requests[1:], seconds=60, what="its resolution")
    finally:
        process.kill()
        await process.wait()
    assert [request.event["status"] for request in receiver.requests] == ["firing", "resolved"]
    assert receiver.requests[0].event["commonLabels"]["alertname"] == "NomadpyJobUnhealthy"
    assert receiver.requests[0].event["commonAnnotations"]["summary"] == MARKUP


@pytest.mark.real_time
@pytest.mark.long
def test_promtool_passes_the_tests_of_the_alert_rules():
    file = Path(__file__).with_name("prometheus_rules_test.yml")
    done = subprocess.run(
        [debian_program("prometheus", "promtool"), "test", "rules", file],
        capture_output=True,
        text=True,
    )
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.real_time
async def test_results_are_sent_at_the_same_time_and_keep_their_own_limits():
    count = 30
    everyone = asyncio.Barrier(count)

    async def respond(reader, writer):
        await reader.readuntil(b"\r\n\r\n")
        await everyone.wait()
        writer.write(b"HTTP/1.1 204 No Content\r\n\r\n")
        writer.close()

    sender = WorkerSender()
    async with await asyncio.start_server(respond, "127.0.0.1", 0) as server:
        url = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}/"
        allowed = Delivery(action="post", url=url, is_result=True)
        restricted = replace(allowed, reach=Reach(allowed=("0.0.0.0/0",)))
        try:
            errors = await asyncio.gather(*map(sender.send, [allowed, restricted] * count))
        finally:
            await sender.close()
    assert errors == ["", BLOCKED] * count
