/** Loading, empty and error states. Each one suggests a next step. */
import type { ComponentChildren } from "preact";
import type { ApiError } from "../api/client.ts";
import type { Live } from "../api/live.ts";
import { BASE } from "../router.ts";
import { session } from "../session.ts";

interface ProblemProps {
  title: string;
  children?: ComponentChildren;
  action?: { label: string; run: () => void } | undefined;
}

export function Problem({ title, children, action }: ProblemProps) {
  return (
    <div class="problem" role="alert">
      <h2>{title}</h2>
      <p>{children}</p>
      {action && (
        <button type="button" onClick={action.run}>
          {action.label}
        </button>
      )}
    </div>
  );
}

/** An empty list. The children explain how to add an item. */
export function Empty({ title, children }: { title: string; children?: ComponentChildren }) {
  return (
    <div class="empty">
      <h3>{title}</h3>
      {children && <div>{children}</div>}
    </div>
  );
}

/** An error message with a suggested fix. */
export function Refusal({ error, retry }: { error: ApiError; retry?: () => void }) {
  const action = retry && { label: "Try again", run: retry };
  if (error.status === 403) {
    return (
      <Problem title={session.token.value ? "Permission denied" : "Sign in to view this"}>
        {error.message}. <a href={`${BASE}/settings/tokens`}>Sign in with {session.token.value ? "another" : "a"} token</a>.
      </Problem>
    );
  }
  if (error.status === 404) {
    return (
      <Problem title="Not found" action={action}>
        {error.message}. It may have been deleted, or it may be in another namespace.
      </Problem>
    );
  }
  const title = error.status ? "The request failed" : "No response";
  return (
    <Problem title={title} action={action}>
      {error.message}
    </Problem>
  );
}

/** Render the data, or a loading or error state until it is available. */
export function Loaded<T>({ live, children }: { live: Live<T>; children: (data: T) => ComponentChildren }) {
  if (live.data !== undefined && live.error?.status !== 404 && live.error?.status !== 403) {
    return (
      <>
        {live.error && <p class="stale">This data may be stale: {live.error.message}</p>}
        {children(live.data)}
      </>
    );
  }
  if (live.error) return <Refusal error={live.error} retry={live.reload} />;
  return <p class="quiet loading">Loading…</p>;
}
