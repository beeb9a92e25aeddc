/** An application's latest requests from all hosts, with filters. */
import { useLayoutEffect, useRef } from "preact/hooks";
import { withQuery } from "../../api/client.ts";
import { usePolled } from "../../api/every.ts";
import type { Unreachable } from "../../api/usage.ts";
import { Time } from "../../components/figures.tsx";
import { MissingNodes } from "../../components/missing-nodes.tsx";
import { Box } from "../../components/page.tsx";
import { QuerySelect } from "../../components/query-select.tsx";
import { Loaded } from "../../components/states.tsx";
import { Status } from "../../components/status.tsx";
import { type Column, Table } from "../../components/table.tsx";
import { currentQuery, setQuery } from "../../router.ts";
import { forJobs } from "./traffic-box.tsx";
import { latency } from "./traffic.ts";

interface Request {
  Time: number;
  Client: string;
  Method: string;
  Host: string;
  Path: string;
  Status: number;
  LatencyMS: number;
}

interface RequestList {
  Services: string[];
  Requests: Request[];
  CompleteSince: number;
  Unreachable: Unreachable[];
}

const COLUMNS: Column<Request>[] = [
  {
    title: "Request",
    cell: (request) => (
      <>
        <span class="wrap">{request.Method} {request.Path}</span>
        <div class="hint"><Time ns={request.Time} /></div>
      </>
    ),
  },
  { title: "Status", cell: (request) => <Status status={String(request.Status)} tone={request.Status >= 500 ? "bad" : request.Status >= 400 ? "warning" : "good"} /> },
  { title: "Latency", cell: (request) => latency(request.LatencyMS), right: true },
  { title: "Host", cell: (request) => request.Host, minor: true },
  { title: "Client", cell: (request) => request.Client, minor: true },
];

export function Requests({ namespace, jobIds }: { namespace: string; jobIds: string[] }) {
  const filters = Object.fromEntries(["status", "path", "slower_than", "since"].map((name) => [name, currentQuery.value.get(name) ?? ""]));
  const live = usePolled<RequestList>(withQuery(forJobs("/v1/ingress/requests", namespace, jobIds), filters));
  const pathInput = useRef<HTMLInputElement>(null);
  // The field follows the URL, but a refresh must not replace what is being typed.
  useLayoutEffect(() => {
    pathInput.current!.value = filters["path"]!;
  }, [filters["path"]]);
  return (
    <Box title="Latest requests">
      <div class="table-tools">
        <input type="search" aria-label="Path prefix" placeholder="Path prefix, such as /api" ref={pathInput} onChange={(event) => setQuery({ path: event.currentTarget.value })} />
        <QuerySelect label="Status" name="status" all="Any status" values={["2xx", "3xx", "4xx", "5xx"]} />
        <QuerySelect label="Slower than" name="slower_than" all="Any latency" values={["0.1s", "0.5s", "2s"]} />
        <QuerySelect label="Period" name="since" all="Last 15 minutes" values={["1h", "24h"]} />
      </div>
      <Loaded live={live}>
        {(list) => (
          <>
            <MissingNodes nodes={list.Unreachable} />
            <Table<Request>
              what="request"
              rows={[...list.Requests].reverse()}
              rowKey={(request) => String(list.Requests.indexOf(request))}
              columns={COLUMNS}
              empty={<p class="quiet">{list.Services.length ? "No requests match. Try a longer period or fewer filters." : "Requests are logged at the ingress, and this application has no route."}</p>}
            />
            {list.CompleteSince > 0 && <p class="hint">Older requests are not listed. To go further back, use <code>nomadpy requests -until</code>.</p>}
          </>
        )}
      </Loaded>
    </Box>
  );
}
