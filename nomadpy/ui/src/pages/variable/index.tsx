/** The variable page. Values are masked until the user reveals them. */
import { useSignal } from "@preact/signals";
import { get, path, remove, withQuery } from "../../api/client.ts";
import { useLive } from "../../api/live.ts";
import { announce } from "../../components/announce.tsx";
import { Action } from "../../components/dialog.tsx";
import { Time } from "../../components/figures.tsx";
import { useMarkedJobs } from "../../components/job-columns.tsx";
import { Head } from "../../components/page.tsx";
import { Loaded } from "../../components/states.tsx";
import { STACK_KEY } from "../../filter.ts";
import { splitNamespace } from "../../match.ts";
import { applicationLink, BASE, go, type PageProps } from "../../router.ts";
import { EVERY, session } from "../../session.ts";
import { Trail } from "../variables/trail.tsx";
import { Editor, type Variable } from "./editor.tsx";
import { itemsOf } from "./items.ts";
import { UsedBy } from "./users.tsx";

export default function VariablePage({ params }: PageProps) {
  const said = splitNamespace(params["path"] ?? "");
  const chosen = session.namespace.value;
  const namespace = said.namespace || (chosen === EVERY ? "default" : chosen);
  const url = withQuery(path`/v1/var/${said.name}`, { namespace });
  const live = useLive<Variable>(url, [`Variable:${said.name}`]);
  const edited = useSignal<Variable | undefined>(undefined);
  const found = live.data;
  const owner = /^nomad\/jobs\/([^/]+)\/(.+\/~[0-9a-f]{12}|~inputs|~files)$/.exec(said.name)?.[1];
  const delete_ = async () => {
    await remove(withQuery(url, { cas: found!.ModifyIndex }));
    go(`${BASE}/variables`);
    return `Deleted ${said.name}`;
  };
  return (
    <>
      <Head
        title={said.name}
        above={[`${BASE}/variables`, "Variables"]}
        actions={
          found &&
          !owner &&
          !edited.value && (
            <>
              <button type="button" class="primary" onClick={() => (edited.value = found)}>
                Edit
              </button>
              <Action label="Delete" danger ask={`Delete ${said.name}?`} run={delete_}>
                <p>Jobs will no longer be able to read it. It will not be deleted if someone has changed it since you opened it.</p>
              </Action>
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
      {edited.value ? (
        <Editor
          variable={edited.value}
          saved={() => {
            announce(`Saved ${said.name}`);
            edited.value = undefined;
            live.reload();
          }}
          cancel={() => (edited.value = undefined)}
          readAgain={async () => (edited.value = await get<Variable>(url))}
        />
      ) : (
        <Loaded live={live}>{(variable) => <Items items={variable.Items ?? {}} />}</Loaded>
      )}
      {found && !owner && <UsedBy key={found.ModifyIndex} variable={said.name} namespace={namespace} />}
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
