import assert from "node:assert/strict";
import { test } from "node:test";
import { movedTo, renamedTo } from "./old-links.ts";

test("links to Nomad's interface lead to the same thing", () => {
  const moved = (path: string, query = "") => movedTo(path, new URLSearchParams(query));
  assert.equal(moved("/jobs/web@default/services/front"), "/jobs/web@default");
  assert.equal(moved("/jobs/run/templates"), "/jobs/run");
  assert.equal(moved("/allocations/a1/server/logs"), "/allocations/a1/logs?task=server");
  assert.equal(moved("/allocations/a1/server/fs/local/a%20b"), "/allocations/a1/fs?path=/server%2Flocal%2Fa%20b");
  assert.equal(moved("/allocations/a1/fs/alloc/logs"), "/allocations/a1/fs?path=/alloc%2Flogs");
  assert.equal(moved("/exec/web/front/server", "allocation=a1"), "/allocations/a1/exec?task=server");
  assert.equal(moved("/exec/web/front"), "/jobs/web");
  assert.equal(moved("/unknown/all/of/it"), undefined);
});

test("Nomad's other names for pages are redirected, and ours are not", () => {
  assert.equal(renamedTo("/storage/"), "/storage/volumes");
  assert.equal(renamedTo("/storage/volumes/dynamic/a1@team"), "/storage/volumes/a1@team");
  assert.equal(renamedTo("/csi/volumes/db@team"), "/storage/volumes/csi/db@team");
  assert.equal(renamedTo("/administration/namespaces"), "/namespaces");
  assert.equal(renamedTo("/variables/var/app/db@team/edit"), "/variables/var/app%2Fdb@team");
  for (const own of ["/variables/var/app%2Fdb@team", "/storage/volumes/csi/db@team", "/administration/tokens", "/servers/monitor"]) {
    assert.equal(renamedTo(own), undefined);
  }
});
