/** Read the structure of an HCL job file for completion and the variables form. Pure. */
import type { SyntaxNode, Tree } from "@lezer/common";
import { hclLanguage } from "codemirror-lang-hcl";

/** What each block accepts: attribute types and nested block schemas, by name. `./run apidocs` writes schema.json. */
export type Schemas = Record<string, { attributes: Record<string, string>; blocks: Record<string, string>; labeled: boolean }>;

export interface Suggestion {
  name: string;
  /** An attribute's type, or "block". */
  type: string;
  /** A CodeMirror snippet. */
  template: string;
}

export interface InputVariable {
  name: string;
  description: string;
  /** Whether its value is typed as plain text instead of as an HCL expression. */
  isText: boolean;
  /** The default as it would be typed, or undefined if the variable is required. */
  fallback: string | undefined;
}

const textOf = (source: string, node: SyntaxNode | null | undefined): string => (node ? source.slice(node.from, node.to) : "");

/** The source text of each attribute's value in a body. */
function attributesOf(source: string, parent: SyntaxNode | null): Map<string, string> {
  const attributes = parent?.getChild("Body")?.getChildren("Attribute") ?? [];
  return new Map(attributes.map((one) => [textOf(source, one.firstChild), textOf(source, one.getChild("Expression")).trim()]));
}

/** The attributes and blocks that are valid at an offset. */
export function suggestions(schemas: Schemas, source: string, tree: Tree, offset: number): Suggestion[] {
  const blocks: SyntaxNode[] = [];
  for (let node: SyntaxNode | null = tree.resolveInner(offset, -1); node; node = node.parent) {
    if (node.name === "Expression") return [];
    const opening = node.name === "Block" ? node.getChild("{") : null;
    if (opening && opening.to <= offset) blocks.unshift(node);
  }
  let schema = schemas["File"];
  for (const [at, block] of blocks.entries()) {
    const name = schema?.blocks[textOf(source, block.getChild("BlockType"))];
    const driver = name === "Config" ? literal(attributesOf(source, blocks[at - 1] ?? null).get("driver") ?? "") : undefined;
    schema = schemas[driver ? `Config.${driver}` : (name ?? "")];
  }
  const attributes = Object.entries(schema?.attributes ?? {}).map(([name, type]) => ({ name, type, template: `${name} = ${EMPTY[type] ?? "${}"}` }));
  const nested = Object.entries(schema?.blocks ?? {}).map(([name, kind]) => ({
    name,
    type: "block",
    template: `${name} ${schemas[kind]?.labeled ? '"${name}" ' : ""}{\n\t\${}\n}`,
  }));
  return [...attributes, ...nested];
}

const EMPTY: Record<string, string> = { string: '"${}"', duration: '"${}"', list: "[${}]" };

/** The text of a quoted string with no interpolation, or undefined for any other expression. */
function literal(expression: string): string | undefined {
  if (!/^"([^"\\\n]|\\["\\nrt])*"$/.test(expression) || /(?<![$%])[$%]\{/.test(expression)) return undefined;
  return (JSON.parse(expression.replaceAll("\t", "\\t")) as string).replace(/([$%])\1\{/g, "$1{");
}

const quoted = (text: string): string => JSON.stringify(text).replace(/([$%])\{/g, "$1$1{");

/** The `variable` blocks of a job file. */
export function inputVariables(source: string): InputVariable[] {
  const blocks = hclLanguage.parser.parse(source).topNode.getChild("Body")?.getChildren("Block") ?? [];
  return blocks
    .filter((block) => textOf(source, block.getChild("BlockType")) === "variable")
    .map((block) => {
      const attributes = attributesOf(source, block);
      const [type, fallback] = [attributes.get("type"), attributes.get("default")];
      const isText = type ? type === "string" : fallback === undefined || literal(fallback) !== undefined;
      return {
        name: textOf(source, block.getChild("BlockLabel")).trim().replaceAll('"', ""),
        description: literal(attributes.get("description") ?? "") ?? "",
        isText,
        fallback: fallback === undefined ? undefined : ((isText ? literal(fallback) : undefined) ?? fallback),
      };
    });
}

/** The assignments of a variable file, as HCL expressions by name. A later one replaces an earlier one. */
export const assignments = (file: string): Map<string, string> => attributesOf(file, hclLanguage.parser.parse(file).topNode);

export const variableFile = (values: ReadonlyMap<string, string>): string => [...values].map(([name, value]) => `${name} = ${value}\n`).join("");

/** How a value appears in the form. Text that is not a plain one-line string stays an expression, so that it is not damaged. */
export function fieldOf(variable: InputVariable, expression: string | undefined): { text: string; isText: boolean } {
  if (expression === undefined) return { text: "", isText: variable.isText };
  const text = variable.isText ? literal(expression) : undefined;
  return text === undefined || /[\r\n]/.test(text) ? { text: expression, isText: false } : { text, isText: true };
}

export const expressionOf = (text: string, isText: boolean): string => (isText ? quoted(text) : text);
