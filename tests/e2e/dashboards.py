"""The dashboards of the chart without Grafana: runs the queries of their panels and draws pictures of them.

The pictures are drawn from the JSON, following Grafana's panel types, positions, units, thresholds and legends. Only
the features that our dashboards use are supported; an unknown panel type is an error.
"""

import datetime
import html
import json
import math
import re

import browser as chromium
import cluster as e2e
import prometheus as monitoring

# Width of a picture, one of its 24 columns, height of a row, and the gap between panels, as in Grafana. Unit: pixels.
WIDTH, COLUMN, ROW, GAP = 1600, 66, 38, 8
COLORS = ["#73bf69", "#f2cc0c", "#8ab8ff", "#ff780a", "#f2495c", "#5794f2", "#b877d9", "#fade2a", "#96d98d", "#c0d8ff"]
NAMED = {"green": "#4a9a41", "red": "#c4162a", "orange": "#e0752d", "blue": "#3274d9", "transparent": "none"}
# Number of points of a line.
POINTS = 240

# The query for broker names without a leader. It must return nothing when all have one.
LEADERLESS = "0 * max by (namespace, raftmq_cluster, broker) (up"
# Queries that may return nothing for a healthy cluster, by a part of their text.
EMPTY = {
    "raftmq_raft_long_poll_seconds": "nothing held Raft's thread for a millisecond",
    "broker_result:raftmq_requests_refused:rate5m": "no request was refused",
    'result=~"SYSTEM_ERROR': "no request was refused",
    LEADERLESS: "every broker name has a leader",
    "(raftmq_problem{": "no broker has a problem",
    "ALERTS": "no alert fires",
    "raftmq_group_paused": "no group is paused",
    "raftmq_lane_forgotten_messages": "no lane is forgotten",
    "raftmq_transactions_hanging": "no transaction hangs",
    "broker:raftmq_raft_new_leader:timestamp": "no leader has changed",
    "restorable_until_timestamp_seconds > 0": "there is no archive",
    "raftmq_tls_": "there are no certificates",
    "raftmq_auth_refusals_total": "nobody was refused",
    "raftmq_quota_exceeded_total": "there are no quotas",
    "raftmq_group_subscriptions_differ": "the members of each group agree",
    "broker_group_topic:raftmq_group_last_loss:timestamp": "no message was lost",
    "raftmq_grpc_": "no client uses gRPC",
    "raftmq_operator_last_backup_timestamp_seconds": "there is no RaftBackup",
    "raftmq_operator_cluster_resources": "all resources are ready",
    "raftmq_operator_watch_failing": "nothing failed",
    "raftmq_operator_reconcile_failures_total": "nothing failed",
    "raftmq_operator_watch_failures_total": "nothing failed",
    "raftmq_operator_endpoint_failures_total": "nothing failed",
    'phase="gap"': "one operator has published each stand-in, and another one the leader after it",
}

STYLE = f"""
body {{margin: 0; background: #111217; color: #ccccdc; font: 13px Inter, Helvetica, Arial, sans-serif}}
h1 {{font-size: 18px; margin: 12px {GAP}px; height: 24px}}
main {{position: relative}}
section {{position: absolute; background: #181b1f; border: 1px solid #2c3036; box-sizing: border-box; overflow: hidden}}
h2 {{font-size: 14px; font-weight: 500; margin: 6px 8px; height: 18px; white-space: nowrap}}
.cells {{display: grid; gap: 2px; position: absolute; inset: 30px 4px 4px}}
.cell {{display: flex; flex-direction: column; align-items: center; justify-content: center; color: #fff;
  white-space: nowrap; overflow: hidden; line-height: 1.15}}
.legend {{position: absolute; bottom: 4px; left: 8px; right: 8px; height: 34px; overflow: hidden; font-size: 12px}}
.legend i {{display: inline-block; width: 14px; height: 4px; margin: 0 5px 3px 10px}}
.none {{position: absolute; inset: 30px 0 0; display: flex; align-items: center; justify-content: center; color: #8e8e99}}
svg text {{fill: #9a9aa8; font-size: 11px}}
"""


def load():
    """Returns the dashboards by name."""
    return {path.stem: json.loads(path.read_text()) for path in sorted(monitoring.CHART.glob("dashboards/*.json"))}


def query_of(target):
    """Returns the query of a target, with variables that match everything."""
    return re.sub(r"\$[a-z]+", ".*", target["expr"])


def queries():
    """Returns (dashboard and title, query) for all panels."""
    found = []
    for name, dashboard in load().items():
        for panel in dashboard["panels"]:
            found += [(f"{name}: {panel['title']}", query_of(target)) for target in panel["targets"]]
    return found


def ask(prometheus, target, begin, end):
    """Runs a query as a panel does; returns [(labels, [(time, value), ...]), ...]."""
    if target.get("instant"):
        return [(labels, [(end, value)]) for labels, value in prometheus.query(query_of(target))]
    step = max(1, math.ceil((end - begin) / POINTS))
    # Grafana aligns the range to the step.
    return prometheus.series(query_of(target), begin // step * step, end, step)


def print_counts(prometheus, names, begin, end):
    """Prints how many series and points each query returns; returns the panels that lack data they should have, or
    miss a leader that is there."""
    print(f"{'series':>7} {'points':>7}")
    missing = []
    for name in names:
        for panel in load()[name]["panels"]:
            for target in panel["targets"]:
                found = ask(prometheus, target, begin, end)
                points = sum(len(samples) for _, samples in found)
                part = f" {target['refId']}" if len(panel["targets"]) > 1 else ""
                print(f"{len(found):>7} {points:>7}  {name}: {panel['title']}{part}")
                may_be_empty = any(part in target["expr"] for part in EMPTY)
                if not found and not may_be_empty or found and LEADERLESS in target["expr"]:
                    missing.append((f"{name}: {panel['title']}", query_of(target)))
    return missing


def keep_pictures(folder, prometheus, names, begin, end):
    """Saves each dashboard as a page and a picture; returns the errors of the pages."""
    folder.mkdir(parents=True, exist_ok=True)
    pages = {name: folder / f"{name}.html" for name in names}
    for name, path in pages.items():
        path.write_text(page(load()[name], prometheus, begin, end), encoding="utf-8")
    with chromium.running_browser() as browser:
        for path in pages.values():
            browser.look(WIDTH, 900, "dark")
            browser.open(path.resolve().as_uri())
            browser.screenshot(path.with_suffix(".png"))
        print(f"pictures of dashboards: {folder}")
        return browser.errors


def page(dashboard, prometheus, begin, end):
    """Returns a dashboard as a self-contained HTML page."""
    panels = dashboard["panels"]
    height = max(panel["gridPos"]["y"] + panel["gridPos"]["h"] for panel in panels) * ROW
    drawn = "\n".join(draw(panel, prometheus, begin, end) for panel in panels)
    title = html.escape(dashboard["title"])
    return (
        f'<!doctype html><html lang="en"><meta charset="utf-8"><title>{title}</title><style>{STYLE}</style>'
        f'<h1>{title}</h1><main style="height: {height}px">{drawn}</main></html>'
    )


def draw(panel, prometheus, begin, end):
    """Draws one panel."""
    place = panel["gridPos"]
    width, height = place["w"] * COLUMN - GAP, place["h"] * ROW - GAP
    found = []
    for target in panel["targets"]:
        found += [(legend(target, labels), samples) for labels, samples in ask(prometheus, target, begin, end)]
    kinds = {"stat": stat, "timeseries": timeseries, "state-timeline": state_timeline}
    if panel["type"] not in kinds:
        raise e2e.Broken(f"{panel['title']}: panels of type {panel['type']} are not drawn")
    empty = f'<p class="none">{defaults(panel).get("noValue", "No data")}</p>'
    inner = kinds[panel["type"]](panel, found, (width, height), (begin, end)) if found else empty
    where = f"left: {GAP + place['x'] * COLUMN}px; top: {place['y'] * ROW}px; width: {width}px; height: {height}px"
    return f'<section style="{where}"><h2>{html.escape(panel["title"])}</h2>{inner}</section>'


def legend(target, labels):
    """Returns the name of a series in the legend."""
    named = re.sub(r"\{\{\s*(\w+)\s*\}\}", lambda match: labels.get(match[1], ""), target.get("legendFormat", ""))
    return named or "Value"


def defaults(panel):
    """Returns the default field settings of a panel."""
    return panel["fieldConfig"]["defaults"]


def color_of(panel, value):
    """Returns the colour that a value is mapped to, or that of the highest threshold that it has reached."""
    for mapping in defaults(panel).get("mappings", []):
        return NAMED[mapping["options"][f"{value:g}"]["color"]]
    steps = defaults(panel)["thresholds"]["steps"]
    reached = [step for step in steps if step["value"] is None or value >= step["value"]]
    return NAMED[reached[-1]["color"]]


def stat(panel, found, size, _):
    """Draws a box for each series, with its last value, its name, or both."""
    width, height = size[0] - 8, size[1] - 34
    columns = min(len(found), max(1, round(math.sqrt(len(found) * width / height / 1.5))))
    if panel["options"]["orientation"] == "horizontal":
        columns = 1
    rows = math.ceil(len(found) / columns)
    cells = []
    for name, samples in found:
        value = samples[-1][1]
        lines = [name] if panel["options"].get("textMode") == "name" else [shown(value, defaults(panel).get("unit"))]
        if (len(found) > 1 or panel["options"]["textMode"] == "value_and_name") and lines != [name]:
            lines.append(name)
        spans = []
        for number, line in enumerate(lines):
            room = height / rows * (0.7 if len(lines) == 1 else 0.5 - 0.2 * number)
            pixels = min(room, width / columns / (0.6 * max(len(line), 1)), 60)
            spans.append(f'<span style="font-size: {pixels:.0f}px">{html.escape(line)}</span>')
        cells.append(f'<div class="cell" style="background: {color_of(panel, value)}">{"".join(spans)}</div>')
    return f'<div class="cells" style="grid-template-columns: repeat({columns}, 1fr)">{"".join(cells)}</div>'


def timeseries(panel, found, size, span):
    """Draws lines over time, with gaps where samples are missing."""
    left, top, right, bottom = 62, 32, size[0] - 12, size[1] - 62
    is_stacked = defaults(panel).get("custom", {}).get("stacking", {}).get("mode") == "normal"
    lines = stacked(found) if is_stacked else [samples for _, samples in found]
    values = [value for samples in lines for _, value in samples if math.isfinite(value)]
    ticks = scale(max(values, default=0), defaults(panel).get("unit"))
    across = lambda at: left + (at - span[0]) / max(span[1] - span[0], 1) * (right - left)
    down = lambda value: bottom - value / ticks[-1] * (bottom - top)
    parts = []
    for tick in ticks:
        parts.append(f'<path d="M{left} {down(tick):.1f}H{right}" stroke="#2c3036"/>')
        text = shown(tick, defaults(panel).get("unit"))
        parts.append(f'<text x="{left - 6}" y="{down(tick) + 4:.1f}" text-anchor="end">{text}</text>')
    parts += times(span, across, bottom)
    step = max(1, math.ceil((span[1] - span[0]) / POINTS))
    names = []
    for number, ((name, _), samples) in enumerate(zip(found, lines)):
        color = COLORS[number % len(COLORS)]
        for part in unbroken(samples, step):
            points = " ".join(f"{across(at):.1f},{down(value):.1f}" for at, value in part)
            shape = f'<polyline points="{points}" fill="none" stroke="{color}" stroke-width="1.5" stroke-linecap="round"/>'
            # A line with a single point would be invisible.
            parts.append(shape if len(part) > 1 else shape.replace(points, f"{points} {points}"))
        names.append(f'<i style="background: {color}"></i>{html.escape(name)}')
    return f'{picture(size, parts)}<div class="legend">{"".join(names)}</div>'


def stacked(found):
    """Stacks each line on those before it."""
    sums, lines = {}, []
    for _, samples in found:
        for at, value in samples:
            sums[at] = sums.get(at, 0) + value
        lines.append([(at, sums[at]) for at, _ in samples])
    return lines


def unbroken(samples, step):
    """Splits a line where a sample is missing."""
    parts = []
    for at, value in samples:
        if not math.isfinite(value):
            continue
        if parts and at - parts[-1][-1][0] <= 1.5 * step:
            parts[-1].append((at, value))
        else:
            parts.append([(at, value)])
    return parts


def state_timeline(panel, found, size, span):
    """Draws a row for each series, coloured by its values."""
    names_width = min(420, 7 * max(len(name) for name, _ in found) + 12)
    left, top, right, bottom = names_width, 32, size[0] - 12, size[1] - 26
    across = lambda at: left + (at - span[0]) / max(span[1] - span[0], 1) * (right - left)
    high = (bottom - top) / len(found)
    step = max(1, math.ceil((span[1] - span[0]) / POINTS))
    parts = times(span, across, bottom)
    for number, (name, samples) in enumerate(sorted(found)):
        y = top + number * high
        parts.append(f'<text x="{left - 6}" y="{y + high / 2 + 4:.1f}" text-anchor="end">{html.escape(name)}</text>')
        for at, value in samples:
            box = f'x="{across(at):.1f}" y="{y + high * 0.1:.1f}" width="{across(at + step) - across(at) + 0.5:.1f}"'
            parts.append(f'<rect {box} height="{high * 0.8:.1f}" fill="{color_of(panel, value)}"/>')
    return picture(size, parts)


def picture(size, parts):
    """Returns an SVG image that covers a panel."""
    return f'<svg style="position: absolute; left: 0; top: 0" width="{size[0]}" height="{size[1]}">{"".join(parts)}</svg>'


def times(span, across, bottom):
    """Draws the time labels below a panel."""
    found = []
    for part in range(5):
        at = span[0] + (span[1] - span[0]) * (part + 0.5) / 5
        text = datetime.datetime.fromtimestamp(at, datetime.timezone.utc).strftime("%H:%M:%S")
        found.append(f'<text x="{across(at):.1f}" y="{bottom + 16}" text-anchor="middle">{text}</text>')
    return found


def scale(highest, unit):
    """Returns round values from 0 to just above the highest value."""
    base = 1024 if unit in ("bytes", "Bps") else 10
    if highest <= 0:
        return [0, 1]
    power = base ** math.floor(math.log(highest, base))
    steps = [power * part for part in (0.2, 0.5, 1, 2, 5, 10, 20, 50, 100, 200, 500)]
    step = next(step for step in steps if highest / step <= 5)
    return [step * number for number in range(math.ceil(highest / step) + 1)]


def shown(value, unit):
    """Formats a value for display."""
    if not math.isfinite(value):
        return str(value)
    if unit == "percentunit":
        return f"{100 * value:.3g} %"
    if unit == "s":
        for size, name in ((86400, "d"), (3600, "h"), (60, "min"), (1, "s"), (1e-3, "ms")):
            if value >= size:
                return f"{value / size:.3g} {name}"
        return f"{value * 1e6:.3g} µs" if value else "0 s"
    sizes = [(1 << 40, " TiB"), (1 << 30, " GiB"), (1 << 20, " MiB"), (1 << 10, " KiB"), (0, " B")]
    if unit not in ("bytes", "Bps"):
        sizes = [(1e9, " G"), (1e6, " M"), (1e3, " K"), (0, "")]
    size, name = next((size, name) for size, name in sizes if abs(value) >= size)
    return f"{value / (size or 1):.3g}{name}{'/s' if unit == 'Bps' else ''}"
