/** The OpenID Connect login flow. */
import { put } from "../../api/client.ts";

const NONCE = "nomadpy.nonce";
const METHOD = "nomadpy.method";

const backTo = (): string => `${location.origin}/ui/settings/tokens`;

/** Redirect to the provider. Does not return. Throws ApiError if the auth method does not allow this redirect URI. */
export async function beginLogin(method: string): Promise<never> {
  const nonce = Array.from(crypto.getRandomValues(new Uint8Array(20)), (byte) => byte.toString(16).padStart(2, "0")).join("");
  const asked = { AuthMethodName: method, RedirectURI: backTo(), ClientNonce: nonce };
  const { AuthURL: address } = await put<{ AuthURL: string }>("/v1/acl/oidc/auth-url", asked);
  if (!/^https?:/.test(address)) throw new Error("The identity provider did not return a valid login URL");
  sessionStorage.setItem(NONCE, nonce);
  sessionStorage.setItem(METHOD, method);
  location.assign(address);
  return new Promise(() => {});
}

/** Exchange the provider's response for a token's secret ID. */
export async function endLogin(query: URLSearchParams): Promise<string> {
  const [nonce, method] = [sessionStorage.getItem(NONCE), sessionStorage.getItem(METHOD)];
  sessionStorage.removeItem(NONCE);
  sessionStorage.removeItem(METHOD);
  const refusal = query.get("error");
  if (refusal) throw new Error(`The identity provider rejected the login: ${query.get("error_description") ?? refusal}`);
  if (!nonce || !method) throw new Error("This login was started in another tab. Sign in again below");
  const answer = {
    AuthMethodName: method,
    ClientNonce: nonce,
    RedirectURI: backTo(),
    State: query.get("state") ?? "",
    Code: query.get("code") ?? "",
    Iss: query.get("iss") ?? "",
  };
  return (await put<{ SecretID: string }>("/v1/acl/oidc/complete-auth", answer)).SecretID;
}
