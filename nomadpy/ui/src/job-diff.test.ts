import assert from "node:assert/strict";
import { test } from "node:test";
import { diffLines, textDiff, type JobDiff } from "./job-diff.ts";

const field = (Name: string, Old: string, New: string) => ({ Type: "Edited" as const, Name, Old, New });

test("a difference names what changed, where, and what that does", () => {
  const diff: JobDiff = {
    Type: "Edited",
    ID: "web",
    Fields: [field("Priority", "50", "60")],
    Objects: null,
    TaskGroups: [
      {
        Type: "Edited",
        Name: "front",
        Fields: null,
        Objects: [{ Type: "Added", Name: "Constraint", Fields: [{ Type: "Added", Name: "Operand", Old: "", New: "=" }], Objects: null }],
        Updates: { "create/destroy update": 2 },
        Tasks: [
          { Type: "Edited", Name: "server", Fields: [field("Env[A]", "1", '<b>"')], Objects: null, Annotations: ["forces create/destroy update"] },
          { Type: "None", Name: "side", Fields: null, Objects: null },
        ],
      },
      { Type: "None", Name: "cache", Fields: null, Objects: null, Tasks: null, Updates: { ignore: 2 } },
    ],
  };
  assert.deepEqual(
    diffLines(diff).map(({ depth, sign, text, note }) => `${"  ".repeat(depth)}${sign} ${text}${note && ` (${note})`}`),
    [
      '± Priority: "50" → "60"',
      '± group "front" (2 create/destroy update)',
      "  + Constraint",
      '    + Operand: "="',
      '  ± task "server" (forces create/destroy update)',
      '    ± Env[A]: "1" → "<b>\\""',
    ],
  );
});

test("equal versions have no lines", () => {
  assert.deepEqual(diffLines({ Type: "None", ID: "web", Fields: null, Objects: null, TaskGroups: null }), []);
});

test("a text is compared line by line", () => {
  const old = "1\n2\n3\n4\n5\n6\n";
  const shown = textDiff(old, old.replace("6", "six")).map((line) => line.sign + line.text + line.note);
  assert.deepEqual(shown, [" line 3", " 3", " 4", " 5", "-6", "+six"]);
});
