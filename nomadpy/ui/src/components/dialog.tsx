/** Confirmation dialogs. They trap keyboard focus and close on Escape. */
import { useSignal } from "@preact/signals";
import type { ComponentChildren } from "preact";
import { useEffect, useId, useRef } from "preact/hooks";
import { ApiError, remove } from "../api/client.ts";
import { announce } from "./announce.tsx";

interface DialogProps {
  title: string;
  children?: ComponentChildren;
  close: () => void;
}

/** A modal window; its parent shows it while it is open. */
export function Dialog({ title, children, close }: DialogProps) {
  const element = useRef<HTMLDialogElement>(null);
  const id = useId();
  useEffect(() => {
    const before = document.activeElement;
    element.current?.showModal();
    return () => {
      if (before instanceof HTMLElement) before.focus();
    };
  }, []);
  return (
    <dialog ref={element} aria-labelledby={id} onClose={close}>
      <h2 id={id}>{title}</h2>
      {children}
    </dialog>
  );
}

export interface ActionProps {
  label: string;
  /** The accessible name, for when the label alone is ambiguous. */
  name?: string;
  /**
   * Perform the action. The signal fires if the user cancels. The result appears as a toast, and an error appears in the
   * dialog, or as a toast if there is none.
   */
  run: (signal: AbortSignal) => Promise<string | void>;
  /** A confirmation question to ask first. */
  ask?: string;
  /** Fetch what the dialog shows each time it opens. Until that succeeds, nothing can be typed or confirmed. */
  load?: (signal: AbortSignal) => Promise<unknown>;
  /** The confirm button's label, if it differs. */
  confirm?: string;
  children?: ComponentChildren;
  danger?: boolean;
  primary?: boolean;
  disabled?: boolean;
}

/** A button that changes the cluster. It is disabled while the request is in progress. */
export function Action({ label, name, run, ask, load, confirm = label, children, danger, primary, disabled }: ActionProps) {
  const open = useSignal(false);
  const ready = useSignal(false);
  const busy = useSignal(false);
  const failure = useSignal("");
  const control = useRef(new AbortController());
  const close = () => {
    open.value = false;
    control.current.abort();
  };
  const show = () => {
    const { signal } = (control.current = new AbortController());
    [open.value, ready.value] = [true, !load];
    load?.(signal).then(
      () => signal.aborted || (ready.value = true),
      (cause: Error) => signal.aborted || (failure.value = cause.message),
    );
  };
  const act = async () => {
    const { signal } = (control.current = new AbortController());
    busy.value = true;
    failure.value = "";
    try {
      const said = await run(signal);
      open.value = false;
      if (said) announce(said);
    } catch (cause) {
      if (signal.aborted) return;
      const text = cause instanceof ApiError || cause instanceof Error ? cause.message : String(cause);
      failure.value = text;
      if (!open.value) announce(`${label}: ${text}`, "bad");
    } finally {
      busy.value = false;
    }
  };
  const kind = danger ? "danger" : primary ? "primary" : undefined;
  return (
    <>
      <button
        type="button"
        class={kind}
        aria-label={name}
        disabled={disabled || (busy.value && !ask)}
        onClick={() => {
          failure.value = "";
          if (ask) show();
          else void act();
        }}
      >
        {label}
      </button>
      {open.value && (
        <Dialog title={ask ?? label} close={close}>
          <form
            onSubmit={(event) => {
              event.preventDefault();
              void act();
            }}
          >
            {ready.value ? children : !failure.value && <p class="quiet loading">Loading…</p>}
            {failure.value && (
              <p class="failure" role="alert">
                {failure.value}
              </p>
            )}
            <div class="buttons">
              <button type="button" onClick={close}>
                Cancel
              </button>
              <button type="submit" class={danger ? "danger" : "primary"} disabled={busy.value || !ready.value}>
                {busy.value ? "Working…" : confirm}
              </button>
            </div>
          </form>
        </Dialog>
      )}
    </>
  );
}

/** A confirmed DELETE request. The children state its consequences. */
export function DeleteAction({ what, url, done, children }: { what: string; url: string; done: () => void; children: ComponentChildren }) {
  const run = async () => {
    await remove(url);
    done();
    return `Deleted ${what}`;
  };
  return (
    <Action label="Delete" name={`Delete ${what}`} danger ask={`Delete ${what}?`} run={run}>
      <p>{children}</p>
    </Action>
  );
}
