/** Create and revoke ACL tokens. */
import { path, put, remove } from "../../api/client.ts";
import { useLive } from "../../api/live.ts";
import { operation, type Printed } from "../../api/operations.ts";
import type { Token } from "../../api/types.ts";
import { announce } from "../../components/announce.tsx";
import { Code } from "../../components/code.tsx";
import { Action, showMessage } from "../../components/dialog.tsx";
import { Choice, Field, NamespaceChoice, Several } from "../../components/field.tsx";
import { Time } from "../../components/figures.tsx";
import { Loaded } from "../../components/states.tsx";
import { Table } from "../../components/table.tsx";
import { namespaceOr } from "../../session.ts";

type Row = Omit<Token, "SecretID"> & { CreateTime: string };
const ns = (time: string | null) => (time ? Date.parse(time) * 1e6 : 0);

export function Tokens() {
  const live = useLive<Row[]>("/v1/acl/tokens", ["ACLToken"]);
  const self = useLive<Token>("/v1/acl/token/self", []);
  return (
    <Loaded live={live}>
      {(tokens) => (
        <Table
          what="token"
          rows={tokens}
          rowKey={(token) => token.AccessorID}
          text={(token) => `${token.AccessorID} ${token.Name} ${token.Type} ${rightsOf(token)}`}
          order="Name"
          tools={<NewToken done={live.reload} />}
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
                    needs="management"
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
  );
}

function rightsOf(token: Row): string {
  if (token.Type === "management") return "management (full access)";
  const names = [...(token.Policies ?? []), ...(token.Roles ?? []).map((role) => `role ${role.Name}`)];
  return names.join(", ") || "none";
}

const PERMISSIONS = Object.entries({
  viewer: "Viewer: read jobs and logs",
  deployer: "Deployer: also deploy, exec, use volumes and secrets",
  management: "Admin: full access to the cluster",
  client: "Custom: choose policies and roles",
});
const LIFETIMES = Object.entries({ "1h": "after an hour", "8h": "after 8 hours", "24h": "after a day", "720h": "after 30 days", "": "never" });

const isReadyMade = (type: string): boolean => type === "viewer" || type === "deployer";

function NewToken({ done }: { done: () => void }) {
  const initial = { name: "", namespace: namespaceOr(""), type: "viewer", lifetime: "8h", policies: [] as string[], roles: [] as string[] };
  const run = async ({ name, namespace, type, lifetime, policies, roles }: typeof initial) => {
    const isCustom = type === "client";
    if (isCustom && !policies.length && !roles.length) throw new Error("Choose at least one policy or role, or use the viewer or deployer permissions.");
    const role = isReadyMade(type) ? await put<Printed & { Policy: string }>(operation("role-policy", type, namespace)) : undefined;
    if (role?.Warnings) announce(role.Warnings, "note");
    const token = await put<Token>("/v1/acl/token", {
      Name: name,
      Type: role ? "client" : type,
      Policies: role ? [role.Policy] : isCustom ? policies : null,
      Roles: isCustom ? roles.map((Name) => ({ Name })) : null,
      ExpirationTTL: lifetime || undefined,
    });
    done();
    showMessage(
      `Secret for ${token.Name}`,
      <>
        <p>Copy it now, because it will not be shown again. Keep it as safe as a password.</p>
        <Code text={token.SecretID} label="Secret ID" />
      </>,
    );
  };
  return (
    <Action form="token-new" label="New token" needs="management" primary ask="New token" confirm="Create token" initial={initial} run={run}>
      {({ name, namespace, type, lifetime, policies, roles }) => (
        <>
          <Field label="Name" value={name} required />
          <Choice label="Permissions" value={type} options={PERMISSIONS} />
          {isReadyMade(type.value) && <NamespaceChoice value={namespace} needs="management" />}
          {type.value === "client" && <Several label="Policies" value={policies} url="/v1/acl/policies" />}
          {type.value === "client" && <Several label="Roles" value={roles} url="/v1/acl/roles" />}
          <Choice label="Expires" value={lifetime} options={LIFETIMES} />
        </>
      )}
    </Action>
  );
}
