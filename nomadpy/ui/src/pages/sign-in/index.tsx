/** Sign in with a token or an identity provider, and sign out. */
import { useSignal } from "@preact/signals";
import { useEffect } from "preact/hooks";
import { useAccess } from "../../access.ts";
import { ApiError, get } from "../../api/client.ts";
import type { Token } from "../../api/types.ts";
import { announce } from "../../components/announce.tsx";
import { Box, Facts, Head } from "../../components/page.tsx";
import { BASE, currentQuery, go } from "../../router.ts";
import { setToken } from "../../session.ts";
import { beginLogin, endLogin } from "./provider.ts";

interface Method {
  Name: string;
  Type: string;
  Default: boolean;
}

export default function SignIn() {
  const failure = useSignal("");
  const busy = useSignal(false);

  const attempt = async (find: () => Promise<string>) => {
    busy.value = true;
    failure.value = "";
    try {
      const secret = await find();
      const token = await get<Token>("/v1/acl/token/self", { token: secret });
      setToken(secret);
      announce(`Signed in as ${token.Name || token.AccessorID}`);
      go(`${BASE}/`);
    } catch (cause) {
      failure.value = cause instanceof Error ? cause.message : String(cause);
    } finally {
      busy.value = false;
    }
  };

  // The identity provider redirects back to this page.
  useEffect(() => {
    const query = currentQuery.value;
    if (!query.get("state")) return;
    go(location.pathname, { replace: true });
    void attempt(() => endLogin(query));
  }, []);

  const { access, token } = useAccess();
  if (access === "open") {
    return (
      <>
        <Head title="No sign-in needed" />
        <p>ACLs are disabled, so anyone who can reach this cluster has full access.</p>
      </>
    );
  }
  return (
    <>
      <Head title={access === "signed-in" ? "Signed in" : "Sign in"} />
      {failure.value && (
        <p class="failure" role="alert">
          {failure.value}
        </p>
      )}
      {access === "signed-in" && token ? <Who token={token} /> : <Ways attempt={attempt} busy={busy.value} />}
    </>
  );
}

function Who({ token }: { token: Token }) {
  return (
    <>
      <Facts
          facts={[
            ["Token", token.Name || "unnamed"],
            ["Type", token.Type],
            ["Accessor ID", <code>{token.AccessorID}</code>],
            ["Policies", (token.Policies ?? []).join(", ")],
            ["Roles", (token.Roles ?? []).map((role) => role.Name).join(", ")],
            ["Expires", token.ExpirationTime && new Date(token.ExpirationTime).toLocaleString()],
          ]}
      />
      <p class="after">
        <button
          type="button"
          onClick={() => {
            setToken("");
            announce("Signed out");
          }}
        >
          Sign out
        </button>
      </p>
    </>
  );
}

function Ways({ attempt, busy }: { attempt: (find: () => Promise<string>) => Promise<void>; busy: boolean }) {
  const secret = useSignal("");
  const methods = useSignal<Method[]>([]);
  useEffect(() => {
    get<Method[] | null>("/v1/acl/auth-methods").then(
      (found) => (methods.value = (found ?? []).filter((one) => one.Type === "OIDC")),
      (cause: unknown) => {
        // There are no auth methods if ACLs are disabled.
        if (!(cause instanceof ApiError)) throw cause;
      },
    );
  }, []);
  return (
    <>
      {methods.value.length > 0 && (
        <Box title="With an identity provider">
          <div class="buttons">
            {methods.value.map((method) => (
              <button key={method.Name} type="button" class="primary" disabled={busy} onClick={() => void attempt(() => beginLogin(method.Name))}>
                Sign in with {method.Name}
              </button>
            ))}
          </div>
        </Box>
      )}
      <Box title="With a token">
        <form
          class="form"
          onSubmit={(event) => {
            event.preventDefault();
            void attempt(() => Promise.resolve(secret.value.trim()));
          }}
        >
          <label>
            <span>Secret ID</span>
            <input
              type="password"
              autocomplete="current-password"
              required
              value={secret.value}
              onInput={(event) => (secret.value = event.currentTarget.value)}
            />
          </label>
          <div class="buttons">
            <button type="submit" class="primary" disabled={busy}>
              Sign in
            </button>
          </div>
          <p class="hint">
            The token is kept until you close this tab. If your terminal already has a token, <code>nomadpy ui -authenticate</code> signs you in automatically.
          </p>
        </form>
      </Box>
    </>
  );
}
