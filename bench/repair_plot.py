#!/usr/bin/env python3
"""Draws how fast simulated systems repair a lost engine, as SVG on stdout.

REPAIR_SEEDS=3 cargo test -p daos-sim --test replicas a_larger_system -- --nocapture | bench/repair_plot.py >docs/repair.svg
"""

import re
import statistics
import sys

WIDTH, HEIGHT, LEFT, RIGHT, TOP, BOTTOM = 640, 320, 50, 150, 30, 44


def main() -> None:
    times: dict[int, list[float]] = {}
    for engines, seconds in re.findall(r"(\d+) engines repair in ([\d.]+) s", sys.stdin.read()):
        times.setdefault(int(engines), []).append(float(seconds))
    if len(times) < 2:
        sys.exit(__doc__)
    fewest, most = min(times), max(times)
    measured = {engines: statistics.median(times[fewest]) / statistics.median(times[engines]) for engines in sorted(times)}
    limit = {engines: (engines - 1) / (fewest - 1) for engines in measured}
    highest = int(max(limit[most], *measured.values())) + 1

    def across(engines: int) -> float:
        return LEFT + (engines - fewest) / (most - fewest) * (WIDTH - LEFT - RIGHT)

    def up(speed: float) -> float:
        return HEIGHT - BOTTOM - speed / highest * (HEIGHT - TOP - BOTTOM)

    print(f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {HEIGHT}" font-family="sans-serif" font-size="12">')
    print(f'<rect width="{WIDTH}" height="{HEIGHT}" fill="white"/>')
    print(f'<text x="8" y="16">speed of a repair, beside {fewest} engines</text>')
    for speed in range(highest + 1):
        print(f'<line x1="{LEFT}" x2="{WIDTH - RIGHT}" y1="{up(speed):.1f}" y2="{up(speed):.1f}" stroke="#ddd"/>')
        print(f'<text x="{LEFT - 6}" y="{up(speed) + 4:.1f}" text-anchor="end">{speed} ×</text>')
    for engines in measured:
        print(f'<text x="{across(engines):.1f}" y="{HEIGHT - BOTTOM + 18}" text-anchor="middle">{engines}</text>')
    print(f'<text x="{(LEFT + WIDTH - RIGHT) / 2}" y="{HEIGHT - 8}" text-anchor="middle">engines</text>')
    for name, colour, speeds in ("all drives busy", "#888", limit), ("measured", "#1f77b4", measured):
        points = " ".join(f"{across(engines):.1f},{up(speed):.1f}" for engines, speed in speeds.items())
        print(f'<polyline points="{points}" fill="none" stroke="{colour}" stroke-width="2"/>')
        print(f'<text x="{WIDTH - RIGHT + 8}" y="{up(speeds[most]) + 4:.1f}" fill="{colour}">{name}</text>')
    print("</svg>")


if __name__ == "__main__":
    main()
