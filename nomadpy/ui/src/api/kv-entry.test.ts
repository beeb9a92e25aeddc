import assert from "node:assert/strict";
import { test } from "node:test";
import { parseEntry, textOf, transactionOf, withText } from "./kv-entry.ts";

const json = (value: string) => `{"Key":"a,\\"Flags\\":1","Flags":18446744073709551615,"Value":"${value}","ModifyIndex":7}`;

test("an edit keeps 64-bit flags, a byte order mark and CRLF line endings", () => {
  const entry = parseEntry(json(btoa("\xef\xbb\xbfa\r\n")));
  const edited = withText(entry, `${textOf(entry)!.replace("\r", "")}é\n`);
  assert.equal(atob(edited.Value!), "\xef\xbb\xbfa\r\n\xc3\xa9\r\n");
  assert.match(transactionOf("cas", edited), /^\[\{"KV":\{"Flags":18446744073709551615,"Verb":"cas","Key":"a,\\"Flags\\":1",.*"Index":7\}\}\]$/);
});

test("binary values have no text", () => {
  assert.equal(textOf(parseEntry(json(btoa("\xff")))), undefined);
  assert.equal(textOf(parseEntry(json(btoa("a\0")))), undefined);
});
