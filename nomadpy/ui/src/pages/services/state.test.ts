import assert from "node:assert/strict";
import { test } from "node:test";
import { allowed, allState, blocksOf, dnsName } from "./state.ts";
import type { JobWithServices, ServiceBlock } from "./types.ts";

test("a service is as healthy as its instances", () => {
  assert.deepEqual(allState([{}, {}]), { word: "2 healthy", tone: "good" });
  assert.deepEqual(allState([{}, { Status: "pending" }]), { word: "1 of 2 healthy", tone: "warning" });
  assert.deepEqual(allState([{ Status: "failure" }]), { word: "0 of 1 healthy", tone: "bad" });
  assert.equal(allState([]).word, "no instances");
});

test("services of groups and of tasks are found", () => {
  const block = (Name: string) => ({ Name }) as ServiceBlock;
  const job = {
    ID: "web",
    Namespace: "default",
    TaskGroups: [{ Name: "a", Services: [block("x"), block("y")], Tasks: [{ Services: [block("x")] }, { Services: null }] }],
  } as JobWithServices;
  assert.equal(blocksOf(job, "x").length, 2);
});

test("jobs of a proxy's list are in its namespace unless they say another one", () => {
  assert.deepEqual(allowed("shop", "a"), { job: "shop", namespace: "a" });
  assert.deepEqual(allowed("billing/invoices", "a"), { job: "invoices", namespace: "billing" });
  assert.equal(dnsName("Web", "default"), "web.service.nomad");
  assert.equal(dnsName("web", "team-a"), "web.team-a.service.nomad");
});
