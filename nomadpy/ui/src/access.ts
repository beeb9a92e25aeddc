/** The current user's identity and permissions. */
import { useLive, WHO } from "./api/live.ts";
import type { Token } from "./api/types.ts";
import { session } from "./session.ts";

/** open: ACLs are disabled. refused: the token is invalid or has expired. */
export type Access = "unknown" | "open" | "anonymous" | "signed-in" | "refused";

export function useAccess(): { access: Access; token: Token | undefined } {
  const { data, error } = useLive<Token>(WHO, []);
  if (error?.status === 400) return { access: "open", token: undefined };
  if (error?.status === 403 || error?.status === 404) return { access: session.token.value ? "refused" : "anonymous", token: undefined };
  // If the request failed for another reason, assume a token that may not see everything.
  if (!data && error) return { access: session.token.value ? "signed-in" : "open", token: undefined };
  if (!data) return { access: "unknown", token: undefined };
  return { access: data.AccessorID === "anonymous" ? "anonymous" : "signed-in", token: data };
}
