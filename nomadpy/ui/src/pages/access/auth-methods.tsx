/** Auth methods and binding rules. */
import { get, path, put } from "../../api/client.ts";
import { useLive } from "../../api/live.ts";
import { Code } from "../../components/code.tsx";
import { Action, DeleteAction, showMessage } from "../../components/dialog.tsx";
import { Choice, Field } from "../../components/field.tsx";
import { Box } from "../../components/page.tsx";
import { actions, ResourceList } from "../../components/resource-list.tsx";
import { Empty } from "../../components/states.tsx";
import { explain } from "../../errors.ts";
import { sentence, shortId } from "../../format.ts";

interface Method {
  Name: string;
  Type: string;
  Default: boolean;
  ModifyIndex: number;
}

interface Rule {
  ID: string;
  Description: string;
  AuthMethod: string;
  ModifyIndex: number;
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

const GRANTS = Object.entries({ role: "a role", policy: "a policy", management: "management (full access)" });

export function AuthMethods() {
  const methods = useLive<Method[]>("/v1/acl/auth-methods", ["ACLAuthMethod"]);
  const rules = useLive<Rule[]>("/v1/acl/binding-rules", ["ACLBindingRule"]);
  const names = (methods.data ?? []).map((method) => method.Name);
  const nameOf = (rule: Rule) => rule.Description || shortId(rule.ID);
  return (
    <>
      <ResourceList<Method>
        what="auth method"
        live={methods}
        rowKey={(method) => method.Name}
        order="Name"
        tools={<NewMethod done={methods.reload} />}
        empty={<Empty title="No auth methods">Add one to let people sign in with your identity provider instead of a token.</Empty>}
        columns={[
          { title: "Name", cell: (method) => <b class="wrap">{method.Name}</b>, sort: (method) => method.Name },
          { title: "Type", cell: (method) => method.Type + (method.Default ? ", default" : ""), sort: (method) => method.Type },
          actions((method) => (
            <Manage what={`auth method ${method.Name}`} url={path`/v1/acl/auth-method/${method.Name}`} version={method.ModifyIndex} done={methods.reload}>
              This also deletes its binding rules. Tokens that it issued stay valid until they expire.
            </Manage>
          )),
        ]}
      />
      <div class="after">
        <Box title="Binding rules">
          <ResourceList<Rule>
            what="binding rule"
            live={rules}
            rowKey={(rule) => rule.ID}
            tools={names.length > 0 && <NewRule methods={names} done={rules.reload} />}
            empty={<Empty title="No binding rules">Logins that match no rule are rejected.</Empty>}
            columns={[
              { title: "Description", cell: (rule) => <b class="wrap">{nameOf(rule)}</b> },
              { title: "Auth method", cell: (rule) => rule.AuthMethod, sort: (rule) => rule.AuthMethod },
              actions((rule) => (
                <Manage what={`rule ${nameOf(rule)}`} url={path`/v1/acl/binding-rule/${rule.ID}`} version={rule.ModifyIndex} done={rules.reload}>
                  New logins will no longer get this access.
                </Manage>
              )),
            ]}
          />
        </Box>
      </div>
    </>
  );
}

function Manage(props: { what: string; url: string; version: number; done: () => void; children: string }) {
  const show = async () => showMessage(sentence(props.what), <Code text={JSON.stringify(await get(props.url), null, 2)} label={props.what} />);
  return (
    <>
      <Action label="Show" name={`Show ${props.what}`} needs="management" run={show} />
      <DeleteAction {...props} needs="management" />
    </>
  );
}

function NewMethod({ done }: { done: () => void }) {
  const run = async ({ text }: { text: string }) => {
    let method: { Name?: string };
    try {
      method = JSON.parse(text) as { Name?: string };
    } catch (cause) {
      throw new Error(`Invalid JSON: ${explain(cause)}`);
    }
    await put("/v1/acl/auth-method?cas=0", method);
    return `Saved ${method.Name}`;
  };
  return (
    <Action form="auth-method-new" label="New auth method" needs="management" primary ask="New auth method" confirm="Save" initial={{ text: EXAMPLE(location.origin) }} run={run} done={done}>
      {({ text }) => <Field label="Specification" value={text} rows={18} required hint="JSON, in the format that nomadpy acl auth-method accepts" />}
    </Action>
  );
}

function NewRule({ methods, done }: { methods: string[]; done: () => void }) {
  const initial = { AuthMethod: methods[0] ?? "", Description: "", Selector: "", BindType: "role", BindName: "" };
  const run = async (rule: typeof initial) => {
    await put("/v1/acl/binding-rule", { ...rule, BindName: rule.BindType === "management" ? "" : rule.BindName });
    return "Saved the binding rule";
  };
  return (
    <Action form="binding-rule-new" label="New binding rule" needs="management" ask="New binding rule" confirm="Save" initial={initial} run={run} done={done}>
      {(rule) => (
        <>
          <Choice label="Auth method" value={rule.AuthMethod} options={methods.map((name) => [name, name])} />
          <Field label="Description" value={rule.Description} />
          <Field label="Selector" value={rule.Selector} hint={'For example, "ops" in list.groups. Leave it empty to match everyone'} />
          <Choice label="Grants" value={rule.BindType} options={GRANTS} />
          {rule.BindType.value !== "management" && <Field label="Role or policy name" value={rule.BindName} required />}
        </>
      )}
    </Action>
  );
}
