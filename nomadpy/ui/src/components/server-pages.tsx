/** Server-side pagination, for lists that may be too large for the browser. */
import { useSignal } from "@preact/signals";
import type { ComponentChildren } from "preact";
import { useEffect } from "preact/hooks";
import { withQuery } from "../api/client.ts";

const SERVER_PAGE = 100;

interface Pages {
  /** The query for the current page. */
  url: string;
  /** The paging buttons. nextToken comes from the response. */
  bar: (nextToken: string) => ComponentChildren;
}

export function usePages(url: string, perPage = SERVER_PAGE): Pages {
  const tokens = useSignal<string[]>([]);
  useEffect(() => {
    tokens.value = [];
  }, [url]);
  const before = tokens.value;
  const bar = (nextToken: string) =>
    before.length || nextToken ? (
      <div class="pages">
        <button type="button" disabled={!before.length} onClick={() => (tokens.value = before.slice(0, -1))}>
          Previous
        </button>
        <span>Page {before.length + 1}</span>
        <button type="button" disabled={!nextToken} onClick={() => (tokens.value = [...before, nextToken])}>
          Next
        </button>
      </div>
    ) : null;
  return { url: withQuery(url, { per_page: perPage, next_token: before.at(-1) }), bar };
}
