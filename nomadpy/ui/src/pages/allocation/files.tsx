/** The allocation file browser. */
import { useSignal } from "@preact/signals";
import { useEffect } from "preact/hooks";
import { ApiError, fetchRaw, path, withQuery } from "../../api/client.ts";
import { useLive } from "../../api/live.ts";
import { Action } from "../../components/dialog.tsx";
import { Code } from "../../components/code.tsx";
import { Time } from "../../components/figures.tsx";
import { Empty, Loaded, Refusal } from "../../components/states.tsx";
import { Table } from "../../components/table.tsx";
import { bytes } from "../../format.ts";
import { currentQuery, go } from "../../router.ts";
import { saveFile } from "../../save-file.ts";
import type { AllocationPartProps } from "./props.ts";

const SHOWN_BYTES = 256 * 1024;
/** A download is held in memory before the browser writes it. */
const DOWNLOAD_BYTES = 512 * 1024 * 1024;

interface Entry {
  Name: string;
  IsDir: boolean;
  Size: number;
  FileMode: string;
  ModTime: string;
}

/** Each directory and file gets a history entry. */
const open = (place: string): void => go(withQuery(location.pathname, { task: currentQuery.value.get("task") ?? "", path: place }));

export function Files({ alloc }: AllocationPartProps) {
  const place = currentQuery.value.get("path") ?? "/";
  const stat = useLive<Entry>(withQuery(path`/v1/client/fs/stat/${alloc.ID}`, { namespace: alloc.Namespace, path: place }), []);
  return (
    <>
      <Trail place={place} />
      <Loaded live={stat}>
        {(entry) => (entry.IsDir ? <Directory key={place} id={alloc.ID} place={place} /> : <File key={place} id={alloc.ID} place={place} entry={entry} />)}
      </Loaded>
    </>
  );
}

function Trail({ place }: { place: string }) {
  const parts = place.split("/").filter(Boolean);
  return (
    <nav class="trail" aria-label="Directory">
      {["", ...parts].map((name, at) => {
        const whole = `/${parts.slice(0, at).join("/")}`;
        const label = name || "allocation";
        return at === parts.length ? (
          <span key={whole} aria-current="page">
            {label}
          </span>
        ) : (
          <button key={whole} type="button" class="link" onClick={() => open(whole)}>
            {label}
          </button>
        );
      })}
    </nav>
  );
}

function Directory({ id, place }: { id: string; place: string }) {
  const live = useLive<Entry[] | null>(withQuery(path`/v1/client/fs/ls/${id}`, { path: place }), []);
  const below = (name: string) => `${place === "/" ? "" : place}/${name}`;
  return (
    <Loaded live={live}>
      {(entries) => (
        <Table
          what="file"
          rows={entries ?? []}
          rowKey={(entry) => entry.Name}
          order="Name"
          text={(entry) => entry.Name}
          empty={<Empty certain title="This directory is empty" />}
          columns={[
            {
              title: "Name",
              cell: (entry) => (
                <button type="button" class="link wrap" onClick={() => open(below(entry.Name))}>
                  {entry.Name}
                  {entry.IsDir ? "/" : ""}
                </button>
              ),
              sort: (entry) => `${entry.IsDir ? 0 : 1}${entry.Name}`,
            },
            { title: "Size", cell: (entry) => (entry.IsDir ? "–" : bytes(entry.Size)), sort: (entry) => entry.Size, right: true },
            {
              title: "Modified",
              cell: (entry) => <Time ns={Date.parse(entry.ModTime) * 1e6} />,
              sort: (entry) => Date.parse(entry.ModTime),
            },
            { title: "Mode", cell: (entry) => <code>{entry.FileMode}</code>, minor: true },
          ]}
        />
      )}
    </Loaded>
  );
}

function File({ id, place, entry }: { id: string; place: string; entry: Entry }) {
  const text = useSignal<string | undefined>(undefined);
  const failure = useSignal<ApiError | undefined>(undefined);
  const fromStart = useSignal(false);
  const offset = fromStart.value ? 0 : Math.max(0, entry.Size - SHOWN_BYTES);
  useEffect(() => {
    const control = new AbortController();
    const url = withQuery(path`/v1/client/fs/readat/${id}`, { path: place, offset, limit: SHOWN_BYTES });
    const read = async () => {
      const response = await fetchRaw(url, { signal: control.signal });
      const isText = response.headers.get("Content-Type")?.startsWith("text/");
      text.value = isText || entry.Size === 0 ? await response.text() : undefined;
      if (!isText && entry.Size > 0) failure.value = new ApiError(0, "This is a binary file. Download it to view it");
    };
    [text.value, failure.value] = [undefined, undefined];
    read().catch((cause: unknown) => {
      if (cause instanceof ApiError) failure.value = cause;
    });
    return () => control.abort();
  }, [id, place, offset]);
  const download = async () => {
    const url = withQuery(path`/v1/client/fs/cat/${id}`, { path: place });
    const blob = await (await fetchRaw(url, { waitMs: 0 })).blob();
    saveFile(blob, entry.Name);
  };
  return (
    <>
      <div class="table-tools">
        <Action label="Download" needs="nothing" run={download} disabled={entry.Size > DOWNLOAD_BYTES} />
        {entry.Size > SHOWN_BYTES && (
          <button type="button" onClick={() => (fromStart.value = !fromStart.value)}>
            {fromStart.value ? "Show the end" : "Show the beginning"}
          </button>
        )}
        <span class="hint">
          {bytes(entry.Size)}
          {entry.Size > SHOWN_BYTES && `; showing the ${fromStart.value ? "first" : "last"} ${bytes(SHOWN_BYTES)}`}
          {entry.Size > DOWNLOAD_BYTES && ". It is too large for the browser. Use nomadpy alloc fs"}
        </span>
      </div>
      {failure.value &&
        (failure.value.status ? <Refusal error={failure.value} /> : <Empty certain title={failure.value.message} />)}
      {text.value !== undefined && <Code text={text.value} label={entry.Name} />}
    </>
  );
}
