/** Sign in with the one-time token (`?ott=`) from `nomadpy ui -authenticate`, on any page. */
import { put } from "./api/client.ts";
import type { Token } from "./api/types.ts";
import { announce } from "./components/announce.tsx";
import { currentQuery, setQuery } from "./router.ts";
import { setToken } from "./session.ts";

export async function redeemTicket(): Promise<void> {
  const ticket = currentQuery.value.get("ott");
  if (!ticket) return;
  // Remove it from the URL, where others could see it.
  setQuery({ ott: "" });
  try {
    const found = await put<{ Token: Token }>("/v1/acl/token/onetime/exchange", { OneTimeSecretID: ticket });
    setToken(found.Token.SecretID);
    announce(`Signed in as ${found.Token.Name || found.Token.AccessorID}`);
  } catch (cause) {
    announce(`This sign-in link is no longer valid: ${cause instanceof Error ? cause.message : String(cause)}`, "bad");
  }
}
