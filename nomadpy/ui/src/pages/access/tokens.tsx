/** Create and revoke ACL tokens. */
import { useSignal } from "@preact/signals";
import { path, put, remove } from "../../api/client.ts";
import { useLive } from "../../api/live.ts";
import { operation, type Printed } from "../../api/operations.ts";
import type { Token } from "../../api/types.ts";
import { announce } from "../../components/announce.tsx";
import { Code } from "../../components/code.tsx";
import { Action, Dialog } from "../../components/dialog.tsx";
import { Choice, Field, Several } from "../../components/field.tsx";
import { Time } from "../../components/figures.tsx";
import { Loaded } from "../../components/states.tsx";
import { Table } from "../../components/table.tsx";
import { namespaceOr } from "../../session.ts";

type Row = Omit<Token, "SecretID"> & { CreateTime: string };
const ns = (time: string | null) => (time ? Date.parse(time) * 1e6 : 0);

export function Tokens() {
  const live = useLive<Row[]>("/v1/acl/tokens", ["ACLToken"]);
  const self = useLive<Token>("/v1/acl/token/self", []);
  const made = useSignal<Token | undefined>(undefined);
  return (
    <>
      {made.value && (
        <Dialog title={`Secret for ${made.value.Name || "the new token"}`} close={() => (made.value = undefined)}>
          <p>Copy it now, because it will not be shown again. Keep it as safe as a password.</p>
          <Code text={made.value.SecretID} label="Secret ID" />
          <div class="buttons">
            <button type="button" class="primary" onClick={() => (made.value = undefined)}>
              Done
            </button>
          </div>
        </Dialog>
      )}
      <Loaded live={live}>
        {(tokens) => (
          <Table
            what="token"
            rows={tokens}
            rowKey={(token) => token.AccessorID}
            text={(token) => `${token.AccessorID} ${token.Name} ${token.Type} ${rightsOf(token)}`}
            order="Name"
            tools={
              <NewToken
                done={(token) => {
                  made.value = token;
                  live.reload();
                }}
              />
            }
            columns={[
              {
                title: "Name",
                cell: (token) => (
                  <>
                    <b class="wrap">{token.Name || "unnamed"}</b> <code class="quiet">{token.AccessorID.slice(0, 8)}</code>
                  </>
                ),
                sort: (token) => token.Name,
              },
              { title: "Permissions", cell: (token) => <span class="wrap">{rightsOf(token)}</span>, sort: rightsOf },
              { title: "Expires", cell: (token) => (token.ExpirationTime ? <Time ns={ns(token.ExpirationTime)} /> : "never"), sort: (token) => ns(token.ExpirationTime) || Infinity, minor: true },
              { title: "Created", cell: (token) => <Time ns={ns(token.CreateTime)} />, sort: (token) => ns(token.CreateTime), minor: true },
              {
                title: "Actions",
                silent: true,
                right: true,
                cell: (token) => (
                  <div class="row-actions">
                    <Action
                      label="Revoke"
                      name={`Revoke ${token.Name || token.AccessorID}`}
                      danger
                      ask={`Revoke ${token.Name || token.AccessorID}?`}
                      run={async () => {
                        await remove(path`/v1/acl/token/${token.AccessorID}`);
                        live.reload();
                        return `Revoked ${token.Name || "the token"}`;
                      }}
                    >
                      <p>
                        {token.AccessorID === self.data?.AccessorID
                          ? "You are signed in with this token, so you will be signed out."
                          : "Requests that use this token will be denied."}
                      </p>
                    </Action>
                  </div>
                ),
              },
            ]}
          />
        )}
      </Loaded>
    </>
  );
}

function rightsOf(token: Row): string {
  if (token.Type === "management") return "management (full access)";
  const names = [...(token.Policies ?? []), ...(token.Roles ?? []).map((role) => `role ${role.Name}`)];
  return names.join(", ") || "none";
}

function NewToken({ done }: { done: (token: Token) => void }) {
  const policies = useLive<{ Name: string }[]>("/v1/acl/policies", []);
  const roles = useLive<{ Name: string }[]>("/v1/acl/roles", []);
  const name = useSignal("");
  const namespaces = useLive<{ Name: string }[]>("/v1/namespaces", []);
  const namespace = useSignal(namespaceOr(""));
  const type = useSignal("viewer");
  const isReadyMade = type.value === "viewer" || type.value === "deployer";
  const ends = useSignal("8h");
  const chosen = useSignal<string[]>([]);
  const played = useSignal<string[]>([]);
  const run = async () => {
    const isClient = type.value === "client";
    if (isClient && !chosen.value.length && !played.value.length) throw new Error("Choose at least one policy or role, or use the viewer or deployer permissions.");
    const role = isReadyMade ? await put<Printed & { Policy: string }>(operation("role-policy", type.value, namespace.value)) : undefined;
    if (role?.Warnings) announce(role.Warnings, "bad");
    const token = {
      Name: name.value,
      Type: role ? "client" : type.value,
      Policies: role ? [role.Policy] : isClient ? chosen.value : null,
      Roles: isClient ? played.value.map((Name) => ({ Name })) : null,
      ExpirationTTL: ends.value || undefined,
    };
    done(await put<Token>("/v1/acl/token", token));
    name.value = "";
  };
  return (
    <Action label="New token" primary ask="New token" confirm="Create token" run={run}>
      <div class="form">
        <Field label="Name" value={name} required />
        <Choice
          label="Permissions"
          value={type}
          options={[
            ["viewer", "Viewer: read jobs and logs"],
            ["deployer", "Deployer: also deploy, exec, use volumes and secrets"],
            ["management", "Admin: full access to the cluster"],
            ["client", "Custom: choose policies and roles"],
          ]}
        />
        {isReadyMade && <Choice label="In namespace" value={namespace} options={(namespaces.data ?? [{ Name: namespace.value }]).map(({ Name }) => [Name, Name])} />}
        {type.value === "client" && (
          <>
            {policies.data?.length === 0 && <p class="hint">There are no policies yet. Create one on the Policies tab.</p>}
            <Several label="Policies" value={chosen} options={(policies.data ?? []).map((one) => one.Name)} />
            <Several label="Roles" value={played} options={(roles.data ?? []).map((one) => one.Name)} />
          </>
        )}
        <Choice
          label="Expires"
          value={ends}
          options={[
            ["1h", "after an hour"],
            ["8h", "after 8 hours"],
            ["24h", "after a day"],
            ["720h", "after 30 days"],
            ["", "never"],
          ]}
        />
      </div>
    </Action>
  );
}
