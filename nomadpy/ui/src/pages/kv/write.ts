/** Write to the KV store. */
import { ApiError, put, withQuery } from "../../api/client.ts";

/** The key was created, changed or deleted after it was read. */
export class ConflictError extends Error {}

/** Run a transaction, given as JSON. Throws the error of its first failed operation. */
export async function transact(namespace: string, json: string): Promise<void> {
  try {
    await put(withQuery("/v1/kv/txn", { namespace }), undefined, { file: new Blob([json], { type: "application/json" }) });
  } catch (cause) {
    if (!(cause instanceof ApiError) || cause.status !== 409) throw cause;
    const what = (JSON.parse(cause.message) as { Errors: { What: string }[] }).Errors[0]!.What;
    throw what.endsWith("index is stale") ? new ConflictError("Someone changed this key after you opened it.") : new Error(what);
  }
}
