/** Loading, empty and error states. Each one suggests a next step. */
import { Inbox, LockKeyhole, type LucideIcon, TriangleAlert } from "lucide-preact";
import type { ComponentChildren } from "preact";
import { useAccess } from "../access.ts";
import type { ApiError } from "../api/client.ts";
import type { Live } from "../api/live.ts";
import { clockTime } from "../format.ts";
import { BASE, SIGN_IN } from "../router.ts";
import { session } from "../session.ts";

interface ProblemProps {
  title: string;
  icon?: LucideIcon;
  children?: ComponentChildren;
  action?: { label: string; run: () => void } | undefined;
}

export function Problem({ title, icon: Icon = TriangleAlert, children, action }: ProblemProps) {
  return (
    <div class="problem" role="alert">
      <Icon />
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

interface EmptyProps {
  title: string;
  icon?: LucideIcon;
  /** Set this if the state does not depend on the user's permissions. */
  certain?: boolean;
  /** How to add an item. */
  children?: ComponentChildren;
}

/** An empty list. The API omits rows that the caller cannot read instead of denying the request, so the list may only look empty. */
export function Empty({ title, icon: Icon = Inbox, certain = false, children }: EmptyProps) {
  const { access, token } = useAccess();
  if (!certain && access === "unknown") return <p class="quiet loading">Loading…</p>;
  if (!certain && (access === "anonymous" || access === "refused")) {
    return (
      <div class="empty">
        <LockKeyhole />
        <h3>Sign in to view this</h3>
        <div>
          Nothing here is visible without a valid token. <a href={BASE + SIGN_IN}>Sign in with a token</a>.
        </div>
      </div>
    );
  }
  const limited = !certain && access === "signed-in" && token?.Type !== "management";
  return (
    <div class="empty">
      <Icon />
      <h3>{limited ? `${title.replace(/ yet$/, "")} visible to your token` : title}</h3>
      {children && <div>{children}</div>}
    </div>
  );
}

/** An error message with a suggested fix. */
export function Refusal({ error, retry }: { error: ApiError; retry?: () => void }) {
  const action = retry && { label: "Try again", run: retry };
  if (error.status === 403) {
    return (
      <Problem icon={LockKeyhole} title={session.token.value ? "Permission denied" : "Sign in to view this"}>
        {error.message}. <a href={BASE + SIGN_IN}>Sign in with {session.token.value ? "another" : "a"} token</a>.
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
        {live.error && <p class="stale">Not updated since {clockTime(live.readMs)}: {live.error.message}</p>}
        {children(live.data)}
      </>
    );
  }
  if (live.error) return <Refusal error={live.error} retry={live.reload} />;
  return <p class="quiet loading">Loading…</p>;
}
