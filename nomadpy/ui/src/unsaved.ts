/** Ask before unsaved input is lost. Drafts exist only in memory, because they can contain secrets. */
import { signal } from "@preact/signals";
import { useLayoutEffect } from "preact/hooks";

const drafts = new Set<() => boolean>();

/** Incremented to start the current page afresh. */
export const visit = signal(0);

export const hasUnsaved = (): boolean => [...drafts].some((isChanged) => isChanged());

export const confirmDiscard = (): boolean => confirm("Discard your unsaved changes?");

/** Return whether the user can leave the page. If they agree to discard their input, this resets the page. */
export function mayLeave(): boolean {
  if (!hasUnsaved()) return true;
  if (!confirmDiscard()) return false;
  visit.value++;
  return true;
}

export function useUnsaved(isChanged: () => boolean): void {
  useLayoutEffect(() => {
    drafts.add(isChanged);
    return () => void drafts.delete(isChanged);
  });
}
