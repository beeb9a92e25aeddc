/** KV entries in the API's format. Flags stay text, because they can exceed JavaScript's safe integers. */
import { base64Of } from "../base64.ts";

export interface Entry {
  Key: string;
  /** Base64, or null if the value is empty. */
  Value: string | null;
  Flags: string;
  Session?: string;
  ModifyIndex: number;
}

export function parseEntry(json: string): Entry {
  // Quotes inside strings are escaped, so only the field itself can match.
  return JSON.parse(json.replace(/([{,])"Flags":(\d+)/, '$1"Flags":"$2"')) as Entry;
}

export const bytesOf = (entry: Entry): Uint8Array<ArrayBuffer> => Uint8Array.from(atob(entry.Value ?? ""), (one) => one.charCodeAt(0));

/** Return the value as text, or undefined if it is binary. */
export function textOf(entry: Entry): string | undefined {
  try {
    const text = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(bytesOf(entry));
    return text.includes("\0") ? undefined : text;
  } catch {
    return undefined;
  }
}

/** Return the entry with a new value. Browsers normalize line endings in a text area, so this restores CRLF. */
export function withText(entry: Entry, text: string): Entry {
  const restored = textOf(entry)?.includes("\r\n") ? text.replace(/\r?\n/g, "\r\n") : text;
  return { ...entry, Value: base64Of(restored) };
}

/** Return a transaction that writes or deletes the entry only if its ModifyIndex has not changed. */
export function transactionOf(verb: "cas" | "delete-cas", entry: Entry): string {
  const fields = JSON.stringify({ Verb: verb, Key: entry.Key, Value: verb === "cas" ? entry.Value : null, Index: entry.ModifyIndex });
  return `[{"KV":{"Flags":${entry.Flags},${fields.slice(1)}}]`;
}
