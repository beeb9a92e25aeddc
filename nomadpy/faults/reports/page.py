"""The self-contained HTML page for a report, with light and dark themes."""

from html import escape

# Every color has a light and a dark variant.
STYLE = """
:root{color-scheme:light dark;--page:#fff;--ink:#1f2328;--soft:#57606a;--line:#d5d9de;--box:#f4f5f6;
--ok:#3f8f63;--conflict:#8aa6c1;--fail:#c98a1b;--info:#c23b78;--bad:#b3123c;--fault:#b3123c1f;--struck:#b3123c;--heal:#2c7a4b;
--on:#fff;--good:#21693f;--doubt:#8a5f00;--nobody:#b9bec5;
--n0:#2f67b1;--n1:#c8611c;--n2:#4d8a3c;--n3:#7f50a4;--n4:#a3473c;--n5:#3b8f8f;--n6:#7d7d1c}
@media (prefers-color-scheme:dark){:root{--page:#15181c;--ink:#e6e8eb;--soft:#a3abb5;--line:#3a4048;--box:#1f2329;
--ok:#5fbf8c;--conflict:#5d7a96;--fail:#e3ac4a;--info:#f06fa6;--bad:#ff6b88;--fault:#ff5c7c2e;--struck:#f06a86;--heal:#6fce97;
--on:#101214;--good:#6fce97;--doubt:#e8bd57;--nobody:#5b636d;
--n0:#6ea3ea;--n1:#f0955a;--n2:#84c46f;--n3:#b98fdc;--n4:#dd8277;--n5:#6fc6c6;--n6:#c4c45a}}
body{font:14px/1.45 system-ui,sans-serif;margin:2em auto;max-width:1140px;padding:0 1em;color:var(--ink);background:var(--page)}
h1{font-size:1.5em;margin:.2em 0 .8em}h2{font-size:1.1em;margin:2em 0 .4em}a{color:var(--n0)}
table{border-collapse:collapse;width:100%}th{font-weight:600;white-space:nowrap}
td,th{text-align:left;padding:.3em .7em .3em 0;border-bottom:1px solid var(--line);vertical-align:top}
td:has(>a){white-space:nowrap}td.n,th.n{text-align:right;white-space:nowrap;font-variant-numeric:tabular-nums}
code,pre{font:12px/1.5 ui-monospace,monospace;overflow-wrap:anywhere}
pre{background:var(--box);padding:.7em;overflow:auto;max-height:26em;margin:.4em 0}td>pre{white-space:pre-wrap}
details{margin:.4em 0}summary{cursor:pointer}.soft,p{color:var(--soft)}p{margin:.3em 0}
.valid{color:var(--good);font-weight:600}.invalid{color:var(--bad);font-weight:700}.unknown{color:var(--doubt);font-weight:600}
svg{display:block;width:100%;height:auto;overflow:visible}svg text{font:11px system-ui,sans-serif;fill:var(--soft)}
svg text.on{fill:var(--on);pointer-events:none}.key{display:flex;flex-wrap:wrap;gap:.1em 1.2em}
.key svg.mark{display:inline-block;width:14px;height:10px;margin-right:.4em}.key.wide svg.mark{width:26px}
.first{color:var(--ink);font-size:1.1em}th.wide{white-space:normal;min-width:15em}
.conflict{fill:var(--conflict)}.line.conflict{stroke:var(--conflict)}
.ok{fill:var(--ok)}.fail{fill:var(--fail)}.info{fill:var(--info)}.dot{opacity:.6}.cause{stroke:var(--bad);stroke-width:2}
.fault{fill:var(--fault)}.struck{fill:var(--struck)}.heal{stroke:var(--heal)}.tick,.rule{stroke:var(--line)}
.offence{fill:var(--bad);stroke:var(--bad);stroke-width:1.5}.nobody{fill:var(--nobody)}
.silent{fill:var(--page);stroke:var(--nobody);stroke-dasharray:2 2}
.node0{fill:var(--n0)}.node1{fill:var(--n1)}.node2{fill:var(--n2)}.node3{fill:var(--n3)}.node4{fill:var(--n4)}
.node5{fill:var(--n5)}.node6{fill:var(--n6)}
.line{fill:none;stroke-width:1.4}.line.ok{stroke:var(--ok)}.line.fail{stroke:var(--fail)}.line.info{stroke:var(--info)}
.line.q0,.line.node0{stroke:var(--n0)}.line.q1,.line.node2{stroke:var(--n2)}.line.q2,.line.node1{stroke:var(--n1)}
.line.q3{stroke:var(--bad)}.line.node3{stroke:var(--n3)}.line.node4{stroke:var(--n4)}.line.node5{stroke:var(--n5)}
.line.node6{stroke:var(--n6)}
"""


def page(title: str, body: str) -> str:
    """Render a page. `title` is plain text, and `body` is HTML."""
    return (
        f"<!doctype html><html lang=en><meta charset=utf-8>"
        f"<meta name=viewport content='width=device-width'><title>{escape(title)}</title>"
        f"<style>{STYLE.strip()}</style><body>{body}</body></html>\n"
    )
