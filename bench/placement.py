#!/usr/bin/python3
"""Prints the table of placement, and draws its plot: placement | bench/placement.py placement.png

Needs Debian's python3-matplotlib.
"""
import json
import sys

from matplotlib import pyplot

if len(sys.argv) != 2:
    sys.exit(__doc__)
pools = [json.loads(line) for line in sys.stdin]
for pool in pools:
    # The storage of a lost engine goes from one holder to one other.
    pool["repair_of_copies"] = 1 / (pool["engines"] - 1)

PLOTS = [
    ("Balance: fullest / mean", 1.10, "{:.3f}", {"shard_imbalance": "shards on targets", "column_imbalance": "columns on engines"}),
    ("Moved when the pool grows by a tenth", 0.12, "{:.0%}", {"moved_by_growth": "shards"}),
    (
        "Engines that take part in a repair",
        0.8,
        "{:.2%}",
        {"repair_sources": "cells: read from", "repair_destinations": "cells: written to", "repair_of_copies": "copied storage"},
    ),
    ("Nanoseconds", 300, "{:.1f}", {"three_shards_ns": "layout of three shards", "all_targets_ns": "one shard of SX"}),
]

print("| Targets | Goal |", " | ".join(f"{pool['targets']:,}" for pool in pools), "|")
print("|---" * (len(pools) + 2) + "|")
figure, plots = pyplot.subplots(1, len(PLOTS), figsize=(14, 3.2), layout="constrained")
for plot, (title, goal, form, lines) in zip(plots, PLOTS):
    for (key, name), marker in zip(lines.items(), "oxs"):
        print(f"| {title}, {name} | {form.format(15 if key == 'all_targets_ns' else goal)} |", " | ".join(form.format(pool[key]) for pool in pools), "|")
        plot.semilogx([pool["targets"] for pool in pools], [pool[key] for pool in pools], marker=marker, label=name)
    plot.axhline(goal, color="grey", linestyle="--", label="goal")
    plot.set(title=title, xlabel="targets")
    plot.legend(fontsize="small")
figure.savefig(sys.argv[1], dpi=70)
