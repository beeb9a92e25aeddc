/** The HTTP API client. It sends the token with every request and throws ApiError with the server's message. */
import { whyRefused } from "../refused.ts";
import { session } from "../session.ts";
import { parseEntry } from "./kv-entry.ts";

export const DEFAULT_WAIT_MS = 30_000;

/** A failed request. `status` is 0 if the agent was unreachable, so a write may or may not have happened. */
export class ApiError extends Error {
  readonly status: number;
  /** Identifies a case that the UI handles, or is "". */
  readonly subcode: string;

  constructor(status: number, message: string, subcode = "") {
    super(message);
    this.status = status;
    this.subcode = subcode;
  }

  /** Whether a conditional write failed, because the object is not the version that it expected. */
  get isConflict(): boolean {
    return this.subcode === "stale-index" || this.subcode === "stale-plan";
  }
}

export interface Reply<T> {
  data: T;
  /** The index for the next blocking query, or 0 if the route does not support one. */
  index: number;
  /** The token for the next page, or "" on the last page. */
  nextToken: string;
}

type Value = string | number | boolean | undefined;

/** A path whose names are encoded: path`/v1/job/${id}/plan`. */
export function path(words: TemplateStringsArray, ...names: string[]): string {
  return words.reduce((all, word, at) => all + encodeURIComponent(names[at - 1] ?? "") + word);
}

/** The path with a query; undefined and "" are left out. */
export function withQuery(where: string, query: Record<string, Value>): string {
  const parts = new URLSearchParams();
  for (const [name, value] of Object.entries(query)) {
    if (value !== undefined && value !== "") parts.set(name, String(value));
  }
  const text = parts.toString();
  return text ? `${where}${where.includes("?") ? "&" : "?"}${text}` : where;
}

/** Direct a request to the selected region. Any agent knows the list of regions, even if that one is unreachable. */
export const inRegion = (url: string): string => (url === "/v1/regions" ? url : withQuery(url, { region: session.region.value }));

export interface Options {
  method?: string;
  body?: unknown;
  /** Raw bytes to send instead of a JSON body. */
  file?: Blob;
  signal?: AbortSignal;
  /** Overrides the session's token. */
  token?: string;
  /** The request timeout. Streams use 0 and are aborted through their signal. */
  waitMs?: number;
}

/** Return the response of a successful request. Throws ApiError. */
export async function fetchRaw(url: string, options: Options = {}): Promise<Response> {
  const waitMs = options.waitMs ?? DEFAULT_WAIT_MS;
  const limits = [options.signal, waitMs ? AbortSignal.timeout(waitMs) : undefined];
  const signals = limits.filter((one) => one !== undefined);
  const headers: Record<string, string> = { "X-Nomadpy-Error": "wanted" };
  const token = options.token ?? session.token.value;
  if (token) headers["X-Nomad-Token"] = token;
  if (options.body !== undefined) headers["Content-Type"] = "application/json";
  let response: Response;
  try {
    response = await fetch(inRegion(url), {
      method: options.method ?? "GET",
      headers,
      body: options.body === undefined ? options.file : JSON.stringify(options.body),
      signal: signals.length ? AbortSignal.any(signals) : null,
      cache: "no-store",
    });
  } catch (cause) {
    if (options.signal?.aborted) throw cause;
    const late = cause instanceof DOMException && cause.name === "TimeoutError";
    throw new ApiError(0, late ? `the request timed out after ${waitMs / 1000} seconds` : "the agent is unreachable");
  }
  if (!response.ok) {
    // The body of a variable's conflict is the current variable, including its secrets.
    if (response.status === 409 && url.startsWith("/v1/var/")) throw new ApiError(409, "the variable has changed or is locked", "stale-index");
    const said = (await response.text().catch(() => "")).trim();
    const text = said || response.statusText || `status ${response.status}`;
    const reason = response.headers.get("X-Nomadpy-Reason") ?? "";
    throw new ApiError(response.status, response.status === 403 ? whyRefused(reason, text) : text, response.headers.get("X-Nomadpy-Error-Subcode") ?? "");
  }
  return response;
}

export async function request<T>(url: string, options: Options = {}): Promise<Reply<T>> {
  const response = await fetchRaw(url, options);
  const text = await response.text();
  const parse = url.startsWith("/v1/kv/entry?") ? parseEntry : JSON.parse;
  return {
    data: (text ? parse(text) : null) as T,
    index: Number(response.headers.get("X-Nomad-Index") ?? 0),
    nextToken: response.headers.get("X-Nomad-Nexttoken") ?? "",
  };
}

export const get = async <T>(url: string, options?: Options): Promise<T> =>
  (await request<T>(url, options)).data;

export const put = async <T>(url: string, body?: unknown, options?: Options): Promise<T> =>
  (await request<T>(url, { ...options, method: "PUT", body })).data;

export const remove = async <T>(url: string, body?: unknown): Promise<T> =>
  (await request<T>(url, { method: "DELETE", body })).data;
