import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { hclLanguage } from "codemirror-lang-hcl";
import { assignments, expressionOf, fieldOf, inputVariables, suggestions, variableFile } from "./hcl.ts";

const SCHEMAS = JSON.parse(readFileSync(new URL("schema.json", import.meta.url), "utf8"));

/** The names that are offered at the | in a file. */
function offered(marked: string): string[] {
  const source = marked.replace("|", "");
  return suggestions(SCHEMAS, source, hclLanguage.parser.parse(source), marked.indexOf("|")).map((one) => one.name);
}

const inTask = (body: string) => `job "a" {\n group "g" {\n  task "t" {\n${body}\n  }\n }\n}\n`;

test("each block offers its own fields", () => {
  assert.ok(offered("jo|").includes("job"));
  assert.ok(offered('job "a" {\n  data|\n}\n').includes("datacenters"));
  assert.ok(offered(inTask("resources {\n mem|\n}")).includes("memory_max"));
  assert.ok(!offered(inTask("dri|")).includes("datacenters"));
});

test("a config block offers the options of the task's driver", () => {
  assert.ok(offered(inTask('driver = "docker"\nconfig {\n ima|\n}')).includes("image"));
  assert.ok(!offered(inTask('driver = "exec"\nconfig {\n ima|\n}')).includes("image"));
});

test("nothing is offered inside a value", () => {
  assert.deepEqual(offered(inTask("template {\n data = <<EOT\nmem|\nEOT\n}")), []);
});

test("variables are found with their defaults", () => {
  const source = 'variable "image" {\n default = "web:1"\n description = "What to run"\n}\nvariable "count" {\n type = number\n}\n';
  assert.deepEqual(inputVariables(source), [
    { name: "image", description: "What to run", isText: true, fallback: "web:1" },
    { name: "count", description: "", isText: false, fallback: undefined },
  ]);
});

test("typed text stays text in the variable file", () => {
  const variable = { name: "a", description: "", isText: true, fallback: undefined };
  const text = '"}\\ ${file("/x")} %{if}';
  const file = variableFile(new Map([["a", expressionOf(text, true)]]));
  assert.equal(file, 'a = "\\"}\\\\ $${file(\\"/x\\")} %%{if}"\n');
  assert.deepEqual(fieldOf(variable, assignments(file).get("a")), { text, isText: true });
});

test("a multiline value survives the form", () => {
  const file = "key = <<EOT\nline\nEOT\nports = [\n  80,\n]\n";
  assert.equal(variableFile(assignments(file)), file);
});
