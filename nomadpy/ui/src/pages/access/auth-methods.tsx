/** Auth methods and binding rules. */
import { useSignal } from "@preact/signals";
import { path, put, remove } from "../../api/client.ts";
import { useLive } from "../../api/live.ts";
import { Code } from "../../components/code.tsx";
import { Action } from "../../components/dialog.tsx";
import { Choice, Field } from "../../components/field.tsx";
import { Box } from "../../components/page.tsx";
import { Empty, Loaded } from "../../components/states.tsx";
import { Table } from "../../components/table.tsx";

interface Method {
  Name: string;
  Type: string;
  Default: boolean;
}

interface Rule {
  ID: string;
  Description: string;
  AuthMethod: string;
}

const EXAMPLE = (address: string): string =>
  JSON.stringify(
    {
      Name: "company",
      Type: "OIDC",
      TokenLocality: "local",
      MaxTokenTTL: "8h0m0s",
      Default: true,
      Config: {
        OIDCDiscoveryURL: "https://id.example.com",
        OIDCClientID: "nomadpy",
        OIDCClientSecret: "",
        BoundAudiences: ["nomadpy"],
        AllowedRedirectURIs: [`${address}/ui/settings/tokens`, "http://localhost:4649/oidc/callback"],
        ListClaimMappings: { groups: "groups" },
      },
    },
    null,
    2,
  );

export function AuthMethods() {
  const methods = useLive<Method[]>("/v1/acl/auth-methods", ["ACLAuthMethod"]);
  const rules = useLive<Rule[]>("/v1/acl/binding-rules", ["ACLBindingRule"]);
  const names = (methods.data ?? []).map((one) => one.Name);
  return (
    <>
      <Loaded live={methods}>
        {(found) => (
          <Table
            what="auth method"
            rows={found}
            rowKey={(method) => method.Name}
            order="Name"
            tools={<NewMethod done={methods.reload} />}
            empty={<Empty title="No auth methods">Add one to let people sign in with your identity provider instead of a token.</Empty>}
            columns={[
              { title: "Name", cell: (method) => <b class="wrap">{method.Name}</b>, sort: (method) => method.Name },
              { title: "Type", cell: (method) => method.Type + (method.Default ? ", default" : ""), sort: (method) => method.Type },
              {
                title: "Actions",
                silent: true,
                right: true,
                cell: (method) => (
                  <div class="row-actions">
                    <Action label="Show" name={`Show ${method.Name}`} ask={method.Name} confirm="Close" run={() => Promise.resolve()}>
                      <Details url={path`/v1/acl/auth-method/${method.Name}`} label={method.Name} />
                    </Action>
                    <Delete what={method.Name} url={path`/v1/acl/auth-method/${method.Name}`} done={methods.reload}>
                      This also deletes its binding rules. Tokens that it issued stay valid until they expire.
                    </Delete>
                  </div>
                ),
              },
            ]}
          />
        )}
      </Loaded>
      <div class="after">
        <Box title="Binding rules">
          <Loaded live={rules}>
            {(found) => (
              <Table
                what="binding rule"
                rows={found}
                rowKey={(rule) => rule.ID}
                tools={names.length > 0 && <NewRule methods={names} done={rules.reload} />}
                empty={<Empty title="No binding rules">Logins that match no rule are rejected.</Empty>}
                columns={[
                  { title: "Description", cell: (rule) => <b class="wrap">{rule.Description || rule.ID.slice(0, 8)}</b> },
                  { title: "Auth method", cell: (rule) => rule.AuthMethod, sort: (rule) => rule.AuthMethod },
                  {
                    title: "Actions",
                    silent: true,
                    right: true,
                    cell: (rule) => (
                      <div class="row-actions">
                        <Action label="Show" name={`Show rule ${rule.ID.slice(0, 8)}`} ask="Binding rule" confirm="Close" run={() => Promise.resolve()}>
                          <Details url={path`/v1/acl/binding-rule/${rule.ID}`} label="Binding rule" />
                        </Action>
                        <Delete what={rule.Description || rule.ID.slice(0, 8)} url={path`/v1/acl/binding-rule/${rule.ID}`} done={rules.reload}>
                          New logins will no longer get this access.
                        </Delete>
                      </div>
                    ),
                  },
                ]}
              />
            )}
          </Loaded>
        </Box>
      </div>
    </>
  );
}

function Details({ url, label }: { url: string; label: string }) {
  return <Loaded live={useLive<unknown>(url, [])}>{(found) => <Code text={JSON.stringify(found, null, 2)} label={label} />}</Loaded>;
}

function Delete({ what, url, done, children }: { what: string; url: string; done: () => void; children: string }) {
  const run = async () => {
    await remove(url);
    done();
    return `Deleted ${what}`;
  };
  return (
    <Action label="Delete" name={`Delete ${what}`} danger ask={`Delete ${what}?`} run={run}>
      <p>{children}</p>
    </Action>
  );
}

function NewMethod({ done }: { done: () => void }) {
  const text = useSignal(EXAMPLE(location.origin));
  const run = async () => {
    let method: { Name?: string };
    try {
      method = JSON.parse(text.value) as { Name?: string };
    } catch (cause) {
      throw new Error(`Invalid JSON: ${cause instanceof Error ? cause.message : String(cause)}`);
    }
    await put("/v1/acl/auth-method", method);
    done();
    return `Saved ${method.Name}`;
  };
  return (
    <Action label="New auth method" primary ask="New auth method" confirm="Save" run={run}>
      <div class="form">
        <Field label="Specification" value={text} rows={18} required hint="JSON, in the format that nomadpy acl auth-method accepts" />
      </div>
    </Action>
  );
}

function NewRule({ methods, done }: { methods: string[]; done: () => void }) {
  const method = useSignal(methods[0] ?? "");
  const description = useSignal("");
  const selector = useSignal("");
  const type = useSignal("role");
  const name = useSignal("");
  const run = async () => {
    const rule = { AuthMethod: method.value, Description: description.value, Selector: selector.value, BindType: type.value, BindName: name.value };
    await put("/v1/acl/binding-rule", rule);
    done();
    return "Saved the binding rule";
  };
  return (
    <Action label="New binding rule" ask="New binding rule" confirm="Save" run={run}>
      <div class="form">
        <Choice label="Auth method" value={method} options={methods.map((one) => [one, one] as const)} />
        <Field label="Description" value={description} />
        <Field label="Selector" value={selector} hint={'For example, "ops" in list.groups. Leave it empty to match everyone'} />
        <Choice
          label="Grants"
          value={type}
          options={[
            ["role", "a role"],
            ["policy", "a policy"],
            ["management", "management (full access)"],
          ]}
        />
        {type.value !== "management" && <Field label="Role or policy name" value={name} required />}
      </div>
    </Action>
  );
}
