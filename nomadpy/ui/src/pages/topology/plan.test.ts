import assert from "node:assert/strict";
import { test } from "node:test";
import type { NodeRow } from "../../api/cluster-types.ts";
import { at, CELL_HEIGHT, cellsOf, CPU_Y, GAP, MEMORY_Y, type Piece, planOf, TITLE_HEIGHT } from "./plan.ts";

const node = (ID: string, Datacenter: string) =>
  ({
    ID,
    Name: ID,
    Datacenter,
    NodeResources: { Cpu: { CpuShares: 1000 }, Memory: { MemoryMB: 1000 }, Disk: { DiskMB: 0 } },
  }) as NodeRow;
const piece = (id: string, on: string, cpu: number, memory: number): Piece => ({ id, name: id, job: id, namespace: "default", node: on, cpu, memory });

const cells = cellsOf(
  [node("n10", "dc1"), node("n2", "dc1"), node("n1", "dc2"), node("n3", "dc1")],
  [piece("small", "n2", 500, 100), piece("large", "n2", 250, 800), piece("lost", "gone", 1, 1)],
);

test("nodes are in lines below their datacenter, in the order of their names", () => {
  const plan = planOf(cells, 2 * (190 + GAP) + GAP);
  assert.deepEqual(
    plan.cells.map((cell) => [cell.node.ID, cell.x, cell.y]),
    [
      ["n2", GAP, TITLE_HEIGHT],
      ["n3", 190 + 2 * GAP, TITLE_HEIGHT],
      ["n10", GAP, TITLE_HEIGHT + CELL_HEIGHT],
      ["n1", GAP, 2 * (TITLE_HEIGHT + CELL_HEIGHT)],
    ],
  );
  assert.equal(plan.height, 2 * TITLE_HEIGHT + 3 * CELL_HEIGHT);
  assert.equal(planOf(cells, 50).cells.length, 4);
});

test("an allocation is found in both bars by its share, and its node next to it", () => {
  const plan = planOf(cells, 190 + 2 * GAP);
  const look = (share: number, y: number) => at(plan, GAP + 190 * share, TITLE_HEIGHT + y)?.piece?.id;
  assert.equal(look(0.2, CPU_Y), "large");
  assert.equal(look(0.7, CPU_Y), "small");
  assert.equal(look(0.8, CPU_Y), undefined);
  assert.equal(look(0.7, MEMORY_Y), "large");
  assert.equal(look(0.76, CPU_Y), "small");
  assert.equal(at(plan, GAP, TITLE_HEIGHT)?.cell.node.ID, "n2");
  assert.equal(at(plan, 0, 0), undefined);
});
