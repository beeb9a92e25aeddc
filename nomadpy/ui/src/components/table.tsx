/** A table that sorts, filters and shows one page of rows at a time, so that 10,000 rows cost no more than 50. */
import { useSignal } from "@preact/signals";
import { type ComponentChildren, type ComponentType } from "preact";
import { useMemo } from "preact/hooks";
import { plural } from "../format.ts";
import { currentQuery, setQuery } from "../router.ts";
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
  /** Shown only on wide screens. */
  extra?: boolean;
  /** A title for screen readers only, such as for a column of buttons. */
  silent?: boolean;
}

export interface TableProps<T> {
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
  /** Keep the filter, sort order and page in the URL. At most one table on a page may do so. */
  inUrl?: boolean;
  /** Wraps the table to load more data for just the visible rows. */
  provider?: ComponentType<{ rows: readonly T[]; children: ComponentChildren }>;
}

/** A value that is kept either in a query parameter or in the component. */
function useSetting(name: string, initial: string, inUrl = false): [string, (value: string) => void] {
  const local = useSignal(initial);
  if (!inUrl) return [local.value, (value) => (local.value = value)];
  return [currentQuery.value.get(name) ?? initial, (value) => setQuery({ [name]: value === initial ? "" : value })];
}

export function Table<T>(props: TableProps<T>) {
  const { what, rows, columns, text } = props;
  const [order, setOrder] = useSetting("sort", props.order ?? "", props.inUrl);
  const [words, setWords] = useSetting("q", "", props.inUrl);
  const [page, setPage] = useSetting("page", "1", props.inUrl);
  const many = what.endsWith("y") && !/[aeou]y$/.test(what) ? `${what.slice(0, -1)}ies` : `${what}s`;
  const Provider = props.provider ?? Unwrapped;
  const descending = order.startsWith("-");
  const by = columns.find((column) => column.title === order.replace(/^-/, ""));
  // Sorting is the expensive step, so paging and filtering reuse it.
  const ordered = useMemo(() => (by?.sort ? sorted(rows, by.sort, descending) : rows), [rows, order]);
  const found = text ? filtered(ordered, words, text) : ordered;
  const shown = paged(found, (Number.parseInt(page) || 1) - 1, props.pageRows ?? PAGE_ROWS);
  const hasTools = props.tools !== undefined || (text !== undefined && (rows.length > 5 || words !== ""));
  const sortBy = (column: Column<T>) => {
    setOrder(column === by && !descending ? `-${column.title}` : column.title);
    setPage("1");
  };
  return (
    <div class="table">
      {hasTools && (
        <div class="table-tools">
          {text && rows.length > 0 && (
            <input
              type="search"
              placeholder={`Filter ${many}`}
              aria-label={`Filter ${many}`}
              value={words}
              onInput={(event) => {
                setWords(event.currentTarget.value);
                setPage("1");
              }}
            />
          )}
          {props.tools}
        </div>
      )}
      {rows.length === 0 ? (
        (props.empty ?? <Empty title={`No ${many}`} />)
      ) : found.length === 0 ? (
        <Empty certain title={`No ${many} match "${words}"`}>
          <button type="button" onClick={() => setWords("")}>
            Show all {rows.length}
          </button>
        </Empty>
      ) : (
        <div class="table-scroll" tabIndex={0} role="region" aria-label={`Table of ${many}`}>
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
              <Provider rows={shown.rows}>
                {shown.rows.map((row) => (
                  <tr key={props.rowKey(row)}>
                    {columns.map((column) => (
                      <td key={column.title} class={classOf(column)}>
                        {column.cell(row)}
                      </td>
                    ))}
                  </tr>
                ))}
              </Provider>
            </tbody>
          </table>
        </div>
      )}
      {shown.pages > 1 && (
        <div class="pages">
          <button type="button" disabled={shown.page === 0} onClick={() => setPage(String(shown.page))}>
            Previous
          </button>
          <span>
            Page {shown.page + 1} of {shown.pages}, {plural(found.length, what, many)}
          </span>
          <button type="button" disabled={shown.page >= shown.pages - 1} onClick={() => setPage(String(shown.page + 2))}>
            Next
          </button>
        </div>
      )}
    </div>
  );
}

const Unwrapped = ({ children }: { children: ComponentChildren }) => <>{children}</>;

function classOf<T>(column: Column<T>): string | undefined {
  return [column.right && "right", column.minor && "minor", column.extra && "extra"].filter(Boolean).join(" ") || undefined;
}
