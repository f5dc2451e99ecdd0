"""Draws a history as SVG, with one row for each event, observation and writer."""
import html

import schedules
from history import WRITE_PERIOD, Span, commits, lock_spans, lost_commits, role_spans, spans
from identities import OWN, identity_spans
from names import resolvers
from statuses import samples

LEFT, WIDTH, ROW = 400, 900, 18  # pixels
COLORS = {
    "pg1": "#56b4e9",
    "pg2": "#40c090",
    "pg3": "#e69f00",
    "standby": "#f3ecd0",
    "nobody": "#dddddd",
    "several": "#000000",
    "refused": "#cc79a7",
    "lost": "#e00000",
    "ok": "#b8e0b0",
}
OTHER = "#aaaaaa"


def summarize(response):
    if response is None:
        return None
    if len(response) > 1:
        return "several"
    return response[0] if response else "nobody"


def rows(history):
    """Yields a label and a list of spans for each row. A span without a value stays blank."""
    end, lost = history["end"], set(lost_commits(history))
    for event in sorted(history["events"], key=lambda event: event["start"]):
        yield schedules.describe(event), [Span(event["start"], event["end"], event["kind"])]
    yield "Raft leader", spans(history["leaders"], end)
    yield "lock", lock_spans(history)
    for host in history["databases"]:
        values = {"primary": host, "standby": "standby", "down": None}
        roles = [span._replace(value=values[span.value]) for span in role_spans(history, host)]
        yield "PostgreSQL on " + host, roles
    for host in history["databases"] if history["fenced"] else ():
        actions = [(time, action) for time, name, action in history["fences"] if name == host]
        yield "fence on " + host, [Span(at, at + WRITE_PERIOD, action) for at, action in actions]
    if schedules.has_changes(history["schedule"]):
        for host, timeline in identity_spans(history).items():
            yield "another database on " + host, [span for span in timeline if span.value != OWN]
    if schedules.has_balancer(history["schedule"]):
        for host in history["databases"]:
            used = [(time, server) for time, name, server in history["routes"] if name == host]
            yield "server of " + host, spans(used, end)
    for host, _ in resolvers(history):
        named = [(time, summarize(responses.get(host))) for time, responses in history["names"]]
        yield "name on " + host, spans(named, end)
    for writer in ("pgbouncer", "direct", "reconnecting", "defaults", "local"):
        marks = [(time, "refused") for time, name in history["refusals"] if name == writer]
        for commit in commits(history):
            if commit.writer == writer:
                marks.append((commit.time, "lost" if commit in lost else commit.host))
        yield "commits: " + writer, [Span(at, at + WRITE_PERIOD / 2, what) for at, what in marks]
    yield "second cluster", spans(history["second"], end)
    yield "status", spans(sorted((one.start, one.cluster) for one in samples(history)), end)
    yield "doctor", [Span(start, at, result["Status"]) for at, start, result in history["audits"]]


def text(x, y, content, attributes=""):
    return '<text x="%.1f" y="%d" %s>%s</text>' % (x, y + 12, attributes, html.escape(content))


def box(x, y, width, value, tip):
    shape = '<rect x="%.1f" y="%d" width="%.1f" height="15" fill="%s"><title>%s</title></rect>'
    return shape % (x, y, max(width - 1, 2), COLORS.get(value, OTHER), tip)


def draw(history, complaints):
    schedule, scale = history["schedule"], WIDTH / history["end"]
    settings = ", ".join("%s=%s" % item for item in schedule["settings"].items())
    title = "%s, seed %d: %s" % (history["product"], schedule["seed"], settings)
    parts = [text(5, number * ROW, line) for number, line in enumerate([title, *complaints])]
    top = y = (len(parts) + 1) * ROW
    for label, timeline in rows(history):
        parts.append(text(LEFT - 8, y, label, 'text-anchor="end"'))
        for span in timeline:
            x, width = LEFT + span.start * scale, (span.end - span.start) * scale
            if span.value:
                parts.append(box(x, y, width, span.value, "%.1f to %.1f s: %s" % span))
                if width > 8 * len(span.value):
                    parts.append(text(x + 2, y, span.value))
        y += ROW
    for second in range(0, int(history["end"]), 10):
        x = LEFT + second * scale
        parts.append('<path d="M%.1f %dV%d" stroke="black" opacity="0.15"/>' % (x, top, y))
        parts.append(text(x, y, "%d s" % second, 'text-anchor="middle"'))
    y += 2 * ROW
    for number, value in enumerate(COLORS):
        x = LEFT + number * 90
        parts += [box(x, y, 16, value, value), text(x + 20, y, value)]
    return (
        '<svg xmlns="http://www.w3.org/2000/svg" width="%d" height="%d" '
        'style="font: 12px sans-serif; background: white">\n%s\n</svg>\n'
        % (LEFT + WIDTH + 20, y + 2 * ROW, "\n".join(parts))
    )
