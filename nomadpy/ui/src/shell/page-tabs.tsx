/** The tabs of the pages that share a sidebar entry. */
import { Tabs } from "../components/page.tsx";
import { type Page, pages, pathOf } from "../pages.ts";
import { BASE } from "../router.ts";

export function PageTabs({ current }: { current: Page }) {
  if (!current.tab) return null;
  const entry = current.parent ?? current.path;
  const related = pages.filter((page) => page.tab && (page.parent ?? page.path) === entry);
  return <Tabs tabs={related.map((page) => [BASE + pathOf(page), page.tab!])} current={BASE + pathOf(current)} />;
}
