/** A table that sorts, filters and shows one page of rows at a time, so that 10,000 rows cost no more than 50. */
import { useSignal } from "@preact/signals";
import type { ComponentChildren } from "preact";
import { plural } from "../format.ts";
import { filtered, paged, type Sortable, sorted } from "../rows.ts";
import { Empty } from "./states.tsx";

const PAGE_ROWS = 50;

export interface Column<T> {
  title: string;
  cell: (row: T) => ComponentChildren;
  /** The sort key. Columns without one are not sortable. */
  sort?: (row: T) => Sortable;
  /** Right-align a numeric column. */
  right?: boolean;
  /** Left out on narrow screens. */
  minor?: boolean;
  /** A title for screen readers only, such as for a column of buttons. */
  silent?: boolean;
}

interface TableProps<T> {
  /** The singular noun for a row, such as "job". */
  what: string;
  rows: readonly T[];
  columns: Column<T>[];
  rowKey: (row: T) => string;
  /** The text to match the filter against. Without it, the table has no filter. */
  text?: (row: T) => string;
  /** The initial sort: "-Modified" shows the newest rows first. */
  order?: string;
  /** Controls to show next to the filter. */
  tools?: ComponentChildren;
  /** The empty state. */
  empty?: ComponentChildren;
  pageRows?: number;
}

export function Table<T>(props: TableProps<T>) {
  const { what, rows, columns, text } = props;
  const order = useSignal(props.order ?? "");
  const words = useSignal("");
  const page = useSignal(0);
  const descending = order.value.startsWith("-");
  const by = columns.find((column) => column.title === order.value.replace(/^-/, ""));
  const found = text ? filtered(rows, words.value, text) : rows;
  const shown = paged(by?.sort ? sorted(found, by.sort, descending) : found, page.value, props.pageRows ?? PAGE_ROWS);
  const hasTools = props.tools !== undefined || (text !== undefined && rows.length > 5);
  const sortBy = (column: Column<T>) => {
    order.value = column === by && !descending ? `-${column.title}` : column.title;
    page.value = 0;
  };
  return (
    <div class="table">
      {hasTools && (
        <div class="table-tools">
          {text && rows.length > 0 && (
            <input
              type="search"
              placeholder={`Filter ${what}s`}
              aria-label={`Filter ${what}s`}
              value={words.value}
              onInput={(event) => {
                words.value = event.currentTarget.value;
                page.value = 0;
              }}
            />
          )}
          {props.tools}
        </div>
      )}
      {rows.length === 0 ? (
        (props.empty ?? <Empty title={`No ${what}s`} />)
      ) : found.length === 0 ? (
        <Empty title={`No ${what}s match "${words.value}"`}>
          <button type="button" onClick={() => (words.value = "")}>
            Show all {rows.length}
          </button>
        </Empty>
      ) : (
        <div class="table-scroll" tabIndex={0} role="region" aria-label={`Table of ${what}s`}>
          <table>
            <thead>
              <tr>
                {columns.map((column) => (
                  <th
                    key={column.title}
                    scope="col"
                    class={classOf(column)}
                    aria-sort={column === by ? (descending ? "descending" : "ascending") : undefined}
                  >
                    {column.sort ? (
                      <button type="button" onClick={() => sortBy(column)}>
                        {column.title}
                      </button>
                    ) : (
                      <span class={column.silent ? "hidden" : undefined}>{column.title}</span>
                    )}
                  </th>
                ))}
              </tr>
            </thead>
            <tbody>
              {shown.rows.map((row) => (
                <tr key={props.rowKey(row)}>
                  {columns.map((column) => (
                    <td key={column.title} class={classOf(column)}>
                      {column.cell(row)}
                    </td>
                  ))}
                </tr>
              ))}
            </tbody>
          </table>
        </div>
      )}
      {shown.pages > 1 && (
        <div class="pages">
          <button type="button" disabled={shown.page === 0} onClick={() => (page.value = shown.page - 1)}>
            Previous
          </button>
          <span>
            Page {shown.page + 1} of {shown.pages}, {plural(found.length, what)}
          </span>
          <button type="button" disabled={shown.page >= shown.pages - 1} onClick={() => (page.value = shown.page + 1)}>
            Next
          </button>
        </div>
      )}
    </div>
  );
}

function classOf<T>(column: Column<T>): string | undefined {
  return [column.right && "right", column.minor && "minor"].filter(Boolean).join(" ") || undefined;
}
