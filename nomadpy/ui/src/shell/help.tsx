/** Links to the manual, which the agent serves. They open a new tab, so that a half-filled form is not lost. */
import { BookOpen, CircleQuestionMark } from "lucide-preact";
import type { Page } from "../pages.ts";
import { BASE } from "../router.ts";

const MANUAL = `${BASE}/docs/`;

export function ManualLink() {
  return (
    <a href={MANUAL} target="_blank" rel="noopener">
      <BookOpen />
      Manual
    </a>
  );
}

export function HelpLink({ page }: { page: Page | undefined }) {
  const href = MANUAL + (page?.help.replace(/\.md(?=#|$)/, ".html") ?? "");
  return (
    <a class="help" href={href} target="_blank" rel="noopener" aria-label="Help for this page" title="Open the manual in a new tab">
      <CircleQuestionMark />
      <span class="wide-only">Help</span>
    </a>
  );
}
