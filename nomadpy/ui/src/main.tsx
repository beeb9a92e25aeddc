import { options, render } from "preact";
import { startHeartbeat } from "./api/heartbeat.ts";
import { startFeed } from "./api/live.ts";
import { App } from "./app.tsx";
import { startClock } from "./clock.ts";
import { redeemTicket } from "./one-time-link.ts";
import { escapeChildren } from "./printable.ts";
import { startRouter } from "./router.ts";
import { showTheme } from "./session.ts";
import "./styles/base.css";
import "./styles/frame.css";
import "./styles/layout.css";
import "./styles/status.css";
import "./styles/tables.css";
import "./styles/components.css";

// Any text on a page may come from a user, so control characters are escaped in one place.
const nextHook = options.vnode;
options.vnode = (vnode) => {
  if (typeof vnode.type === "string") vnode.props.children = escapeChildren(vnode.props.children);
  nextHook?.(vnode);
};

showTheme();
startRouter();
startClock();
startFeed();
void startHeartbeat();
void redeemTicket().then(() => render(<App />, document.getElementById("app")!));
