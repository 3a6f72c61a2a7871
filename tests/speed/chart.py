"""Draws the send rates that `compare.py --json` has saved."""

import argparse
import pathlib

import matplotlib.pyplot as plt

from speed.cases import CASES, OURS
from speed.results import Results

PANELS = ("senders", "many", "small", "batches")

# Middle tones on no background, for light and dark pages alike.
TEXT, BLUE, GREY = "#757d87", "#2f81f7", "#8c959f"
BARS = {
    OURS: ("RaftMQ, synced", BLUE),
    "nats-synced": ("NATS, synced", GREY),
    "kafka-synced": ("Kafka, synced", GREY),
    "nats": ("NATS, not synced", GREY + "70"),
    "kafka": ("Kafka, not synced", GREY + "70"),
}
# Text stays text, and equal results give equal files.
STYLE = {
    "svg.fonttype": "none",
    "svg.hashsalt": "raftmq",
    "font.sans-serif": ["Helvetica", "Arial", "DejaVu Sans"],
    "font.size": 11,
    "text.color": TEXT,
    "ytick.color": TEXT,
    "ytick.left": False,
}


def draw(results: Results, path: pathlib.Path) -> None:
    plt.rcParams.update(STYLE)
    figure, panels = plt.subplots(2, 2, figsize=(8, 4), sharey=True, layout="constrained")
    figure.suptitle("Thousand messages a second with three replicas; each panel has its own scale", fontsize=11)
    bars = {system: bar for system, bar in BARS.items() if any(results.rounds(case, system) for case in PANELS)}
    if not bars:
        raise SystemExit(f"the results have none of the cases {', '.join(PANELS)}")
    labels, colours = zip(*bars.values(), strict=True)
    for panel, case in zip(panels.flat, PANELS, strict=True):
        rates = [(results.median(case, system, "rate") or 0) / 1000 for system in bars]
        texts = [f"{rate:.1f}" if rate else "not measured" for rate in rates]
        panel.bar_label(panel.barh(labels, rates, color=colours), texts, padding=3)
        panel.set_title(CASES[case].title, loc="left", fontsize=11, fontweight="bold")
        panel.set(xlim=(0, 1.2 * max(rates) or 1), ylim=(len(bars) - 0.5, -0.5), xticks=[], frame_on=False)
    figure.savefig(path, format="svg", transparent=True, metadata=dict.fromkeys(("Date", "Creator", "Format", "Type")))
    path.write_text("".join(line.strip() + "\n" for line in path.read_text().splitlines()))


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("results", type=pathlib.Path)
    parser.add_argument("svg", type=pathlib.Path)
    options = parser.parse_args()
    draw(Results.load(options.results), options.svg)
