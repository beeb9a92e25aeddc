/** The variable page. Values are masked until the user reveals them. */
import { useSignal } from "@preact/signals";
import { get, put } from "../../api/client.ts";
import { useLive } from "../../api/live.ts";
import { topicOf } from "../../api/topics.ts";
import { DeleteAction } from "../../components/dialog.tsx";
import { Time } from "../../components/figures.tsx";
import { Form } from "../../components/form.tsx";
import { useMarkedJobs } from "../../components/job-columns.tsx";
import { Head } from "../../components/page.tsx";
import { Loaded } from "../../components/states.tsx";
import { STACK_KEY } from "../../filter.ts";
import { splitNamespace } from "../../match.ts";
import { useAllowed } from "../../permissions.ts";
import { applicationLink, BASE, go, type PageProps } from "../../router.ts";
import { namespaceOr } from "../../session.ts";
import { Trail } from "../variables/trail.tsx";
import { ItemFields, variableUrl } from "./editor.tsx";
import { itemsOf, rowsOf, toSave } from "./items.ts";
import { UsedBy } from "./users.tsx";

interface Variable {
  ModifyIndex: number;
  ModifyTime: number;
  Items?: Record<string, string>;
  Lock?: unknown;
}

export default function VariablePage({ params }: PageProps) {
  const said = splitNamespace(params["path"] ?? "");
  const namespace = namespaceOr(said.namespace);
  const url = variableUrl(said.name, namespace);
  const live = useLive<Variable>(url, [topicOf("Variable", said.name)]);
  const isEditing = useSignal(false);
  const canEdit = useAllowed("variables:write", namespace, said.name);
  const found = live.error?.status === 404 ? undefined : live.data;
  const owner = /^nomad\/jobs\/([^/]+)\/(.+\/~[0-9a-f]{12}|~inputs|~files)$/.exec(said.name)?.[1];
  const stack = /^nomad\/jobs\/~(?:env|stack)-([^/]+)$/.exec(said.name)?.[1];
  const close = () => {
    isEditing.value = false;
    live.reload();
  };
  return (
    <>
      <Head
        title={said.name}
        above={[`${BASE}/variables`, "Variables"]}
        actions={
          found &&
          !owner &&
          !found.Lock &&
          !isEditing.value && (
            <>
              {canEdit && (
                <button type="button" class="primary" onClick={() => (isEditing.value = true)}>
                  Edit
                </button>
              )}
              <DeleteAction what={said.name} url={url} version={found.ModifyIndex} needs="variables:destroy" namespace={namespace} subject={said.name} done={() => go(`${BASE}/variables`)}>
                Jobs will no longer be able to read it.
              </DeleteAction>
            </>
          )
        }
      >
        <span>namespace {namespace}</span>
        {found && (
          <span>
            modified <Time ns={found.ModifyTime} />
          </span>
        )}
        {found?.Lock && <span>locked; only the lock holder can change it</span>}
      </Head>
      <Trail path={said.name} />
      {owner && <ReleaseNotice jobId={owner} namespace={namespace} />}
      {stack && (
        <p class="notice">
          <span>
            The application <a href={applicationLink(stack, namespace)}>{stack}</a> uses this variable whenever it is deployed. Change its values in the{" "}
            <a href={`${applicationLink(stack, namespace)}/settings`}>application's settings</a>.
          </span>
        </p>
      )}
      {isEditing.value ? (
        <Form
          form="variable-edit"
          isSecret
          load={(signal) => get<Variable>(url, { signal })}
          initial={(variable) => ({ rows: rowsOf(variable.Items ?? {}) })}
          run={async ({ rows }, variable) => {
            await put(variableUrl(said.name, namespace, variable.ModifyIndex), { Items: toSave(rows) });
            return `Saved ${said.name}`;
          }}
          done={close}
          cancel={close}
        >
          {({ rows }) => <ItemFields rows={rows} />}
        </Form>
      ) : (
        <Loaded live={live}>{(variable) => <Items items={variable.Items ?? {}} />}</Loaded>
      )}
      {found && !owner && !stack && <UsedBy key={found.ModifyIndex} variable={said.name} namespace={namespace} />}
    </>
  );
}

function ReleaseNotice({ jobId, namespace }: { jobId: string; namespace: string }) {
  const stack = useMarkedJobs(STACK_KEY, namespace).data?.find((job) => job.ID === jobId)?.Meta?.[STACK_KEY];
  return (
    <p class="notice">
      <span>
        This variable belongs to a release, so it cannot be changed. Set new values in the{" "}
        <a href={stack ? `${applicationLink(stack, namespace)}/settings` : `${BASE}/applications`}>application's settings</a>.
      </span>
    </p>
  );
}

function Items({ items }: { items: Record<string, string> }) {
  const shown = useSignal<string[]>([]);
  const all = Object.keys(items);
  const every = shown.value.length === all.length;
  return (
    <div class="box">
      <div class="table-tools">
        <button type="button" aria-pressed={every} onClick={() => (shown.value = every ? [] : all)}>
          {every ? "Hide all values" : "Show all values"}
        </button>
      </div>
      <ul class="facts-list">
        {itemsOf(items).map(({ key, value }) => {
          const open = shown.value.includes(key);
          return (
            <li key={key} class="item">
              <b class="wrap">{key}</b>
              {open ? <pre class="lines">{value}</pre> : <span aria-label="hidden">••••••••</span>}
              <button
                type="button"
                aria-label={`${open ? "Hide" : "Show"} the value of ${key}`}
                onClick={() => (shown.value = open ? shown.value.filter((one) => one !== key) : [...shown.value, key])}
              >
                {open ? "Hide" : "Show"}
              </button>
            </li>
          );
        })}
      </ul>
    </div>
  );
}
