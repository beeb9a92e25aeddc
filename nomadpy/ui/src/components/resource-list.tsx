/** A table of a list route's rows, and the columns that many lists have. */
import type { ComponentChildren } from "preact";
import type { Live } from "../api/live.ts";
import { Loaded } from "./states.tsx";
import { type Column, Table, type TableProps } from "./table.tsx";

export function ResourceList<T>({ live, ...table }: { live: Live<T[] | null> } & Omit<TableProps<T>, "rows">) {
  return <Loaded live={live}>{(rows) => <Table {...table} rows={rows ?? []} />}</Loaded>;
}

export const NAMESPACE: Column<{ Namespace: string }> = { title: "Namespace", cell: (row) => row.Namespace, sort: (row) => row.Namespace, minor: true };

export function actions<T>(buttons: (row: T) => ComponentChildren): Column<T> {
  return { title: "Actions", silent: true, right: true, cell: (row) => <div class="row-actions">{buttons(row)}</div> };
}
