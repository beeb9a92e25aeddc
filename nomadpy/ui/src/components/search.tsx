/** The search button and its Ctrl-K shortcut. The search code is loaded on first use. */
import { useSignal } from "@preact/signals";
import { Search as SearchIcon } from "lucide-preact";
import type { ComponentType } from "preact";
import { useEffect } from "preact/hooks";
import { announce } from "./announce.tsx";

const isMac = navigator.userAgent.includes("Mac OS");

export function Search() {
  const palette = useSignal<ComponentType<{ close: () => void }> | undefined>(undefined);
  const open = async () => {
    try {
      const module = await import("../palette/palette.tsx");
      palette.value = module.Palette;
    } catch (cause) {
      announce(`The search could not be loaded: ${String(cause)}`, "bad");
    }
  };
  useEffect(() => {
    const pressed = (event: KeyboardEvent) => {
      if (event.key.toLowerCase() !== "k" || !(isMac ? event.metaKey : event.ctrlKey) || event.shiftKey || event.altKey) return;
      // In a terminal, the key press goes to the task.
      if (event.target instanceof Element && event.target.closest(".xterm")) return;
      event.preventDefault();
      if (!document.querySelector("dialog[open]")) void open();
    };
    document.addEventListener("keydown", pressed);
    return () => document.removeEventListener("keydown", pressed);
  }, []);
  const Palette = palette.value;
  return (
    <>
      <button type="button" class="search-button" aria-keyshortcuts={isMac ? "Meta+K" : "Control+K"} onClick={() => void open()}>
        <SearchIcon />
        <span class="wide-only">Search</span>
        <kbd aria-hidden="true">{isMac ? "⌘K" : "Ctrl K"}</kbd>
      </button>
      {Palette && <Palette close={() => (palette.value = undefined)} />}
    </>
  );
}
