"""An application's own page, on another origin, uses the runs API in a real browser."""

import functools
import http.server
import json
import threading

import pytest

from nomadpy.sdk.testing import dev_agent
from tests.support.run_jobs import digest_of, script_job

pytestmark = [pytest.mark.real_time, pytest.mark.long]

APPLICATION = """async ([api, token]) => {
  const send = (path, options = {}) =>
    fetch(api + path, {...options, headers: {Authorization: `Bearer ${token}`, ...options.headers}});
  const body = JSON.stringify({Payload: btoa('printf 0123456789 > "$OUT/a"; echo done')});
  const headers = {"Content-Type": "application/json", "Idempotency-Key": "page"};
  const run = await (await send("/v1/job/work/runs", {method: "POST", headers, body})).json();
  const logs = await (await send(`/v1/run/${run.ID}/logs?follow=true`)).text();
  const path = `/v1/run/${run.ID}/output?name=a`;
  const part = await send(path, {headers: {Range: "bytes=2-4"}});
  const etag = part.headers.get("ETag");
  const same = await send(path, {headers: {"If-None-Match": etag}});
  const deleted = await send(`/v1/run/${run.ID}`, {method: "DELETE"});
  return [logs, await part.text(), part.headers.get("Content-Range"), etag, same.status, deleted.status];
}"""


@pytest.fixture
def site(tmp_path):
    """Serve the files in `tmp_path`, and yield the port."""
    handler = functools.partial(http.server.SimpleHTTPRequestHandler, directory=tmp_path)
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), handler) as server:
        threading.Thread(target=server.serve_forever).start()
        yield server.server_port
        server.shutdown()


def allowing(port):
    return (
        f'http_api_response_headers {{ Access-Control-Allow-Origin = "http://127.0.0.1:{port}" }}\n'
    )


def test_a_page_starts_follows_downloads_and_deletes_a_run(browser, site):
    with dev_agent(allowing(site) + "acl { enabled = true }") as client, browser.new_page() as page:
        client.request("PUT", "/v1/jobs", {"Job": script_job()})
        page.goto(f"http://127.0.0.1:{site}/")
        results = page.evaluate(APPLICATION, [client.settings.address, client.settings.token])
        assert results == [
            "done\n",
            "234",
            "bytes 2-4/10",
            f'"{digest_of(b"0123456789")}"',
            304,
            200,
        ]


def test_a_plain_form_works_only_on_the_allowed_origin(browser, site, tmp_path):
    with dev_agent(allowing(site)) as client, browser.new_page() as page:
        client.request("PUT", "/v1/jobs", {"Job": script_job()})
        (tmp_path / "index.html").write_text(
            f'<meta charset="utf-8"><form method="post" action="{client.settings.address}/v1/job/work/runs">'
            '<input name="width"><input name="Count"><button>Start</button></form>'
        )

        def submit_from(host):
            page.goto(f"http://{host}:{site}/")
            page.fill("[name=width]", "{é & +}")
            with page.expect_navigation() as navigation:
                page.click("button")
            return navigation.value

        assert json.loads(submit_from("127.0.0.1").body())["Meta"] == {"width": "{é & +}"}
        assert submit_from("localhost").status == 403
