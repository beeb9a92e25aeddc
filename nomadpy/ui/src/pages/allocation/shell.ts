/** A terminal connected to a process in a task, using xterm.js and the `exec` WebSocket. */
import { FitAddon } from "@xterm/addon-fit";
import { Terminal } from "@xterm/xterm";
import "@xterm/xterm/css/xterm.css";
import { base64Of } from "../../base64.ts";

interface ShellOptions {
  element: HTMLElement;
  url: string;
  token: string;
  /** The keepalive interval. */
  aliveMs: number;
  ended: (why: string) => void;
}

export interface Frame {
  stdout?: { data?: string };
  stderr?: { data?: string };
  exited?: boolean;
  result?: { exit_code?: number };
}

/** Open the terminal, and return a function that closes it. */
export function openShell({ element, url, token, aliveMs, ended }: ShellOptions): () => void {
  const terminal = new Terminal({ cursorBlink: true, fontSize: 13, screenReaderMode: true, theme: { background: "#10131a" } });
  const fit = new FitAddon();
  terminal.loadAddon(fit);
  terminal.open(element);
  fit.fit();
  terminal.focus();

  const socket = new WebSocket(url);
  const queued: object[] = [];
  const send = (frame: object) => {
    if (socket.readyState === WebSocket.CONNECTING) queued.push(frame);
    else if (socket.readyState === WebSocket.OPEN) socket.send(JSON.stringify(frame));
  };
  const size = () => send({ tty_size: { height: terminal.rows, width: terminal.cols } });
  let exit = "";
  socket.onopen = () => {
    send({ version: 1, auth_token: token });
    size();
    queued.splice(0).forEach(send);
  };
  socket.onmessage = (message: MessageEvent<string>) => {
    const frame = JSON.parse(message.data) as Frame;
    for (const part of [frame.stdout, frame.stderr]) {
      if (part?.data) terminal.write(Uint8Array.from(atob(part.data), (letter) => letter.charCodeAt(0)));
    }
    if (frame.exited) exit = `The command exited with code ${frame.result?.exit_code ?? 0}.`;
  };
  socket.onclose = (event) => {
    ended(exit || event.reason || "The connection to the task was closed.");
    terminal.options.disableStdin = true;
  };
  terminal.onData((text) => send({ stdin: { data: base64Of(text) } }));
  // In screen reader mode, xterm.js ignores text that arrives without a key press, as from dictation or an emoji picker.
  let isKeyDown = false;
  element.addEventListener("keydown", () => (isKeyDown = true), true);
  element.addEventListener("keyup", () => (isKeyDown = false), true);
  terminal.textarea?.addEventListener("blur", () => (isKeyDown = false));
  terminal.textarea?.addEventListener("input", (event) => {
    if (event instanceof InputEvent && event.inputType === "insertText" && event.data && !isKeyDown) terminal.input(event.data);
  });
  terminal.onResize(size);
  // Let keyboard users move focus out of the terminal.
  terminal.attachCustomKeyEventHandler((event) => !(event.key === "Tab" && event.shiftKey));
  const alive = setInterval(() => send({}), aliveMs);
  const sized = new ResizeObserver(() => fit.fit());
  sized.observe(element);
  return () => {
    clearInterval(alive);
    sized.disconnect();
    socket.onclose = null;
    socket.close();
    terminal.dispose();
  };
}
