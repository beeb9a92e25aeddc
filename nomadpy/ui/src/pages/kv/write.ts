/** Write to the KV store. */
import { ApiError, put, withQuery } from "../../api/client.ts";

/** Run a transaction, given as JSON. Throws the error of its first failed operation. */
export async function transact(namespace: string, json: string): Promise<void> {
  try {
    await put(withQuery("/v1/kv/txn", { namespace }), undefined, { file: new Blob([json], { type: "application/json" }) });
  } catch (cause) {
    if (!(cause instanceof ApiError) || cause.status !== 409) throw cause;
    const what = (JSON.parse(cause.message) as { Errors: { What: string }[] }).Errors[0]!.What;
    throw new ApiError(409, what, what.endsWith("index is stale") ? "stale-index" : "");
  }
}
